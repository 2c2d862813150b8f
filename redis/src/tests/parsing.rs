//! Properties and limits of the parser.

use proptest::prelude::*;

use super::encode;
use crate::parser::{ARGUMENT_BYTES_MAX, ProtocolError, Requests};

type Command = Vec<Vec<u8>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    Authenticated,
    Anonymous,
}

/// Feeds the input to a parser in reads of this size. Returns the commands before the first error, and that error.
fn parse(input: &[u8], read_bytes: usize, peer: Peer) -> (Vec<Command>, Option<ProtocolError>) {
    let mut requests = Requests::default();
    let mut commands = Vec::new();
    for read in input.chunks(read_bytes) {
        requests.input().extend_from_slice(read);
        loop {
            match requests.parse(peer == Peer::Authenticated) {
                Ok(true) => commands.push(requests.peek().unwrap().skip(0).map(<[u8]>::to_vec).collect()),
                Ok(false) => break,
                Err(error) => return (commands, Some(error)),
            }
            requests.advance();
        }
        assert!(requests.memory() <= 64 + 16 * input.len(), "a declared length should not drive allocation");
    }
    (commands, None)
}

fn as_array(command: &Command) -> Vec<u8> {
    encode(&command.iter().map(Vec::as_slice).collect::<Vec<_>>())
}

fn as_quoted_line(command: &Command) -> Vec<u8> {
    let words: String = command.iter().map(|word| format!(" \"{}\"", word.escape_ascii())).collect();
    format!("{words}\r\n").into_bytes()
}

fn any_command() -> impl Strategy<Value = Command> {
    let word = prop::collection::vec(any::<u8>(), 0..12);
    prop::collection::vec(word, 1..5)
}

proptest! {
    #[test]
    fn arrays_and_quoted_lines_round_trip(
        requests in prop::collection::vec((any_command(), any::<bool>()), 0..6),
        read_bytes in 1..80_usize,
    ) {
        let mut input = Vec::new();
        let mut commands = Vec::new();
        for (command, is_inline) in requests {
            input.extend(if is_inline { as_quoted_line(&command) } else { as_array(&command) });
            commands.push(command);
        }

        prop_assert_eq!(parse(&input, read_bytes, Peer::Authenticated), (commands, None));
    }

    #[test]
    fn parsing_is_independent_of_read_boundaries(
        input in r#"(\*-?[0-3]\r\n|\$-?[0-2]\r\n|\r\n|\r\n|[ab "'\\x\n\r*$9]){0,24}"#,
        read_bytes in 1..8_usize,
        is_authenticated: bool,
    ) {
        let input = input.as_bytes();
        let peer = if is_authenticated { Peer::Authenticated } else { Peer::Anonymous };
        prop_assert_eq!(parse(input, read_bytes, peer), parse(input, usize::MAX, peer));
    }
}

#[test]
fn each_limit_is_enforced_as_early_as_possible() {
    use Peer::*;
    use ProtocolError::*;

    for (input, peer, expected) in [
        ("*65536\r\n$1048576\r\n".into(), Authenticated, None),
        ("*2147483648\r\n".into(), Authenticated, Some(ArgumentCount)),
        ("*x".into(), Authenticated, Some(ArgumentCount)),
        (format!("*{}", "0".repeat(19)), Authenticated, Some(ArgumentCount)),
        ("*1\r\n$536870913\r\n".into(), Authenticated, Some(ArgumentLength)),
        ("*1\r\n$-1\r\n".into(), Authenticated, Some(ArgumentLength)),
        ("*1\r\n:".into(), Authenticated, Some(ExpectedBulk(b':'))),
        ("*1\r\n$1\r\nabc".into(), Authenticated, Some(MissingTerminator)),
        ("x".repeat((64 << 10) - 1), Authenticated, None),
        ("x".repeat(64 << 10), Authenticated, Some(InlineLength)),
        ("GET \"a\"b\n".into(), Authenticated, Some(UnbalancedQuotes)),
        ("GET 'a\n".into(), Authenticated, Some(UnbalancedQuotes)),
        ("*10\r\n$16384\r\n".into(), Anonymous, None),
        ("*11\r\n".into(), Anonymous, Some(UnauthenticatedCount)),
        ("*1\r\n$16385\r\n".into(), Anonymous, Some(UnauthenticatedLength)),
    ] {
        // An empty line and an empty array are skipped, and a command before the error is still returned.
        let input: String = format!("\r\n*0\r\nPING\r\n{input}");
        let result = parse(input.as_bytes(), 10_000, peer);
        assert_eq!(result, (vec![vec![b"PING".to_vec()]], expected), "{input:.40}");
    }
}

#[test]
fn a_request_that_exceeds_a_limit_becomes_an_empty_command() {
    let value = vec![b'\n'; ARGUMENT_BYTES_MAX + 1];
    let input = [&b"A\r\n"[..], &encode(&[b"SET", &value, b"EX"]), &encode(&[b"B"])].concat();

    for read_bytes in [1_001, usize::MAX] {
        let (commands, error) = parse(&input, read_bytes, Peer::Authenticated);
        // `assert_eq` could print 32 MiB.
        assert!(commands == [vec![b"A".to_vec()], vec![], vec![b"B".to_vec()]]);
        assert_eq!(error, None);
    }
}
