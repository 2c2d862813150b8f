//! `MULTI` and `EXEC`: queues commands, and runs them in one transaction of the core.

use super::commands::client;
use super::context::Context;
use super::error::{Error, Result};
use super::observer::{record_call, run_handler};
use super::parser::{Args, Commands};
use super::spec::{Action, Class, Command, admit};
use super::watch::Watched;

/// The commands since `MULTI`.
#[derive(Debug)]
pub(super) struct QueuedCommands {
    commands: Commands,
    /// The highest class of any command.
    class: Class,
    has_failed: bool,
}

impl QueuedCommands {
    pub(super) fn new() -> Self {
        Self { commands: Commands::default(), class: Class::Open, has_failed: false }
    }

    pub(super) fn class(&self) -> Class {
        self.class
    }

    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    pub(super) fn memory(&self) -> usize {
        self.commands.memory()
    }

    pub(super) fn push(&mut self, class: Class, args: Args<'_>, bytes_max: usize) -> Result {
        if self.has_failed {
            return Ok(());
        }
        self.class = self.class.max(class);
        let fits = self.commands.push(args.skip(0), bytes_max);
        fits.ok_or(Error::BUFFERS_FULL)
    }

    /// The keys that the commands may change, if they are all known.
    pub(super) fn written_keys(&self) -> Option<impl Iterator<Item = &[u8]>> {
        let writes = || {
            let commands = self.commands.iter().filter_map(|args| Some((Command::find(args).ok()?, args)));
            commands.filter(|(command, _)| command.class >= Class::Write)
        };
        let are_known = writes().all(|(command, _)| command.names_all_keys());
        are_known.then(|| writes().flat_map(|(command, args)| command.keys(args)))
    }

    /// Makes `EXEC` fail, because a command was rejected.
    pub(super) fn fail(&mut self) {
        *self = Self { has_failed: true, ..Self::new() };
    }

    /// Runs the commands. One that fails does not affect the others, unless its error is fatal.
    pub(super) fn execute(&self, cx: &mut Context<'_, '_>, watched: &Watched) -> Result {
        if self.has_failed {
            return Err(Error::fixed("EXECABORT Transaction discarded because of previous errors."));
        }
        if watched.has_changed(cx.tx.view()) {
            cx.out.null_array();
            return Ok(());
        }

        cx.out.array(self.commands.len());
        for args in self.commands.iter() {
            let start = cx.out.len();
            match Command::find(args).and_then(|command| run_atomically(cx, command, args)) {
                Ok(()) if cx.rerun.is_some() => return Ok(()),
                Ok(()) => {}
                Err(error) if error.is_fatal() => return Err(error),
                Err(error) => {
                    cx.shared.handle.counts().one(error.count());
                    cx.out.replace(start, &error);
                }
            }
            cx.out.check_size()?;
            cx.time_limit.check()?;
        }
        Ok(())
    }
}

/// Runs a command of a transaction or script. The token may have been revoked since the command was queued.
pub(super) fn run_atomically(cx: &mut Context<'_, '_>, command: &Command, args: Args<'_>) -> Result {
    command.authorize(args, cx.client, cx.restrictions)?;
    admit(command.class, cx.restrictions)?;

    let timer = cx.shared.stats.start(command.id, args);
    let result = match command.action {
        Action::Run(handler) | Action::Stepwise(_, handler) | Action::Remove(_, handler) => {
            run_handler(cx, command, handler, args)
        }
        Action::Wait => client::wait(cx, args),
        Action::Subscribe(_)
        | Action::Reset
        | Action::Watch
        | Action::Multi
        | Action::Exec
        | Action::Discard
        | Action::Quit
        | Action::Http => Err(Error::fixed("ERR Command not allowed inside a transaction or script")),
    };
    record_call(cx.shared, cx.client, command, args, timer, result.is_err());
    result
}
