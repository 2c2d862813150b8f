//! Checks the parser of Redis requests: the result does not depend on how the input is split into reads, memory is
//! proportional to the input, and parsed commands survive being encoded and parsed again.

// Included by path, because the cluster crate would bring tokio and quinn into this build.
#[allow(dead_code, reason = "the connection uses more of the parser")]
#[path = "../../redis/src/parser.rs"]
mod parser;

use parser::{ProtocolError, Requests};

type Command = Vec<Vec<u8>>;

fn parse(input: &[u8], read_bytes: usize, is_authenticated: bool) -> (Vec<Command>, Option<ProtocolError>) {
    let mut requests = Requests::default();
    let mut commands = Vec::new();
    for read in input.chunks(read_bytes) {
        requests.input().extend_from_slice(read);
        loop {
            match requests.parse(is_authenticated) {
                Ok(true) => commands.extend(requests.peek().map(|args| args.skip(0).map(<[u8]>::to_vec).collect())),
                Ok(false) => break,
                Err(error) => return (commands, Some(error)),
            }
            requests.advance();
            if read_bytes.is_multiple_of(2) {
                requests.release_executed();
            }
        }
        assert!(requests.memory() <= 64 + 16 * input.len(), "a declared length should not drive allocation");
    }
    (commands, None)
}

/// The first byte selects the size of a read, and whether the client is authenticated. The rest is the input.
///
/// # Panics
/// If an invariant is violated.
pub fn check(bytes: &[u8]) {
    let [mode, input @ ..] = bytes else { return };
    let is_authenticated = *mode < 128;
    let read_bytes = usize::from(mode % 128) + 1;
    let whole = parse(input, usize::MAX, is_authenticated);
    assert_eq!(parse(input, read_bytes, is_authenticated), whole);

    // A request that was skipped has no arguments.
    let (mut commands, _) = whole;
    commands.retain(|command| !command.is_empty());

    let mut encoded = Vec::new();
    for command in &commands {
        encoded.extend(format!("*{}\r\n", command.len()).bytes());
        for argument in command {
            encoded.extend([format!("${}\r\n", argument.len()).as_bytes(), argument, b"\r\n"].concat());
        }
    }
    assert_eq!(parse(&encoded, usize::MAX, true), (commands, None));
}
