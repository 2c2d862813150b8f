//! A web service whose instances share a rate limit: five requests per user and minute.

use std::env;
use std::time::Duration;

use axum::extract::{Path, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Router, routing::get};
use rumormill_cluster::{Error, Node};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

const LIMIT: i64 = 5;
const WINDOW: Duration = Duration::from_secs(60);

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    let node = Node::from_env().start().await?;
    node.joined(Duration::from_secs(60)).await?;
    let listener = TcpListener::bind(env::var("ADDRESS")?).await?;

    let mut terminate = signal(SignalKind::terminate())?;
    let shutdown = async move { _ = terminate.recv().await };
    let limiter = from_fn_with_state(node.clone(), limit);
    let app = Router::new().route("/hello/{user}", get(hello)).route_layer(limiter);
    axum::serve(listener, app).with_graceful_shutdown(shutdown).await?;

    // The last instance has no one to hand its counts to.
    if let Err(error) = node.stop().await {
        eprintln!("{error}");
    }
    Ok(())
}

/// Counts a request. If the user is over the limit, returns the time until the window ends.
async fn check(node: &Node, user: &str) -> Result<Option<Duration>, Error> {
    let requests = node.key(format!("requests/{user}")).with_ttl(WINDOW);
    if requests.increment(1).await? <= LIMIT {
        return Ok(None);
    }
    Ok(Some(requests.ttl().await?.unwrap_or_default()))
}

async fn hello(Path(user): Path<String>) -> String {
    format!("hello, {user}\n")
}

async fn limit(node: State<Node>, user: Path<String>, request: Request, next: Next) -> Result<Response, Error> {
    let Some(wait) = check(&node, &user).await? else {
        return Ok(next.run(request).await);
    };
    let retry_after = [("retry-after", (wait.as_secs() + 1).to_string())];
    Ok((StatusCode::TOO_MANY_REQUESTS, retry_after, "too many requests\n").into_response())
}

#[cfg(test)]
#[tokio::test(start_paused = true)]
async fn instances_share_the_limit() -> Result<(), Error> {
    let network = rumormill_cluster::test_util::Network::new();
    let [one, two] = network.start(["one", "two"]).await;
    for _ in 0..LIMIT {
        assert!(check(&one, "alice").await?.is_none());
    }
    network.settled().await;
    assert!(check(&two, "alice").await?.is_some());
    tokio::time::sleep(2 * WINDOW).await;
    assert!(check(&two, "alice").await?.is_none());
    Ok(())
}
