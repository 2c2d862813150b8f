//! Reloads token and certificate files when they change.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::identity::unreadable_path;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

async fn read(paths: &[PathBuf]) -> Result<Vec<Vec<u8>>, String> {
    let mut texts = Vec::new();
    for path in paths {
        texts.push(tokio::fs::read(path).await.map_err(|error| format!("{}: {error}", unreadable_path(path)))?);
    }
    Ok(texts)
}

fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| Path::display(path).to_string()).collect::<Vec<_>>().join(" and ")
}

/// Parses the files with `parse`, and again whenever one changes. After an invalid change, the previous value is kept.
///
/// # Errors
/// A file is initially unreadable or invalid.
pub(super) async fn follow<T: Send + Sync + 'static>(
    paths: Vec<PathBuf>,
    parse: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + 'static,
) -> Result<watch::Receiver<T>, String> {
    let shown = list(&paths);
    let mut known = read(&paths).await;
    let texts = known.as_ref().map_err(String::clone)?;
    let first = parse(texts).map_err(|why| format!("{shown}: {why}"))?;

    let (sender, in_force) = watch::channel(first);
    tokio::spawn(async move {
        while !sender.is_closed() {
            sleep(POLL_INTERVAL).await;
            let found = read(&paths).await;
            if found == known {
                continue;
            }

            match found.as_ref().map_err(String::clone).and_then(|texts| parse(texts)) {
                Ok(new) => {
                    tracing::info!("reloaded {shown}");
                    sender.send_replace(new);
                }
                Err(why) => tracing::warn!("{shown}: {why}. Keeping the previous contents"),
            }
            known = found;
        }
    });
    Ok(in_force)
}
