//! Finds the line in a program's stderr that explains its failure.
//!
//! | program | the line |
//! |---|---|
//! | Python | the last one of the traceback |
//! | Go | the first one of the panic |
//! | Rust | the message of the first panic |
//! | Node.js, Java | the exception, in Java the innermost one |
//! | any other | the last line |

/// Why a program failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Cause {
    /// The line that states the cause.
    pub(super) line: String,
    /// The file and line number in the program, if the output names them.
    pub(super) place: Option<String>,
    /// Whether the program reported an error. Otherwise `line` is merely its last output.
    pub(super) is_error: bool,
}

/// The maximum length of a quoted line, in characters.
const MAX_QUOTED_CHARS: usize = 240;

/// Phrases of the errors that a correct node meets and may log: a request to a peer has timed out, or a service has
/// refused one. They are compared in lower case.
const EXPECTED_PHRASES: [&str; 3] = ["timed out", "key does not exist", "current value"];

/// The types with which Python reports that a wait has timed out, apart from those that are named after it.
const TIMEOUT_TYPES: [&str; 2] = ["Empty", "CancelledError"];

/// The types that report a mistake in the program. In their messages, "timeout" is the name of a variable.
const MISTAKE_TYPES: [&str; 9] = [
    "AttributeError",
    "IllegalArgumentException",
    "KeyError",
    "NameError",
    "NullPointerException",
    "ReferenceError",
    "TypeError",
    "UnboundLocalError",
    "ValueError",
];

/// Hints for beginners, keyed by a substring of the line.
const HINTS: [(&str, &str); 9] = [
    (
        "KeyError: 'msg_id'",
        "A message from a peer has no msg_id if it needs no reply: answer only requests that have one",
    ),
    ("KeyError: 'in_reply_to'", "Only replies have in_reply_to"),
    ("type set is not JSON serializable", "In Python, list(…) converts a set to a list"),
    ("assignment to entry in nil map", "Create a map before writing to it: make(map[…]…)"),
    ("all goroutines are asleep", "The handler is waiting for a message that only the loop that called it can read"),
    ("concurrent map", "A map that several goroutines use needs a lock"),
    ("\\r: No such file", "The file has Windows line endings, so its first line names an interpreter that ends in \\r"),
    ("env: ", "The first line of the program names an interpreter that is not installed"),
    ("exec format error", "The program was built for a different architecture"),
];

impl Cause {
    /// Finds the cause in a process's stderr. `None` if the output is empty.
    pub(super) fn find(text: &str) -> Option<Self> {
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        let known = [go, rust, java, python, node, env].into_iter().find_map(|find| find(&lines));
        known.or_else(|| {
            let last = lines.iter().rev().find(|line| !line.trim().is_empty())?;
            Some(Self { line: quote(last), place: None, is_error: false })
        })
    }

    /// Finds the errors that a process has logged one after another. Threads interleave their output, so a line counts
    /// only if it evidently names an error.
    pub(super) fn find_each(text: &str) -> Vec<Self> {
        let lines: Vec<&str> = text.lines().collect();
        let reports = lines.chunk_by(|line, next| !starts_report(line, next));
        let unhandled = reports.filter(|report| !report.iter().any(|line| chains_exceptions(line)));

        let find_error = |report: &[&str]| {
            Self::find(&report.join("\n")).filter(|cause| cause.is_error && cause.names_error(report))
        };
        unhandled.filter_map(find_error).collect()
    }

    /// Whether the line begins with the type of an error. Another thread's log line, such as `Sent: 2`, can follow the
    /// frames of a traceback too, so a single word counts only if the report shows it being raised.
    fn names_error(&self, report: &[&str]) -> bool {
        let kind = self.kind();
        let has_usual_ending = ["Error", "Exception", "panic"].iter().any(|end| kind.ends_with(end));

        let is_camel_case = kind.chars().all(char::is_alphanumeric)
            && kind.contains(char::is_lowercase)
            && kind.matches(char::is_uppercase).count() > 1;
        let mut raised = report.iter().filter_map(|line| line.split_once(" raise ")?.1.split(['(', ' ']).next());
        let is_type = is_camel_case || raised.any(|path| path.rsplit('.').next() == Some(kind));
        let stands_alone = self.line.split(": ").next().is_some_and(|path| !path.contains(' '));

        has_usual_ending || (is_type && stands_alone)
    }

