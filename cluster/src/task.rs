//! Spawns tasks within the current span, so that all log lines of a library node have its name.

use tokio::task::JoinHandle;
use tracing::{Instrument as _, Span};

pub(crate) fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(task.in_current_span())
}

pub(crate) fn spawn_blocking<T: Send + 'static>(task: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    let span = Span::current();
    tokio::task::spawn_blocking(move || span.in_scope(task))
}
