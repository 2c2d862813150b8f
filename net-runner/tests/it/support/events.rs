//! A client for server-sent events.

use std::io::{BufRead as _, BufReader, Write as _};

use super::Node;

#[derive(Default)]
struct Event {
    /// An event without an id keeps that of its predecessor.
    id: String,
    name: String,
    data: String,
}

/// Watches a path, resuming after `last_id` unless that is empty. Passes the id, the name and the data of each event to
/// `on_event`, and disconnects when it returns true.
pub(crate) fn watch(node: &Node, path: &str, last_id: &str, mut on_event: impl FnMut(&str, &str, &str) -> bool) {
    let mut stream = node.connect();
    // A response to HTTP/1.0 is not chunked.
    write!(stream, "GET {path} HTTP/1.0\r\nhost: {}\r\nlast-event-id: {last_id}\r\n\r\n", node.http).unwrap();

    let mut event = Event::default();
    for line in BufReader::new(stream).lines() {
        let line = line.unwrap();
        match line.split_once(':').map(|(field, value)| (field, value.trim_start())) {
            Some(("id", value)) => value.clone_into(&mut event.id),
            Some(("event", value)) => value.clone_into(&mut event.name),
            Some(("data", value)) => value.clone_into(&mut event.data),
            _ => {}
        }

        // An empty line ends an event, but also the response headers.
        if line.is_empty() && !event.data.is_empty() {
            let is_done = on_event(&event.id, &event.name, &event.data);
            if is_done {
                return;
            }
            event = Event { id: event.id, ..Event::default() };
        }
    }
    panic!("the node closed the stream before the expected event");
}