    /// The type of an exception, without its module.
    fn kind(&self) -> &str {
        let path = self.line.split([':', ' ']).next().unwrap_or_default();
        path.rsplit('.').next().unwrap_or_default()
    }

    /// Whether the network or a service can cause this error in a correct program.
    pub(super) fn is_expected(&self) -> bool {
        let line = self.line.to_lowercase();
        let reports_timeout = line.contains("timeout") && !MISTAKE_TYPES.contains(&self.kind());
        reports_timeout
            || TIMEOUT_TYPES.contains(&self.kind())
            || EXPECTED_PHRASES.iter().any(|phrase| line.contains(phrase))
    }

    /// Describes the cause, with a hint for beginners if there is one.
    pub(super) fn describe(&self) -> String {
        let place = self.place.as_ref().map_or_default(|place| format!(" ({place})"));
        let hint = HINTS.iter().find(|(pattern, _)| self.line.contains(pattern));
        let hint = hint.map_or_default(|(_, hint)| format!(". {hint}"));
        format!("{}{place}{hint}", self.line.trim_end_matches('.'))
    }
}

/// Whether `next` begins the report of another error. Node.js has no heading, so its report ends with its frames.
fn starts_report(line: &str, next: &str) -> bool {
    let has_heading = ["Traceback ", "Exception in thread \"", "thread '"].iter().any(|start| next.starts_with(start));
    has_heading || (is_node_frame(line) && !is_node_frame(next))
}

/// Whether Python says in this line that the program has caught the exception above, and raised the one below.
fn chains_exceptions(line: &str) -> bool {
    line.starts_with("During handling of the above exception") || line.starts_with("The above exception was")
}

fn is_node_frame(line: &str) -> bool {
    line.starts_with("    at ")
}

/// Formats a line for quoting: truncated, and without control characters.
fn quote(line: &str) -> String {
    let mut all = line.trim().chars().flat_map(|c| match c {
        '\r' => vec!['\\', 'r'],
        c if c.is_control() => vec!['\u{fffd}'],
        c => vec![c],
    });
    let text: String = all.by_ref().take(MAX_QUOTED_CHARS).collect();
    if all.next().is_some() { text + "…" } else { text }
}

fn error(line: &str, place: Option<String>) -> Option<Cause> {
    Some(Cause { line: quote(line), place, is_error: true })
}

/// Extracts a location such as `main.go:26` from the first line that names one of the program's own files.
fn place<'a>(mut lines: impl Iterator<Item = &'a &'a str>, ending: &str, foreign: &[&str]) -> Option<String> {
    lines.find_map(|line| {
        let colon = line.find(&format!("{ending}:"))? + ending.len();
        let start = line[..colon].rfind(['/', '(', ' ', '\t']).map_or(0, |at| at + 1);
        let digits = line[colon + 1..].chars().take_while(char::is_ascii_digit).count();
        let is_own = digits > 0 && !foreign.iter().any(|part| line.contains(part));
        is_own.then(|| line[start..colon + 1 + digits].to_owned())
    })
}

fn go(lines: &[&str]) -> Option<Cause> {
    let at = lines.iter().position(|line| line.starts_with("panic: ") || line.starts_with("fatal error: "))?;
    let frames = lines[at..].iter().filter(|line| line.starts_with('\t'));
    error(lines[at], place(frames, ".go", &["/src/runtime/", "/src/internal/", "/src/sync/"]))
}

fn rust(lines: &[&str]) -> Option<Cause> {
    let at = lines.iter().position(|line| line.starts_with("thread '") && line.contains(" panicked at "))?;
    let (_, after) = lines[at].split_once(" panicked at ")?;

    // Before Rust 1.73 the message preceded the location.
    let (message, file) = match after.strip_prefix('\'').and_then(|after| after.rsplit_once("', ")) {
        Some((message, file)) => (message, file),
        None => (*lines.get(at + 1)?, after),
    };

    let file = file.trim_end_matches(':');
    let place = file.rsplit_once(':').map_or(file, |(place, _)| place);
    error(&format!("panic: {message}"), Some(place.to_owned()))
}

