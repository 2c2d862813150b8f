#!/usr/bin/env node
// A node. It reads one message per line from stdin and writes one per line to stdout.
//
// `handlers` has a function for each type of request. Use console.error for debugging: the lab saves its output.
// console.log would corrupt the messages.

let nodeId = null; // this node's id, from init
let nodeIds = []; // the ids of all nodes, including this one
let nextId = 0; // exercises number all messages of a node from 0
const callbacks = new Map(); // the reply callback of each pending request

// Sends a message without waiting for a reply.
function send(dest, body) {
  process.stdout.write(JSON.stringify({ src: nodeId, dest, body: { ...body, msg_id: nextId++ } }) + '\n');
}

// Answers a request.
function reply(message, body) {
  send(message.src, { ...body, in_reply_to: message.body.msg_id });
}

// Sends a request to a node, or a service such as 'seq-kv'. `then` gets the reply's body, if one arrives.
// Use setTimeout to retry.
function request(dest, body, then) {
  callbacks.set(nextId, then);
  send(dest, body);
}

const handlers = {
  init(message) {
    nodeId = message.body.node_id;
    nodeIds = message.body.node_ids;
    reply(message, { type: 'init_ok' });
  },

  echo(message) {
    reply(message, { type: 'echo_ok', echo: message.body.echo });
  },
};

require('readline').createInterface({ input: process.stdin }).on('line', (line) => {
  const message = JSON.parse(line);
  const asked = message.body.in_reply_to;
  if (asked === undefined) {
    const handler = handlers[message.body.type];
    if (!handler) throw new Error(`no handler for "${message.body.type}": add one to handlers`);
    handler(message);
  } else if (callbacks.has(asked)) {
    const then = callbacks.get(asked);
    callbacks.delete(asked);
    then(message.body);
  }
});
