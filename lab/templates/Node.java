// A node. It reads one message per line from stdin and writes one per line to stdout.
//
// `handle` has a case for each type of request. Use System.err for debugging: the lab saves its output.

import java.util.*;
import java.util.function.Consumer;

public class Node {
    static String id; // this node's id, from init
    static List<Object> ids; // the ids of all nodes, including this one
    static long nextId = 0; // exercises number all messages of a node from 0
    static final Map<Long, Consumer<Map<String, Object>>> callbacks = new HashMap<>(); // by msg_id of the request
    static final Timer timer = new Timer(true);

    /** Handles a request. */
    static void handle(String src, Map<String, Object> body) {
        switch ((String) body.get("type")) {
            case "init" -> {
                id = (String) body.get("node_id");
                ids = Json.list(body.get("node_ids"));
                reply(src, body, Map.of("type", "init_ok"));
            }
            case "echo" -> reply(src, body, Map.of("type", "echo_ok", "echo", body.get("echo")));
            default -> throw new IllegalArgumentException("no case for " + body.get("type"));
        }
    }

    /** Sends a message without waiting for a reply. */
    static void send(String dest, Map<String, Object> body) {
        Map<String, Object> all = new HashMap<>(body);
        all.put("msg_id", nextId++);
        System.out.println(Json.write(Map.of("src", id, "dest", dest, "body", all)));
        System.out.flush();
    }

    /** Answers a request. */
    static void reply(String src, Map<String, Object> request, Map<String, Object> body) {
        Map<String, Object> all = new HashMap<>(body);
        all.put("in_reply_to", request.get("msg_id"));
        send(src, all);
    }

    /**
     * Sends a request to a node, or a service such as "seq-kv". `then` gets the reply's body, if one arrives.
     * Do not wait for it in `handle`: the reply is only read when `handle` has returned.
     */
    static void request(String dest, Map<String, Object> body, Consumer<Map<String, Object>> then) {
        callbacks.put(nextId, then);
        send(dest, body);
    }

    /** Runs a function after a delay, for example to retry a request that got no reply. */
    static void later(long millis, Runnable function) {
        timer.schedule(new TimerTask() {
            public void run() {
                synchronized (Node.class) {
                    function.run();
                }
            }
        }, millis);
    }

    public static void main(String[] args) {
        Scanner lines = new Scanner(System.in);
        while (lines.hasNextLine()) {
            Map<String, Object> message = Json.object(Json.read(lines.nextLine()));
            Map<String, Object> body = Json.object(message.get("body"));
            // Only one function runs at a time.
            synchronized (Node.class) {
                if (!body.containsKey("in_reply_to")) {
                    handle((String) message.get("src"), body);
                } else {
                    Consumer<Map<String, Object>> then = callbacks.remove(body.get("in_reply_to"));
                    if (then != null) then.accept(body);
                }
            }
        }
    }
}

/** Reads and writes JSON: objects are maps, arrays are lists, and whole numbers are of type Long. */
class Json {
    private final String text;
    private int at = 0;

    private Json(String text) {
        this.text = text;
    }

    @SuppressWarnings("unchecked")
    static Map<String, Object> object(Object value) {
        return (Map<String, Object>) value;
    }

    @SuppressWarnings("unchecked")
    static List<Object> list(Object value) {
        return (List<Object>) value;
    }

    static Object read(String text) {
        return new Json(text).value();
    }

    static String write(Object value) {
        if (value instanceof Map<?, ?> map) {
            StringJoiner all = new StringJoiner(",", "{", "}");
            map.forEach((key, inner) -> all.add(write(key.toString()) + ":" + write(inner)));
            return all.toString();
        }
        if (value instanceof Collection<?> list) {
            StringJoiner all = new StringJoiner(",", "[", "]");
            list.forEach(inner -> all.add(write(inner)));
            return all.toString();
        }
        if (!(value instanceof String string)) return String.valueOf(value);
        StringBuilder all = new StringBuilder("\"");
        for (char c : string.toCharArray()) {
            if (c == '"' || c == '\\') all.append('\\').append(c);
            else if (c < ' ') all.append(String.format("\\u%04x", (int) c));
            else all.append(c);
        }
        return all.append('"').toString();
    }

    private char next() {
        while (Character.isWhitespace(text.charAt(at))) at++;
        return text.charAt(at);
    }

    private Object value() {
        switch (next()) {
            case '{': {
                Map<String, Object> map = new HashMap<>();
                for (at++; next() != '}'; ) {
                    if (next() == ',') at++;
                    next();
                    String key = string();
                    next();
                    at++; // the colon
                    map.put(key, value());
                }
                at++;
                return map;
            }
            case '[': {
                List<Object> list = new ArrayList<>();
                for (at++; next() != ']'; ) {
                    if (next() == ',') at++;
                    list.add(value());
                }
                at++;
                return list;
            }
            case '"':
                return string();
            default: {
                int start = at;
                while (at < text.length() && ",]} ".indexOf(text.charAt(at)) < 0) at++;
                String word = text.substring(start, at);
                if (word.equals("null")) return null;
                if (word.equals("true") || word.equals("false")) return word.equals("true");
                if (word.matches("-?\\d+")) return Long.parseLong(word);
                return Double.parseDouble(word);
            }
        }
    }

    private String string() {
        StringBuilder all = new StringBuilder();
        for (at++; text.charAt(at) != '"'; at++) {
            char c = text.charAt(at);
            if (c != '\\') {
                all.append(c);
                continue;
            }
            c = text.charAt(++at);
            if (c == 'u') {
                all.append((char) Integer.parseInt(text.substring(at + 1, at + 5), 16));
                at += 4;
            } else {
                int known = "nrtbf".indexOf(c);
                all.append(known < 0 ? c : "\n\r\t\b\f".charAt(known));
            }
        }
        at++;
        return all.toString();
    }
}
