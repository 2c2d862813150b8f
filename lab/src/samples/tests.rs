//! Tests of pages as people paste and save them.

use proptest::prelude::*;
use serde_json::json;

use super::*;

const PAGE: &str = "Input\nA node reads lines like\n{\"x\": …}\nFirstTimeout: 2000ms\nInput\n{\"a\":1}\n{\"a\":2}\n\
                    Expected Output\n{\"b\":1}\n\nSecond\nInput\n{\"a\":3}\nExpected Output\n{\"b\":2}\nTips\n{\"c\":1}\n";

fn cases(page: &[u8]) -> Result<Vec<Case>, String> {
    parse(page).map(|page| page.cases)
}

#[test]
fn every_form_of_a_page_has_the_same_cases() {
    let case = |title: &str, timeout, input: &[u8], b: u8| Case {
        title: title.to_owned(),
        timeout,
        input: input.iter().map(|a| json!({"a": a}).to_string()).collect(),
        expected: vec![json!({"b": b})],
        skipped: Vec::new(),
    };
    let expected = vec![case("First", Some(Duration::from_secs(2)), &[1, 2], 1), case("Second", None, &[3], 2)];
    let forms = [
        PAGE.to_owned(),
        PAGE.replace('\n', "\r\n\r\n\t\u{a0}"),
        PAGE.replace('\n', "\r"),
        PAGE.replace("Input", "### INPUT:\n```json").replace("Expected Output", "```\n**expected output**\nCopy"),
        PAGE.replace("Timeout: 2000ms", "\ntimeout: 2 s").replace("\"b\":", "\n  \"b\": "),
        PAGE.replace("put\n{", "put{").replace("}\n\n", "}"),
        format!("<html>{}</html>", PAGE.replace('"', "<span>&quot;</span>").replace('\n', "<br>")),
    ];
    for form in forms {
        let marked = format!("\u{feff}{form}");
        for bytes in [marked.encode_utf16().flat_map(u16::to_le_bytes).collect(), marked.into_bytes()] {
            assert_eq!(cases(&bytes).as_ref(), Ok(&expected), "{form}");
        }
    }
}

/// A saved page with one case. Both arguments are the HTML of an echo.
fn html_page(sent: &str, expected: &str) -> String {
    format!(
        "<!DOCTYPE html>\n<html><head><title>Input</title><script>if (a < b) x = '<p>Output</p>{{}}'</script></head>\
         <body><h3 title='a > b'>Input</h3><pre>{{&quot;echo&quot;:&quot;{sent}&quot;}}</pre>\
         <h3>Expected Output</h3><pre>{{&quot;echo&quot;:&quot;{expected}&quot;}}</pre></body></html>"
    )
}

/// The echo in the input and in the expected output of a page's only case.
fn echoes(page: &[u8]) -> [Value; 2] {
    let cases = cases(page).unwrap();
    let [Case { input, expected, .. }] = &cases[..] else { panic!("{cases:?}") };
    [input[0].parse::<Value>().unwrap()["echo"].clone(), expected[0]["echo"].clone()]
}

#[test]
fn saved_html_is_read_as_a_browser_shows_it() {
    let page = html_page("a &#x26; &eacute; &amp;lt;", "a &amp; <b>&#233;</b> &#38;<!-- > -->lt;");
    let fragment = page.split_once("<body>").unwrap().1.replace("</body></html>", "");

    for form in [
        format!("{page}\n<!-- cached -->"),
        format!("<!-- saved from a browser -->\n{fragment}"),
        format!("Content-Type: text/html\n\n{page}"),
        page.replace("&quot;", "&#x22;"),
    ] {
        assert_eq!(echoes(form.as_bytes()), ["a & é &lt;"; 2], "{form}");
    }
}

#[test]
fn markdown_that_starts_with_a_tag_is_not_html() {
    let page = "<h1>Echo</h1>\n\nInput\n```\n{\"echo\":\"<name>\"}\n```\nOutput\n```\n{\"echo\":\"&amp;\"}\n```\n";

    assert_eq!(echoes(page.as_bytes()), ["<name>", "&amp;"]);
}

#[test]
fn tags_in_the_messages_of_a_text_page_stay() {
    let page = "<!-- notes -->\nInput\n{\"echo\":\"<b>&amp;\"}\nOutput\n{\"echo\":\"<html>\"}\n</html>";

    assert_eq!(echoes(page.as_bytes()), ["<b>&amp;", "<html>"]);
}

#[test]
fn different_characters_stay_different_in_any_encoding() {
    assert_eq!(echoes(b"Input\n{\"echo\":\"caf\xe9\"}\nOutput\n{\"echo\":\"caf\xe8\"}"), ["café", "cafè"]);

    let lone_surrogate = [0xff, 0xfe, 0x00, 0xd8];
    assert!(cases(&lone_surrogate).unwrap_err().contains("save it as UTF-8"));
}

