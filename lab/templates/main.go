// A node. It reads one message per line from stdin and writes one per line to stdout.
//
// handlers has a function for each type of request. Print to os.Stderr for debugging: the lab saves that output.
package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"os"
	"sync"
	"time"
)

// Body is the content of a message: its type, and the fields of that type. Numbers are float64.
type Body map[string]any

// Message is one line of input or output.
type Message struct {
	Src  string `json:"src"`
	Dest string `json:"dest"`
	Body Body   `json:"body"`
}

var (
	nodeID  string   // this node's id, from init
	nodeIDs []string // the ids of all nodes, including this one
	nextID  float64  // exercises number all messages of a node from 0

	callbacks = map[float64]func(Body){} // the reply callback of each pending request
	lock      sync.Mutex                 // only one function runs at a time
)

var handlers = map[string]func(Message){
	"init": func(m Message) {
		nodeID = m.Body["node_id"].(string)
		for _, id := range m.Body["node_ids"].([]any) {
			nodeIDs = append(nodeIDs, id.(string))
		}
		reply(m, Body{"type": "init_ok"})
	},
	"echo": func(m Message) {
		reply(m, Body{"type": "echo_ok", "echo": m.Body["echo"]})
	},
}

// send sends a message without waiting for a reply.
func send(dest string, body Body) {
	body["msg_id"] = nextID
	nextID++
	line, err := json.Marshal(Message{nodeID, dest, body})
	if err != nil {
		panic(err)
	}
	fmt.Println(string(line))
}

// reply answers a request.
func reply(m Message, body Body) {
	body["in_reply_to"] = m.Body["msg_id"]
	send(m.Src, body)
}

// request sends a request to a node, or a service such as "seq-kv". then gets the reply's body, if one arrives.
// Do not wait for it in a handler: the reply is only read when the handler has returned.
func request(dest string, body Body, then func(Body)) {
	callbacks[nextID] = then
	send(dest, body)
}

// later calls a function after a delay, for example to retry a request that got no reply.
func later(wait time.Duration, function func()) {
	time.AfterFunc(wait, func() {
		lock.Lock()
		defer lock.Unlock()
		function()
	})
}

func handle(line []byte) {
	var m Message
	if err := json.Unmarshal(line, &m); err != nil {
		panic(err)
	}
	lock.Lock()
	defer lock.Unlock()
	if asked, isReply := m.Body["in_reply_to"].(float64); isReply {
		if then := callbacks[asked]; then != nil {
			delete(callbacks, asked)
			then(m.Body)
		}
		return
	}
	kind, _ := m.Body["type"].(string)
	handler := handlers[kind]
	if handler == nil {
		panic("no handler for " + kind)
	}
	handler(m)
}

func main() {
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<26)
	for lines.Scan() {
		handle(lines.Bytes())
	}
}
