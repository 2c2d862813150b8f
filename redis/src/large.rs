//! Checks the limits that only a command with long or many arguments can exceed, so that others need not.

use rumormill_cluster::front_end::name_bytes_max;
use rumormill_core::typed::{Key, Kind};

use super::budget::Rerun;
use super::context::{Context, DATABASES};
use super::error::{Error, Result};
use super::limits::COLLECTION_KEY_BYTES_MAX;
use super::parser::Args;
use super::spec::{Action, Class, Command, Handler, Removal};

/// What a handler may allocate for each argument without a check of its own.
const ARGUMENT_BYTES: usize = 32;
const UNCHECKED_ARGUMENTS: usize = 4_096;

/// Whether a command has to run through [`run_large`].
#[inline]
pub(super) fn is_large(args: Args<'_>) -> bool {
    args.size() > COLLECTION_KEY_BYTES_MAX || args.len() > UNCHECKED_ARGUMENTS
}

/// Runs a handler whose arguments may exceed a limit.
#[inline(never)]
pub(super) fn run_large(cx: &mut Context<'_, '_>, command: &Command, handler: Handler, args: Args<'_>) -> Result {
    let name_bytes_max = name_bytes_max(cx.shared.handle.status().value_bytes_max());
    for (argument, index) in args.skip(1).zip(1..) {
        if argument.len() > name_bytes_max && command.is_name(index) {
            return Err(Error::name_too_long(name_bytes_max));
        }
        if command.class == Class::Grow {
            cx.allow_value(argument.len())?;
        }
    }

    // These two checks can make a removal run in steps, which rely on the names having been checked.
    let removals = match command.action {
        Action::Remove(Removal::Keys, _) => args.skip(1).len(),
        Action::Remove(Removal::Members(_), _) => args.skip(2).len(),
        _ => 0,
    };
    if cx.mode.needs_steps(removals) {
        return cx.run_again(Rerun::InSteps);
    }
    cx.allow_scratch(args.len() * ARGUMENT_BYTES)?;

    if command.class < Class::Write {
        return handler(cx, args);
    }

    // A write must not create a collection with an oversized key. An imported one with such a key stays usable.
    let databases = if command.name == "copy" { 0..DATABASES } else { cx.client.database..cx.client.database + 1 };
    let oversized_collections = |cx: &Context<'_, '_>| {
        let names = command.keys(args).filter(|name| name.len() > COLLECTION_KEY_BYTES_MAX);
        let keys = names.flat_map(|name| databases.clone().map(move |database| Key::new(database, name)));
        keys.filter(|key| cx.tx.get(key).is_some_and(|found| found.kind() != Kind::String)).count()
    };
    let oversized_before = oversized_collections(cx);
    handler(cx, args)?;
    if oversized_collections(cx) > oversized_before {
        return Err(Error::COLLECTION_KEY_TOO_LONG);
    }
    Ok(())
}