#[test]
fn a_damaged_case_is_refused_with_its_line() {
    for (from, to, line) in [("{\"a\":2}", "{\"a\":", "line 7:"), ("{\"b\":1}", "", "line 12:")] {
        assert!(cases(PAGE.replace(from, to).as_bytes()).unwrap_err().starts_with(line));
    }
}

#[test]
fn lines_are_compared_as_json() {
    let (expected, actual) =
        (json!({"a": 0, "b": {"c": [1, u64::MAX]}}), json!({"b": {"c": [1, u64::MAX - 1], "d": null}, "a": 0.0}));
    let found = differences("", Some(&expected), Some(&actual));
    assert!(found[0].starts_with("b.c[1]: "), "{found:?}");
    assert_eq!(found[1..], ["b.d: expected no such field, got null"]);
}

const INIT: &str = r#"{"src":"c0","dest":"n1","body":{"type":"init","msg_id":1}}"#;
const INIT_OK: &str = r#"{"src":"n1","dest":"c0","body":{"type":"init_ok","in_reply_to":1}}"#;
const READ: &str = r#"{"src":"c1","dest":"n1","body":{"type":"read","msg_id":1}}"#;

#[test]
fn a_page_without_headings_has_the_same_cases() {
    let page = format!("A Timeout: 2 s\nInput\n{INIT}\n{READ}\nOutput\n{INIT_OK}\nB\nInput\n{INIT}\nOutput\n{INIT_OK}");
    for (input, output) in
        [("", ""), ("```json\n", "```\n\n```\n"), ("输入：\n", "期望输出：\n"), ("", "Output\n"), ("In: ", "Out: ")]
    {
        let clipped = page.replace("Input\n", input).replace("Output\n", output);
        assert_eq!(parse(clipped.as_bytes()), parse(page.as_bytes()), "{clipped}");
    }
}

#[test]
fn a_message_outside_the_cases_is_reported() {
    let page = format!("Like {READ}\nInput\n{INIT}\nOutput\n{INIT_OK}\nand\n{INIT_OK}\n{}", READ.replace('"', "“"));
    assert_eq!(parse(page.as_bytes()).unwrap().skipped, [1, 7, 8]);
}

#[test]
fn a_message_whose_start_was_clipped_is_reported() {
    let rest = format!("{READ}\nOutput\n{INIT_OK}");
    let cases = cases(rest.as_bytes()).unwrap();
    for start in 1..INIT.len() {
        let page = format!("\n{}\n{rest}", &INIT[start..]);
        assert_eq!(parse(page.as_bytes()), Ok(Page { cases: cases.clone(), skipped: vec![2] }), "{page}");
    }
}

#[test]
fn a_skipped_expected_line_belongs_to_its_case() {
    let reply = INIT_OK.replace("c0", "c1");
    let skipped =
        |page: String| -> Vec<_> { cases(page.as_bytes()).unwrap().into_iter().map(|case| case.skipped).collect() };
    for (head, middle) in [("Input", "Output"), ("", "")] {
        let page = |last: &str| {
            format!("{head}\n{INIT}\n{READ}\n{middle}\n{INIT_OK}\n{last}\n{head}\n{INIT}\n{middle}\n{INIT_OK}")
        };
        for damaged in [&reply[1..], &reply[14..], &format!("- {}", reply.replace('"', "“"))] {
            assert_eq!(skipped(page(damaged)), [vec![6], vec![]], "{damaged}");
        }
        assert_eq!(skipped(page(&format!("and\n{reply}"))), [vec![7], vec![]]);
        for example in [format!("Tips\nA reply looks like this\n{reply}"), format!("Tips\n{INIT_OK}")] {
            assert!(skipped(page(&example)).concat().is_empty(), "{example}");
        }
    }
    assert_eq!(skipped(format!("{INIT}\n{}", &INIT_OK[..30])), [[2]]);
}

proptest! {
    #[test]
    fn every_message_is_played_or_reported(
        lines in prop::collection::vec(prop::sample::select(&[INIT, INIT_OK, READ, "Input", "Output", "A"]), 0..12)
    ) {
        if let Ok(Page { cases, skipped }) = parse(lines.join("\n").as_bytes()) {
            let played: usize = cases.iter().map(|case| case.input.len() + case.expected.len()).sum();
            prop_assert_eq!(played + skipped.len(), lines.iter().filter(|line| line.starts_with('{')).count());
        }
    }

    #[test]
    fn any_page_has_complete_cases_or_an_error(
        page in r"(Input\n|Output\n|\{\}|Timeout: [0-9.,]{1,25}m?s\n|</html>|[{}<>`\n]|\PC){0,30}"
    ) {
        for case in cases(page.as_bytes()).unwrap_or_default() {
            prop_assert!(!case.input.is_empty() && !case.expected.is_empty());
        }
    }
}