fn java(lines: &[&str]) -> Option<Cause> {
    if let Some(line) = lines.iter().find(|line| line.starts_with("Error: Could not find or load main class")) {
        return error(line, None);
    }

    let at = lines.iter().position(|line| line.starts_with("Exception in thread "))?;
    let thrown = lines[at].splitn(3, '"').nth(2)?.trim();
    let inner = lines[at..].iter().rposition(|line| line.starts_with("Caused by: "));
    let (from, line) = match inner {
        Some(inner) => (at + inner, lines[at + inner].trim_start_matches("Caused by: ")),
        None => (at, thrown),
    };

    let frames = lines[from..].iter().filter(|line| line.starts_with("\tat "));
    error(line, place(frames, ".java", &["at java.", "at java.base/", "at jdk.", "at sun."]))
}

fn python(lines: &[&str]) -> Option<Cause> {
    let is_frame = |line: &str| line.trim_start().starts_with("File \"") && line.contains("\", line ");
    let is_exception = |line: &&str| {
        !line.is_empty() && ![" ", "Traceback ", "Exception in thread "].iter().any(|start| line.starts_with(start))
    };

    // Tracebacks of several threads interleave, and the last one may be truncated by a kill.
    let last_exception = lines.iter().rposition(is_exception)?;
    let last = lines[..last_exception].iter().rposition(|line| is_frame(line))?;
    let end = last + lines[last..].iter().position(is_exception)?;
    let start = lines[..last].iter().rposition(|line| line.starts_with("Traceback ")).unwrap_or(last);

    let frame = |line: &&str| {
        let (file, rest) = line.trim_start().strip_prefix("File \"")?.split_once("\", line ")?;
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        let is_own = !file.starts_with('<') && !file.contains("/lib/python") && !file.contains("/site-packages/");
        is_own.then(|| format!("{}:{digits}", file.rsplit('/').next().unwrap_or(file)))
    };
    error(lines[end], lines[start..=last].iter().rev().find_map(frame))
}

fn node(lines: &[&str]) -> Option<Cause> {
    let first = lines.iter().position(|line| is_node_frame(line))?;
    let is_thrown = |line: &&str| line.split([':', ' ']).next().is_some_and(|name| name.ends_with("Error"));
    let at = lines[..first].iter().rposition(is_thrown)?;

    let frames = lines[first..].iter().take_while(|line| is_node_frame(line));
    let own = [".js", ".mjs", ".cjs", ".ts"]
        .into_iter()
        .find_map(|end| place(frames.clone(), end, &["node:", "node_modules"]));
    error(lines[at], own)
}

