//! Parses node output as strictly as Maelstrom's client does, and describes violations.

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::history::{Answer, Call, Doubt, Outcome};
use crate::settings::Settings;
use crate::trace::Violation;
use crate::workload::{Fields, Wrong};

/// A message with its body left unparsed.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Envelope<'a> {
    #[serde(borrow)]
    pub src: Cow<'a, str>,
    #[serde(borrow)]
    pub dest: Cow<'a, str>,
    #[serde(borrow)]
    pub body: &'a RawValue,
    #[serde(default)]
    #[allow(dead_code, reason = "accepted but unused")]
    id: i64,
}

/// Parses the envelope of a line, or explains why the line is not a message.
pub(super) fn envelope(line: &[u8]) -> Result<Envelope<'_>, (Violation, String)> {
    if line.iter().all(u8::is_ascii_whitespace) {
        return Err((Violation::MalformedLine, "a blank line".to_owned()));
    }

    // In a debug build, only the parser for `str` is optimized. The other one reports invalid UTF-8.
    let parsed = str::from_utf8(line).map_or_else(|_| serde_json::from_slice(line), serde_json::from_str);
    let envelope: Envelope<'_> = parsed.or_else(|_| irregular_envelope(line))?;
    match envelope.body.get() {
        body if body.starts_with('{') || body == "null" => Ok(envelope),
        _ => Err((Violation::MalformedLine, "the body is not an object".to_owned())),
    }
}

/// Whether Maelstrom accepts a line as a message.
pub(crate) fn is_message(line: &[u8]) -> bool {
    envelope(line).is_ok()
}

/// Parses an envelope with a repeated key, or finds what is wrong with it.
fn irregular_envelope(line: &[u8]) -> Result<Envelope<'_>, (Violation, String)> {
    let malformed = |why: String| (Violation::MalformedLine, why);
    let fields: Fields<'_> = serde_json::from_slice(line).map_err(|error| match line.trim_ascii_start().first() {
        Some(b'{') => malformed(format!("not JSON: {error}")),
        _ => malformed("not JSON (logs belong on stderr)".to_owned()),
    })?;
    if let Some((key, _)) = fields.0.iter().find(|(key, _)| !["id", "src", "dest", "body"].contains(&key.as_ref())) {
        return Err((Violation::EnvelopeKey, format!("the envelope has the key \"{key}\"")));
    }

    let wrong = |key: &str, wanted: &str| malformed(format!("not an envelope: \"{key}\" must be {wanted}"));
    Ok(Envelope {
        src: fields.text("src").ok_or_else(|| wrong("src", "a string"))?,
        dest: fields.text("dest").ok_or_else(|| wrong("dest", "a string"))?,
        body: fields.get("body").ok_or_else(|| wrong("body", "an object"))?,
        id: match fields.get("id") {
            Some(_) => fields.int("id").ok_or_else(|| wrong("id", "an integer or absent"))?,
            None => 0,
        },
    })
}

type Read<T> = Result<T, (Violation, String)>;

fn bad<T>(detail: impl Into<String>) -> Read<T> {
    Err((Violation::BadReply, detail.into()))
}

/// Parses an `error` body into the outcome that the workload's client records.
pub(super) fn error(call: &Call, settings: &Settings, fields: &Fields<'_>) -> Read<Outcome> {
    let Some(code) = fields.int("code") else { return bad("an error without an integer \"code\"") };
    let text = fields.text("text").unwrap_or_default().into_owned();

    // After a timeout (0), a crash (13) or a code that Maelstrom does not define, the operation may have taken effect.
    let is_definite = matches!(code, 1 | 10..=12 | 14 | 20..=22 | 30);
    let data_type = settings.workload.data_type();
    let outcome = if let Some(answer) = data_type.answer_of_error(call, code) {
        Outcome::Ok { answer }
    } else if !data_type.handles_errors() {
        Outcome::Info { why: Doubt::ClientCrashed { code, text, is_definite } }
    } else if is_definite {
        Outcome::Fail { code, text }
    } else {
        Outcome::Info { why: Doubt::Other(format!("error {code}: {text}")) }
    };
    Ok(outcome)
}

/// The detail of a complaint about a well-formed error in reply to `request`. `None` for any other reply.
pub(super) fn rejection(request: &str, fields: &Fields<'_>) -> Option<String> {
    let code = fields.int("code").filter(|_| is_kind(fields, "error"))?;
    let text: String = fields.text("text").unwrap_or_default().chars().take(super::MAX_EXCERPT_BYTES).collect();
    let colon = if text.is_empty() { "" } else { ": " };
    Some(format!("rejected `{request}` with error {code}{colon}{text}"))
}

