//! The requests of CLIENTS.md on a Unix socket: one per line, and a line for each reply, in the order of the requests.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use rumormill_cluster::runner::{Handle, PIPELINE_DEPTH};

/// The most connections. Further ones wait until one has ended.
const CONNECTIONS_MAX: usize = 64;
/// How long a client may take no replies.
const WRITE: Duration = Duration::from_secs(15);

/// The socket. Its file goes with it.
#[derive(Debug)]
pub(crate) struct Socket {
    listener: UnixListener,
    path: PathBuf,
}

impl Socket {
    /// Makes the socket, for this user only. A socket that a killed process has left is replaced.
    pub(crate) async fn bind(path: &Path) -> io::Result<Self> {
        if fs::symlink_metadata(path).is_ok_and(|file| !file.file_type().is_socket()) {
            return Err(io::Error::other("a file is there already, and it is no socket"));
        }
        if UnixStream::connect(path).await.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused) {
            fs::remove_file(path)?;
        }
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, Permissions::from_mode(0o600))?;
        Ok(Self { listener, path: path.to_owned() })
    }

    /// Answers clients for ever. A line may have `line_bytes`.
    pub(crate) async fn serve(self, handle: Handle, line_bytes: usize) {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
            match self.listener.accept().await {
                Ok((stream, _)) => {
                    let handle = handle.clone();
                    tokio::spawn(async move {
                        if let Err(why) = answer(stream, handle, line_bytes).await {
                            tracing::debug!("a client of the socket has ended: {why}");
                        }
                        drop(place);
                    });
                }
                Err(error) => {
                    tracing::debug!("a connection to the socket was not accepted: {error}");
                    sleep(Duration::from_millis(50)).await;
                }
            }
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        // Without the file nobody waits for a process that has ended. A next one replaces it otherwise.
        let _ = fs::remove_file(&self.path);
    }
}

async fn answer(stream: UnixStream, handle: Handle, line_bytes: usize) -> io::Result<()> {
    let (read, mut write) = stream.into_split();
    let lines = stream::unfold(BufReader::new(read), |mut read| async move {
        let mut line = Vec::new();
        let most = line_bytes as u64 + 1;
        match (&mut read).take(most).read_until(b'\n', &mut line).await {
            // A longer line ends the connection: nobody knows where the next one begins.
            Ok(count) if count > 0 && (line.ends_with(b"\n") || line.len() <= line_bytes) => Some((line, read)),
            _ => None,
        }
    });
    let mut replies = pin!(
        lines
            .map(|line| {
                let handle = handle.clone();
                async move { handle.line(line.trim_ascii()).await }
            })
            .buffered(PIPELINE_DEPTH)
    );
    while let Some(reply) = replies.next().await {
        if let Some(reply) = reply {
            timeout(WRITE, write.write_all(&reply)).await??;
        }
    }
    Ok(())
}
