//! Replays the corpora as tests, without `libFuzzer`.
//!
//! Each fuzz target includes its own harness from this folder. Outside tests this library is empty, because Cargo builds
//! it for every target.

#![cfg(test)]

pub mod altered;
pub mod compact;
pub mod decode;
mod edit;
pub mod log;
pub mod lua_pattern;
pub mod lua_struct;
pub mod node;
pub mod overheard;
pub mod resp;
pub mod script;
pub mod seal;
#[path = "../../core/tests/it/keyspace/typed/model.rs"]
pub mod typed;

mod tests {
    use std::path::Path;

    /// Passes every file of a corpus to `check`, and reports all failures.
    fn replay(corpus: &str, check: fn(&[u8])) {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus").join(corpus);
        let mut files: Vec<_> = folder.read_dir().unwrap().map(|file| file.unwrap().path()).collect();
        files.sort();
        assert!(!files.is_empty());

        let mut failed = Vec::new();
        for file in files {
            println!("{}", file.display());
            let bytes = std::fs::read(&file).unwrap();
            if std::panic::catch_unwind(|| check(&bytes)).is_err() {
                failed.push(file);
            }
        }
        assert!(failed.is_empty(), "{failed:#?}");
    }

    #[test]
    fn the_decoder_agrees_with_serde_json_on_its_corpus() {
        replay("decode", crate::decode::check);
    }

    #[test]
    fn nodes_converge_after_altered_messages() {
        replay("altered", crate::altered::check);
    }

    #[test]
    fn compact_messages_round_trip_and_cause_no_panic() {
        replay("compact", crate::compact::check);
    }

    #[test]
    fn a_damaged_log_is_rejected_or_yields_a_working_node() {
        replay("log", crate::log::check);
    }

    #[test]
    fn redis_requests_parse_alike_however_they_are_split() {
        replay("resp", crate::resp::check);
    }

    #[test]
    fn lua_patterns_stay_within_their_text_and_limits() {
        replay("lua_pattern", crate::lua_pattern::check);
    }

    #[test]
    fn struct_formats_round_trip() {
        replay("lua_struct", crate::lua_struct::check);
    }

    #[test]
    fn only_sealed_datagrams_can_be_opened() {
        replay("seal", crate::seal::check);
    }

    #[test]
    fn typed_keys_match_their_model() {
        replay("typed", |script| _ = crate::typed::check(script));
    }

    #[test]
    fn overhearing_loses_nothing_and_ends_no_wait_early() {
        replay("overheard", crate::overheard::check);
    }

    #[test]
    fn nodes_survive_their_corpus() {
        replay("node", crate::node::check);
    }
}
