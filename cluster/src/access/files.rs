//! Reloads token and certificate files when they change.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use crate::identity::unreadable_path;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A change counts once two reads this far apart agree. Editors empty or remove a file before they write it.
const SETTLE_TIME: Duration = Duration::from_millis(100);

/// Why a file was not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unreadable {
    pub(super) why: String,
    /// The cause is not the file, but a lack of file descriptors, for example.
    pub(super) is_transient: bool,
}

/// The contents of each file.
pub(super) type Contents = Result<Vec<Vec<u8>>, Unreadable>;

async fn read(paths: &[PathBuf]) -> Contents {
    let mut texts = Vec::new();
    for path in paths {
        let text = tokio::fs::read(path).await.map_err(|error| Unreadable {
            why: format!("{}: {error}", unreadable_path(path)),
            is_transient: !matches!(
                error.kind(),
                ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::IsADirectory | ErrorKind::NotADirectory
            ),
        });
        texts.push(text?);
    }
    Ok(texts)
}

fn list(paths: &[PathBuf]) -> String {
    paths.iter().map(|path| Path::display(path).to_string()).collect::<Vec<_>>().join(" and ")
}

/// The outcome of a change of the files.
pub(super) enum Reload<T> {
    Valid(T),
    /// The value replaces the previous one, although the files have the problem.
    Partial {
        value: T,
        problem: String,
    },
    /// The previous value remains.
    Invalid(String),
}

/// Parses the files with `parse`, and again whenever one changes. After an invalid change, the previous value is kept.
///
/// # Errors
/// A file is initially unreadable or invalid.
pub(crate) async fn follow<T: Send + Sync + 'static>(
    paths: Vec<PathBuf>,
    parse: impl Fn(&[Vec<u8>]) -> Result<T, String> + Send + 'static,
) -> Result<watch::Receiver<T>, String> {
    follow_with(paths, move |contents| match contents {
        Ok(texts) => parse(texts).map_or_else(Reload::Invalid, Reload::Valid),
        Err(unreadable) => Reload::Invalid(unreadable.why.clone()),
    })
    .await
}

/// Like [`follow`], but `load` decides what an invalid change does.
///
/// # Errors
/// The first result of `load` is not [`Reload::Valid`].
pub(super) async fn follow_with<T: Send + Sync + 'static>(
    paths: Vec<PathBuf>,
    load: impl Fn(&Contents) -> Reload<T> + Send + 'static,
) -> Result<watch::Receiver<T>, String> {
    let shown = list(&paths);
    let mut known = read(&paths).await;
    if let Err(unreadable) = known {
        return Err(unreadable.why);
    }
    let first = match load(&known) {
        Reload::Valid(value) => value,
        Reload::Partial { problem, .. } | Reload::Invalid(problem) => return Err(format!("{shown}: {problem}")),
    };

    let (sender, in_force) = watch::channel(first);
    tokio::spawn(async move {
        while !sender.is_closed() {
            sleep(POLL_INTERVAL).await;
            let found = read(&paths).await;
            if found == known {
                continue;
            }
            sleep(SETTLE_TIME).await;
            if read(&paths).await != found {
                continue;
            }

            match load(&found) {
                Reload::Valid(value) => {
                    sender.send_replace(value);
                    tracing::info!("reloaded {shown}");
                }
                Reload::Partial { value, problem } => {
                    sender.send_replace(value);
                    tracing::warn!("{shown}: {problem}. The previous contents no longer apply, only the valid lines");
                }
                Reload::Invalid(why) => tracing::warn!("{shown}: {why}. Keeping the previous contents"),
            }
            known = found;
        }
    });
    Ok(in_force)
}
