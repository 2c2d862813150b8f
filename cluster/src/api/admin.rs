//! The node's HTTP API as a service that another server can mount.

use std::convert::Infallible;
use std::fmt::{self, Debug, Formatter};
use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::{Request, Response};
use http_body::{Frame, SizeHint};

use crate::handle::Handle;
use crate::http::{Api, App, HttpConfig, RequestBody, serve_request};

/// The node's HTTP API as a `tower` service. See [`Node::admin_service`](crate::Node::admin_service).
#[derive(Clone)]
pub struct AdminService {
    api: Api,
}

impl AdminService {
    /// All services of a node share one `App`, which samples the traffic from its creation on.
    pub(super) fn new(handle: &Handle, app: &OnceLock<App>) -> Self {
        let app = app.get_or_init(|| App::new(handle.clone(), HttpConfig::default()));
        Self { api: Api::new(app) }
    }
}

impl<B> tower_service::Service<Request<B>> for AdminService
where
    B: http_body::Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
{
    type Response = Response<AdminBody>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<AdminBody>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let Self { api } = self.clone();
        Box::pin(async move { Ok(respond(&api, request).await) })
    }
}

async fn respond(api: &Api, request: Request<impl RequestBody>) -> Response<AdminBody> {
    serve_request(api, request, || false).await.map(AdminBody)
}

impl Debug for AdminService {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        to.debug_struct("AdminService").finish_non_exhaustive()
    }
}

/// The body of an [`AdminService`] response.
#[derive(Debug)]
pub struct AdminBody(axum::body::Body);

impl http_body::Body for AdminBody {
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        Pin::new(&mut self.0).poll_frame(context).map_err(Into::into)
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
