//! Properties and limits of the parser.

use proptest::prelude::*;

use super::encode;
use crate::redis::parser::{ARGUMENT_BYTES_MAX, ProtocolError, Requests};

type Command = Vec<Vec<u8>>;

fn parse(input: &[u8], read_bytes: usize, is_authenticated: bool) -> (Vec<Command>, Option<ProtocolError>) {
    let (mut requests, mut commands) = (Requests::default(), Vec::new());
    for read in input.chunks(read_bytes) {
        requests.input().extend_from_slice(read);
        loop {
            match requests.parse(is_authenticated) {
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

proptest! {
    #[test]
    fn arrays_and_quoted_lines_round_trip(
        commands in prop::collection::vec((prop::collection::vec(prop::collection::vec(any::<u8>(), 0..12), 1..5), any::<bool>()), 0..6),
        read_bytes in 1..80_usize,
    ) {
        let encode = |(command, is_inline): &(Command, bool)| match is_inline {
            true => (command.iter().map(|it| format!(" \"{}\"", it.escape_ascii())).collect::<String>() + "\r\n").into_bytes(),
            false => encode(&command.iter().map(Vec::as_slice).collect::<Vec<_>>()),
        };
        let input: Vec<_> = commands.iter().flat_map(encode).collect();
        prop_assert_eq!(parse(&input, read_bytes, true), (commands.into_iter().map(|(it, _)| it).collect(), None));
    }

    #[test]
    fn parsing_is_independent_of_read_boundaries(
        input in r#"(\*-?[0-3]\r\n|\$-?[0-2]\r\n|\r\n|\r\n|[ab "'\\x\n\r*$9]){0,24}"#,
        read_bytes in 1..8_usize,
        is_authenticated: bool,
    ) {
        let input = input.as_bytes();
        prop_assert_eq!(parse(input, read_bytes, is_authenticated), parse(input, usize::MAX, is_authenticated));
    }
}

#[test]
fn each_limit_is_enforced_as_early_as_possible() {
    use ProtocolError::*;
    for (input, is_authenticated, expected) in [
        ("*65536\r\n$1048576\r\n".into(), true, None),
        ("*2147483648\r\n".into(), true, Some(ArgumentCount)),
        ("*x".into(), true, Some(ArgumentCount)),
        (format!("*{}", "0".repeat(19)), true, Some(ArgumentCount)),
        ("*1\r\n$536870913\r\n".into(), true, Some(ArgumentLength)),
        ("*1\r\n$-1\r\n".into(), true, Some(ArgumentLength)),
        ("*1\r\n:".into(), true, Some(ExpectedBulk(b':'))),
        ("*1\r\n$1\r\nabc".into(), true, Some(MissingTerminator)),
        ("x".repeat((64 << 10) - 1), true, None),
        ("x".repeat(64 << 10), true, Some(InlineLength)),
        ("GET \"a\"b\n".into(), true, Some(UnbalancedQuotes)),
        ("GET 'a\n".into(), true, Some(UnbalancedQuotes)),
        ("*10\r\n$16384\r\n".into(), false, None),
        ("*11\r\n".into(), false, Some(UnauthenticatedCount)),
        ("*1\r\n$16385\r\n".into(), false, Some(UnauthenticatedLength)),
    ] {
        let input: String = format!("\r\n*0\r\nPING\r\n{input}");
        let result = parse(input.as_bytes(), 10_000, is_authenticated);
        assert_eq!(result, (vec![vec![b"PING".to_vec()]], expected), "{input:.40}");
    }
}

#[test]
fn a_request_that_exceeds_a_limit_becomes_an_empty_command() {
    let value = vec![b'\n'; ARGUMENT_BYTES_MAX + 1];
    let input = [&b"A\r\n"[..], &encode(&[b"SET", &value, b"EX"]), &encode(&[b"B"])].concat();
    for read_bytes in [1_001, usize::MAX] {
        assert!(parse(&input, read_bytes, true) == (vec![vec![b"A".into()], vec![], vec![b"B".into()]], None));
    }
}
