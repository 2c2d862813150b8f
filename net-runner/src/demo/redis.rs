//! Sends one command as `redis-cli` would, and formats the reply likewise.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

/// Supports only the replies that the demo gets: a status, an integer, or a string of one line.
pub(super) async fn call(address: SocketAddr, command: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(format!("{command}\r\n").as_bytes()).await?;
    let mut lines = BufReader::new(stream).lines();
    let mut next_line = async || lines.next_line().await?.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof));
    let first = next_line().await?;
    match first.split_at_checked(1) {
        Some(("+", status)) => Ok(status.into()),
        Some((":", integer)) => Ok(format!("(integer) {integer}")),
        Some(("$", "-1")) => Ok("(nil)".into()),
        Some(("$", _)) => Ok(format!("\"{}\"", next_line().await?)),
        _ => Err(io::Error::other(first)),
    }
}
