//! The message formats of `docs/internals/wire.md`.

mod compact;
mod json;
mod tailored;

/// Compares output with the block of this name, which is on the page or in `golden.txt`.
fn assert_golden(name: &str, written: &str) {
    let examples = concat!(include_str!("../../../../docs/internals/wire.md"), include_str!("golden.txt"));
    let block = examples.split(&format!("```golden {name}\n")).nth(1).and_then(|rest| rest.split("```").next());
    assert!(block == Some(written), "golden {name}, in docs/internals/wire.md or golden.txt, should be:\n{written}");
}
