//! Tests of the log's limits, and of bodies that are not plain JSON.

use super::super::testing::{self, Sample};
use super::*;
use crate::diagnostic::Event;

fn with_bodies(bodies: Vec<Vec<u8>>) -> Sample {
    let mut sample = testing::empty_run();
    for body in bodies {
        sample.trace.journeys.log.push(Logged {
            sent_us: 0,
            from: Party::Server(0),
            to: Party::Nobody,
            message: None,
            op: None,
            body: body.into(),
        });
    }
    sample
}

#[test]
fn the_page_says_what_it_and_the_log_omit() {
    // The first body fills the page. The third fills the log, which then refuses the fourth too.
    let sizes = [MAX_PAGE_BYTES, 1, MAX_LOGGED_BYTES, 1];
    let sample = with_bodies(sizes.map(|size| vec![0; size]).into());

    let page = section(&sample.run(), None, None);

    assert!(page.len() < MAX_PAGE_BYTES);
    assert!(page.contains("missing the last 2 messages"));
    assert!(page.contains(&format!("omits the middle of bodies over {}", count(MAX_PAGE_BYTES / 2))));
}

#[test]
fn a_body_is_exact_in_the_file_and_inert_elsewhere() {
    let body = b"</script>%\r\x1b\xff";
    let sample = with_bodies(vec![body.to_vec()]);

    let mut file = Vec::new();
    write_log(&mut file, &sample.settings, &sample.trace).unwrap();
    assert!(file.trim_ascii_end().ends_with(body));

    assert!(section(&sample.run(), None, None).contains("\t%3C/script>%25%0D\x1b\u{fffd}\n"));

    let evidence = Evidence::default().with([Event::Logged(0)]);
    assert!(terminal(&sample.run(), &evidence, 100, 9)[0].contains("</script>% ·\u{fffd}"));
}

#[test]
fn a_failure_without_evidence_shows_no_messages() {
    let sample = with_bodies(vec![b"{}".to_vec()]);
    let failure = Diagnostic::new("rule", crate::judgement::Validity::Invalid, "n0 at 0.00 s".to_owned());

    assert!(behind_failure(&sample.run(), Some(&failure), 100).is_empty());
    assert!(section(&sample.run(), Some(&failure), None).contains(r#""evidence":[]"#));
}

#[test]
fn stderr_is_bounded_and_leaves_the_capacity_for_messages() {
    let mut sample = with_bodies(vec![b"{}".to_vec()]);
    let log = &mut sample.trace.journeys.log;
    for _ in 0..3 {
        log.push_stderr(0, 0, "x".repeat(MAX_STDERR_BYTES / 2));
    }

    let second_message = log.push(log.entries[0].clone());

    assert_eq!(log.stderr.len(), 2);
    assert_eq!(second_message, Some(1));
    assert!(section(&sample.run(), None, None).contains("stderr is only in the folder nodes"));
}

#[test]
fn a_long_body_is_shortened_around_its_subject() {
    let row = |body: serde_json::Value, evidence: Evidence| {
        let sample = with_bodies(vec![body.to_string().into_bytes()]);
        readable::in_evidence(&sample.trace, &evidence, &sample.trace.journeys.log.entries[0], 50)
    };

    let values: Vec<i64> = (0..500).filter(|value| *value != 300).collect();
    assert_eq!(
        row(json!({"type": "read_ok", "messages": values}), Evidence::of_value(300)),
        "read_ok […,295,296,297,298,299,301,302,303,…]"
    );

    let log: Vec<[i64; 2]> = (0..50).map(|offset| [offset, 49 - offset]).collect();
    assert_eq!(
        row(json!({"type": "poll_ok", "msgs": {"1": log, "9": log, "3": log}}), Evidence::of_entry(9, 30)),
        r#"poll_ok {…,"9":[…,[29,20],[30,19],[31,18],…],…}"#
    );

    let padded = json!({"type": "share", "trace": "x".repeat(99), "values": [300]});
    assert!(row(padded, Evidence::of_value(300)).starts_with("share values=[300] trace="));
}

#[test]
fn only_lines_that_repeat_a_message_are_echoes() {
    for (line, is_echo) in [
        (r#"2030/01/01 10:00:00 Received {c1 n0 {"type":"read","msg_id":1}}"#, true),
        (r#"2030/01/01 10:00:00 Sent {"src":"n0","dest":"c1","body":{"messages":[1,2,…"#, true),
        ("[n1] recv: {'src': 'c1', 'body': {'type': 'read'}}", true),
        (r#"[2030-01-01T10:00:00.000000Z INFO  maelstrom::runtime] Received {"body":{"type":"read"}}"#, true),
        (r#"[2030-01-01T10:00:00Z DEBUG node] Sent {"body":{"type":"read_ok"}}"#, true),
        (r#"2030-01-01T10:00:00.000000Z  INFO node::io: recv {"body":{"type":"read"}}"#, true),
        (r#"[2030-01-01T10:00:00Z WARN  maelstrom::runtime] Received {"body":{"type":"read"}}"#, false),
        (r#"[10:00:00 ERROR] Received {"body":{"type":"read"}}"#, false),
        (r#"2030/01/01 10:00:00 No handler for {"body":{"type":"read"}}"#, false),
        (r#"sent {"type":"share"} again after 3 timeouts"#, false),
        ("debug {1, 2}", false),
    ] {
        assert_eq!(evidence::is_echo(line), is_echo, "{line}");
    }
}
