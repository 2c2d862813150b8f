//! What changes, as it changes.

use std::fmt::{self, Debug, Formatter};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Mutex, PoisonError};
use std::task::{Context, Poll, ready};

use futures_util::stream::{self, Stream};

use crate::Error;

type Items<T> = Pin<Box<dyn Stream<Item = Result<T, Error>> + Send>>;

/// Where the changes come from.
pub(crate) trait Source<T>: Send + 'static {
    /// The next one, or why there is none any more.
    fn next(&mut self) -> impl Future<Output = Result<T, Error>> + Send;
}

/// What changes, as it changes. There is no queue that could overflow: whoever is slow sees fewer changes, and always the last one.
///
/// It is a `Stream` of the crate `futures` too, which ends after its first error. It keeps no node running.
pub struct Watch<T> {
    /// The lock is never taken. It lets threads share what only one of them uses.
    source: Mutex<Items<T>>,
    ended: Option<Error>,
}

impl<T: 'static> Watch<T> {
    pub(crate) fn new(source: impl Source<T>) -> Self {
        let source = stream::unfold(source, |mut source| async {
            let next = source.next().await;
            Some((next, source))
        });
        Self { source: Mutex::new(Box::pin(source)), ended: None }
    }
}

impl<T> Watch<T> {
    /// The next change. If this is dropped before its end, no change is lost.
    ///
    /// # Errors
    /// Why the node has ended.
    pub async fn next(&mut self) -> Result<T, Error> {
        if let Some(why) = &self.ended {
            return Err(why.clone());
        }
        poll_fn(|context| self.poll(context)).await
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<T, Error>> {
        let next = ready!(self.source.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut().poll_next(context));
        // The source has no end.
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