/// `env` did not find the interpreter named in the shebang line.
fn env(lines: &[&str]) -> Option<Cause> {
    let line = lines.iter().find(|line| line.contains("env: ") && line.ends_with("No such file or directory"))?;
    error(line, None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn finds(text: &str, line: &str, place: Option<&str>) {
        let found = Cause::find(text).unwrap();
        assert_eq!((found.line.as_str(), found.place.as_deref(), found.is_error), (line, place, true), "{text}");
    }

    #[test]
    fn python_traceback_yields_the_exception_and_own_frame() {
        finds(
            "started\nTraceback (most recent call last):\n  File \"/home/a/node.py\", line 14, in <module>\n    n.run()\n  \
             File \"/home/a/mael.py\", line 10, in reply\n    json.dumps(body)\n    ^^^^^^^^\n  File \
             \"/usr/lib/python3.11/json/encoder.py\", line 180, in default\n    raise TypeError(x)\nTypeError: Object of \
             type set is not JSON serializable\n",
            "TypeError: Object of type set is not JSON serializable",
            Some("mael.py:10"),
        );
        finds(
            "  File \"/home/a/node.py\", line 3\n    def x(\n         ^\nSyntaxError: '(' was never closed\n",
            "SyntaxError: '(' was never closed",
            Some("node.py:3"),
        );
    }

    #[test]
    fn interleaved_tracebacks_do_not_hide_the_exception() {
        let frame = "Traceback (most recent call last):\n  File \"node.py\", line 7, in handle\n";
        finds(
            &format!("{frame}Exception in thread Thread-2:\nKeyError: 'y'\n{frame}"),
            "KeyError: 'y'",
            Some("node.py:7"),
        );
    }

    #[test]
    fn go_and_rust_panics_are_found() {
        finds(
            "panic: assignment to entry in nil map\n\ngoroutine 1 [running]:\nruntime.mapassign()\n\t/usr/lib/go/src/runtime/map.go:5 +0x1\n\
             main.main()\n\t/home/a/main.go:26 +0x2a5\nexit status 2\n",
            "panic: assignment to entry in nil map",
            Some("main.go:26"),
        );
        finds(
            "thread 'main' (77) panicked at src/main.rs:5:9:\nno such node\nnote: run with `RUST_BACKTRACE=1`\n",
            "panic: no such node",
            Some("src/main.rs:5"),
        );
        finds(
            "thread 'main' panicked at 'no such node', src/main.rs:5:9\n",
            "panic: no such node",
            Some("src/main.rs:5"),
        );
    }

    #[test]
    fn node_and_innermost_java_exceptions_are_found() {
        finds(
            "/home/a/node.js:9\n    seen.push(1);\n         ^\n\nTypeError: Cannot read properties of undefined (reading \
             'push')\n    at broadcast (/home/a/node.js:9:10)\n    at node:events:517:28\n\nNode.js v20.20.2\n",
            "TypeError: Cannot read properties of undefined (reading 'push')",
            Some("node.js:9"),
        );
        finds(
            "Exception in thread \"main\" java.lang.RuntimeException: x\n\tat Node.main(Node.java:11)\nCaused by: \
             java.lang.NullPointerException: \"v\" is null\n\tat java.base/java.util.Objects.requireNonNull(Objects.java:233)\n\t\
             at Node.handle(Node.java:9)\n\t... 1 more\n",
            "java.lang.NullPointerException: \"v\" is null",
            Some("Node.java:9"),
        );
    }

    #[test]
    fn a_timeout_is_recognized_by_its_type_and_not_by_the_name_of_a_variable() {
        for (line, is_expected) in [
            ("_queue.Empty", true),
            ("java.util.concurrent.TimeoutException", true),
            ("Exception: RPC timeout", true),
            ("RPCError: key does not exist", true),
            ("TypeError: ask() got an unexpected keyword argument 'timeout_s'", false),
            ("NameError: name 'timeout' is not defined", false),
        ] {
            assert_eq!(error(line, None).unwrap().is_expected(), is_expected, "{line}");
        }
    }

    #[test]
    fn each_error_is_found_except_a_handled_one_and_an_interleaved_log_line() {
        let lines = |text: &str| Cause::find_each(text).into_iter().map(|cause| cause.line).collect::<Vec<_>>();
        let frame = "Traceback (most recent call last):\n  File \"node.py\", line 7, in handle\n";
        let chain = "\nDuring handling of the above exception, another exception occurred:\n\n";

        let python = format!("{frame}KeyError: 1\n{frame}sent: 2\n{frame}IndexError\n{chain}{frame}TimeoutError\n");
        assert_eq!(lines(&python), ["KeyError: 1", "TimeoutError"]);

        let node = "Error: timeout\n    at ask (node.js:1:1)\nTypeError: x\n    at read (node.js:2:1)\n";
        assert_eq!(lines(node), ["Error: timeout", "TypeError: x"]);
    }

    #[test]
    fn an_exception_needs_no_usual_name_but_a_log_line_is_none() {
        let frame = "Traceback (most recent call last):\n  File \"node.py\", line 7, in handle\n";
        for (code, line, is_found) in [
            ("next(peers)", "StopIteration", true),
            ("raise error", "store.KeyNotFound: no key 7", true),
            ("raise Conflict(key)", "Conflict: 7", true),
            ("raise TimeoutError()", "Sent: 2", false),
            ("raise TimeoutError()", "INFO:root:sent", false),
            ("raise TimeoutError()", "AppendEntries from n1", false),
        ] {
            let found = Cause::find_each(&format!("{frame}    {code}\n{line}\n{frame}TimeoutError\n"));

            assert_eq!(found[0].line == line, is_found, "{line}");
        }
    }

    #[test]
    fn unknown_output_falls_back_to_the_last_line() {
        let found = Cause::find("a\nno license\n\n").unwrap();
        assert_eq!((found.line.as_str(), found.is_error), ("no license", false));
        assert_eq!(Cause::find("\n \n"), None);
        let env = Cause::find(
            "/usr/bin/env: \u{2018}python3\\r\u{2019}: No such file or directory\n/usr/bin/env: use -[v]S\n",
        )
        .unwrap();
        assert!(env.describe().contains("interpreter"), "{}", env.describe());
        let long = Cause::find(&"é".repeat(5_000)).unwrap();
        assert_eq!(long.line.chars().count(), MAX_QUOTED_CHARS + 1);
    }
}