/// Parses the reply to an operation.
pub(super) fn answer(call: &Call, settings: &Settings, fields: &Fields<'_>) -> Read<Answer> {
    let data_type = settings.workload.data_type();
    let request = data_type.request(call);
    check_keys(request, data_type.keys(call), fields)?;
    data_type.answer(call, fields, settings).or_else(|Wrong { key, wanted }| {
        let shown: String = fields.raw(key).chars().take(80).collect();
        bad(format!("\"{key}\" of {request}_ok is not {wanted}: {shown}"))
    })
}

/// For a reply that [`answer`] rejects: what the lab requires of it, if Maelstrom's client accepts it.
pub(super) fn requirement_of_lab(call: &Call, settings: &Settings, fields: &Fields<'_>) -> Option<&'static str> {
    let data_type = settings.workload.data_type();
    check_keys(data_type.request(call), data_type.keys(call), fields).ok()?;
    data_type.requirement_of_lab(fields)
}

/// Checks that the reply to `request` has the expected type and exactly the expected keys.
pub(super) fn check_keys(request: &str, keys: &[&str], fields: &Fields<'_>) -> Read<()> {
    let Some(kind) = fields.text("type") else { return bad("a reply without a \"type\"") };
    if kind.strip_suffix("_ok") != Some(request) {
        return bad(format!("a reply of type \"{kind}\" instead of \"{request}_ok\""));
    }

    for (key, _) in &fields.0 {
        let is_known = ["type", "in_reply_to", "msg_id"].contains(&key.as_ref()) || keys.contains(&key.as_ref());
        if !is_known {
            let expected = keys.iter().find(|key| fields.get(key).is_none());
            let expected = expected.map_or_default(|expected| format!(" and lacks \"{expected}\""));
            return Err((Violation::ExtraKey, format!("{kind} has the key \"{key}\"{expected}")));
        }
    }

    if let Some(missing) = keys.iter().find(|key| fields.get(key).is_none()) {
        return bad(format!("{kind} lacks the key \"{missing}\""));
    }
    if fields.get("msg_id").is_some() && fields.int("msg_id").is_none() {
        return bad(format!("{kind} has a \"msg_id\" that is not an integer"));
    }
    Ok(())
}

/// Whether a body has this type, whatever its other keys.
pub(super) fn is_kind(fields: &Fields<'_>, kind: &str) -> bool {
    fields.text("type").is_some_and(|found| found == kind)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clap::ValueEnum as _;

    use super::*;
    use crate::history::Micro;
    use crate::settings::Workload;

    fn read(call: &Call, workload: Workload, body: &str) -> Read<Answer> {
        let fields: Fields<'_> = serde_json::from_str(body).map_err(|_| (Violation::MalformedLine, String::new()))?;
        answer(call, &Settings { workload, ..Settings::default() }, &fields)
    }

    fn violation(call: &Call, body: &str) -> Violation {
        read(call, Workload::Broadcast, body).map_or_else(|(what, _)| what, |answer| panic!("accepted: {answer:?}"))
    }

    #[test]
    fn reply_keys_may_come_in_any_order() {
        for body in [
            r#"{"type":"read_ok","messages":[1,2],"in_reply_to":3,"msg_id":0}"#,
            r#"{"in_reply_to":3,"messages":[1,2],"type":"read_ok"}"#,
        ] {
            assert_eq!(read(&Call::Read, Workload::Broadcast, body), Ok(Answer::Elements(vec![1, 2].into())));
        }
        let total = r#"{"type":"read_ok","value":-4,"in_reply_to":1}"#;
        assert_eq!(read(&Call::Read, Workload::PnCounter, total), Ok(Answer::Total(-4)));
        let set = r#"{"type":"read_ok","value":[],"in_reply_to":1}"#;
        assert_eq!(read(&Call::Read, Workload::GSet, set), Ok(Answer::Elements(vec![].into())));
    }

    #[test]
    fn replies_that_maelstrom_rejects_are_rejected() {
        let extra = r#"{"type":"read_ok","messages":[],"count":0,"in_reply_to":3}"#;
        assert_eq!(violation(&Call::Read, extra), Violation::ExtraKey);
        for body in [
            r#"{"type":"read_ok","in_reply_to":3}"#,
            r#"{"type":"read_ok","messages":["1"],"in_reply_to":3}"#,
            r#"{"type":"read_ok","messages":{},"in_reply_to":3}"#,
            r#"{"type":"broadcast_ok","in_reply_to":3}"#,
            r#"{"messages":[],"in_reply_to":3}"#,
            r#"{"type":"read_ok","messages":[],"in_reply_to":3,"msg_id":"x"}"#,
        ] {
            assert_eq!(violation(&Call::Read, body), Violation::BadReply, "{body}");
        }
    }

    #[test]
    fn value_of_the_wrong_type_is_rejected() {
        let number = r#"{"type":"read_ok","value":5,"in_reply_to":1}"#;
        let list = r#"{"type":"read_ok","value":[5],"in_reply_to":1}"#;
        for (workload, body) in [(Workload::GSet, number), (Workload::GCounter, list), (Workload::PnCounter, list)] {
            assert_matches!(read(&Call::Read, workload, body), Err((Violation::BadReply, _)), "{workload:?}");
        }
    }

    #[test]
    fn invalid_envelopes_are_classified() {
        let what = |line: &str| envelope(line.as_bytes()).map_or_else(|(what, _)| what, |_| panic!("accepted {line}"));
        assert_eq!(what(""), Violation::MalformedLine);
        assert_eq!(what("starting up"), Violation::MalformedLine);
        assert_eq!(what(r#"{"src":"n1","dest":"c1"}"#), Violation::MalformedLine);
        assert_eq!(what(r#"{"src":"n1","dest":"c1","body":{},"time":1}"#), Violation::EnvelopeKey);
        assert_eq!(what(r#"{"id":null,"src":"n1","dest":"c1","body":{}}"#), Violation::MalformedLine);
        assert_eq!(what(r#"{"src":"n1","dest":"n2","body":[1,2]}"#), Violation::MalformedLine);
        assert!(envelope(br#"{"id":5,"src":"n1","dest":"c1","body":{}}"#).is_ok());
    }

    #[test]
    fn the_last_of_a_repeated_key_counts() {
        assert_eq!(envelope(br#"{"src":"n1","dest":"c1","dest":"c2","body":{}}"#).unwrap().dest, "c2");
        let body = r#"{"type":"read","type":"read_ok","messages":[],"messages":[1],"in_reply_to":3}"#;
        assert_eq!(read(&Call::Read, Workload::Broadcast, body), Ok(Answer::Elements(vec![1].into())));
    }

    #[test]
    fn txn_reply_may_only_fill_in_reads() {
        let asked = Call::Txn(vec![Micro::Read(1, None), Micro::Write(2, 7)]);
        let done = |txn: &str| {
            read(&asked, Workload::TxnRwRegister, &format!(r#"{{"type":"txn_ok","txn":{txn},"in_reply_to":1}}"#))
        };
        let filled = Answer::Txn(vec![Micro::Read(1, Some(5)), Micro::Write(2, 7)]);
        assert_eq!(done(r#"[["r",1,5],["w",2,7]]"#), Ok(filled));
        for wrong in
            [r#"[["r",1,5]]"#, r#"[["r",1,5],["w",2,8]]"#, r#"[["r",2,5],["w",2,7]]"#, r#"[["w",1,5],["w",2,7]]"#]
        {
            assert!(done(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn null_lists_any_ids_and_custom_errors_are_read_as_in_maelstrom() {
        let empty = read(&Call::Read, Workload::Broadcast, r#"{"type":"read_ok","messages":null}"#);
        assert_eq!(empty, Ok(Answer::Elements(vec![].into())));
        let empty = read(&Call::Poll(vec![]), Workload::Kafka, r#"{"type":"poll_ok","msgs":{"1":null}}"#);
        assert_eq!(empty, Ok(Answer::Messages(vec![(1, vec![])])));
        let id = |id| read(&Call::Generate, Workload::UniqueIds, &format!(r#"{{"type":"generate_ok","id":{id}}}"#));
        assert_ne!(id("[0,1]").unwrap(), id("18446744073709551615").unwrap());
        let custom = serde_json::from_str(r#"{"code":1000}"#).unwrap();
        assert_matches!(error(&Call::Read, &Settings::default(), &custom), Ok(Outcome::Info { .. }));
    }

    #[test]
    fn only_the_clients_of_maelstroms_counters_and_g_set_crash_on_an_error() {
        for code in [11, 13] {
            let body = format!(r#"{{"code":{code}}}"#);
            let crashes = |workload: &&Workload| {
                let settings = Settings { workload: **workload, ..Settings::default() };
                let outcome = error(&Call::Read, &settings, &serde_json::from_str(&body).unwrap());
                matches!(outcome, Ok(Outcome::Info { why: Doubt::ClientCrashed { .. } }))
            };

            let mut crashing: Vec<_> =
                Workload::value_variants().iter().filter(crashes).map(|workload| workload.name()).collect();
            crashing.sort_unstable();

            assert_eq!(crashing, ["g-counter", "g-set", "pn-counter"]);
        }
    }
}
