//! The line protocol (`docs/node.md`) on a Unix socket. Replies are sent in request order.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use rumormill_cluster::runner::Handle;
use rumormill_cluster::runner::http::lines;

/// Further clients wait.
const CONNECTIONS_MAX: usize = 64;
/// How long a write to the client may block.
const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The listening socket.
#[derive(Debug)]
pub(crate) struct Socket {
    listener: UnixListener,
    _file: SocketFile,
}

/// The file of a Unix socket. Dropping it removes the file.
#[derive(Debug)]
pub(crate) struct SocketFile(PathBuf);

impl SocketFile {
    /// Creates a socket with these permissions. Replaces a stale socket left by a killed process.
    pub(crate) async fn bind(path: &Path, mode: u32) -> io::Result<(UnixListener, Self)> {
        if fs::symlink_metadata(path).is_ok_and(|file| !file.file_type().is_socket()) {
            return Err(io::Error::other("the path exists and is not a socket"));
        }
        let is_stale = UnixStream::connect(path).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
        if is_stale {
            fs::remove_file(path)?;
        }

        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(mode))?;
        Ok((listener, Self(path.to_owned())))
    }
}

impl Socket {
    /// Creates a socket that only this user can access.
    pub(crate) async fn bind(path: &Path) -> io::Result<Self> {
        let (listener, file) = SocketFile::bind(path, 0o600).await?;
        Ok(Self { listener, _file: file })
    }

    /// Serves clients indefinitely. `line_bytes` limits the length of a line.
    pub(crate) async fn serve(self, handle: Handle, line_bytes: usize) {
        let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { return };
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let handle = handle.clone();
                    tokio::spawn(async move {
                        if let Err(why) = serve_client(stream, handle, line_bytes).await {
                            tracing::debug!("a socket client has disconnected: {why}");
                        }
                        drop(permit);
                    });
                }
                Err(error) => {
                    tracing::debug!("cannot accept a socket connection: {error}");
                    sleep(ACCEPT_RETRY_INTERVAL).await;
                }
            }
        }
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // If this fails, the next process replaces the stale file.
        let _ = fs::remove_file(&self.0);
    }
}

async fn serve_client(stream: UnixStream, handle: Handle, line_bytes: usize) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let lines = stream::unfold(BufReader::new(read), |mut read| async move {
        let mut line = Vec::new();
        let max = line_bytes as u64 + 1;
        let count = (&mut read).take(max).read_until(b'\n', &mut line).await.ok()?;
        // An overlong line closes the connection, because the start of the next line is unknown.
        let is_overlong = !line.ends_with(b"\n") && line.len() > line_bytes;
        if count == 0 || is_overlong {
            return None;
        }
        Some((line.trim_ascii().to_vec().into(), read))
    });

    let mut replies = lines::execute(&handle, lines);
    while let Some(reply) = replies.next().await {
        timeout(WRITE_TIMEOUT, write.write_all(&reply)).await??;
    }
    Ok(())
}
