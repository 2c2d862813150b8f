//! Streams of changes.

use std::fmt::{self, Debug, Formatter};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use futures_util::stream::{self, Stream};
use tokio::task::coop;

use crate::error::Error;

type Items<T> = Pin<Box<dyn Stream<Item = Result<T, Error>> + Send>>;

pub(super) trait Source<T>: Send + 'static {
    /// The next change, or the reason why the node has stopped.
    fn next(&mut self) -> impl Future<Output = Result<T, Error>> + Send;
}

/// A stream of changes. It has no queue that could overflow: a slow reader skips intermediate values, but always sees the
/// latest one.
///
/// It also implements `futures::Stream`, which ends after its first error. A watch does not keep the node running.
/// Like tokio's channels, it yields to the runtime now and then, even if changes are ready.
pub struct Watch<T> {
    /// The mutex is never locked. It only makes the type `Sync`.
    source: Mutex<Items<T>>,
    ended: Option<Error>,
}

impl<T: 'static> Watch<T> {
    pub(super) fn new(source: impl Source<T>) -> Self {
        let source = stream::unfold(source, |mut source| async {
            let next = source.next().await;
            Some((next, source))
        });
        Self { source: Mutex::new(Box::pin(source)), ended: None }
    }
}

impl<T> Watch<T> {
    /// The next change. This is cancel safe: dropping the future loses no change.
    ///
    /// # Errors
    /// The node has stopped.
    pub async fn next(&mut self) -> Result<T, Error> {
        poll_fn(|context| self.poll(context)).await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, Error>> {
        let budget = ready!(coop::poll_proceed(context));
        if let Some(why) = &self.ended {
            budget.made_progress();
            return Poll::Ready(Err(why.clone()));
        }

        let source = self.source.get_mut().unwrap_or_else(PoisonError::into_inner);
        let next = ready!(source.as_mut().poll_next(context));
        budget.made_progress();

        // The underlying stream is infinite.
        let next = next.unwrap_or(Err(Error::Stopped));
        if let Err(why) = &next {
            self.ended = Some(why.clone());
        }
        Poll::Ready(next)
    }
}

impl<T> Stream for Watch<T> {
    type Item = Result<T, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        if this.ended.is_some() {
            return Poll::Ready(None);
        }
        this.poll(context).map(Some)
    }
}

impl<T> Debug for Watch<T> {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("Watch").field("ended", &self.ended).finish_non_exhaustive()
    }
}
