//! `/usage`, and the recent scan that the status page shows.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::Uri;
use serde_json::json;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use super::request::{number, parameters, query};
use super::response::json;
use super::{App, Reply};
use crate::handle::Handle;
use crate::keyspace::{Usage, UsageScan};
use crate::metrics::tables;
use crate::replica::OpError;

/// The default and the largest number of prefixes in a response.
const PREFIXES: usize = 20;
const PREFIXES_MAX: usize = 1_000;
const PAGE_PREFIXES: usize = 10;
/// After a scan, the page waits this many times as long before it starts another.
const PAGE_PAUSE_RATIO: u32 = 50;
/// The page shows the previous result if a scan takes longer.
const PAGE_SCAN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Scans {
    /// Locked during a request's scan, so that concurrent requests do not multiply the memory and the load.
    requested: Mutex<()>,
    /// When the page's next scan is due. Locked during that scan.
    page_due: Arc<Mutex<Option<Instant>>>,
    page_result: watch::Sender<Option<Arc<Usage>>>,
}

async fn scan(handle: &Handle, below: &str, limit: usize) -> Result<Usage, OpError> {
    let mut scan = UsageScan::new(below);
    loop {
        let (is_complete, advanced) =
            handle.read_step(move |member, _, now| (scan.step(member, now), scan), |_| false).await?;
        if is_complete {
            return Ok(advanced.finish(limit));
        }
        scan = advanced;
    }
}

pub(super) async fn usage(State(app): State<App>, uri: Uri) -> Reply {
    let query = query(&uri);
    let [prefix, limit] = parameters(&query, ["prefix", "limit"])?;
    let limit = number("limit", limit, PREFIXES, 0..=PREFIXES_MAX)?;

    let _exclusive = app.scans.requested.lock().await;
    let mut answer = json!(scan(&app.handle, prefix.unwrap_or_default(), limit).await?);
    let tables = app.handle.read(|member, _| tables(member)).await?.into_iter();
    answer["tables"] =
        tables.map(|table| json!({"table": table.name, "used": table.used(), "capacity": table.size})).collect();
    answer["max_memory"] = json!(app.handle.status().memory.map(|memory| memory.bytes));
    Ok(json(&answer))
}

impl Scans {
    /// The result of a recent scan. `None` until the first one has finished.
    pub(super) async fn recent(&self, handle: &Handle) -> Option<Arc<Usage>> {
        let due = Arc::clone(&self.page_due).try_lock_owned().ok();
        if let Some(mut due) = due.filter(|due| due.is_none_or(|due| due <= Instant::now())) {
            let node = handle.clone();
            let result = self.page_result.clone();
            // The scan outlives the request, which a browser may cancel.
            let task = handle.0.runtime.spawn(async move {
                let started = Instant::now();
                if let Ok(usage) = scan(&node, "", PAGE_PREFIXES).await {
                    result.send_replace(Some(Arc::new(usage)));
                }
                *due = Some(Instant::now() + started.elapsed() * PAGE_PAUSE_RATIO);
            });
            let _ = timeout(PAGE_SCAN_TIMEOUT, task).await;
        }
        self.page_result.borrow().clone()
    }
}
