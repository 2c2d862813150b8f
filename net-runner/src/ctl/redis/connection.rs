//! A pipelining RESP2 client whose replies have a bounded size.

use std::fmt::{self, Display, Formatter};
use std::io;
use std::time::Duration;

use tokio::io::{
    AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::url::Address;
use crate::ctl::tls;

/// The memory for one reply. It fits the largest value of a node with its field.
const REPLY_BYTES_MAX: usize = 33 << 20;
/// What a string of a reply takes besides its bytes.
const STRING_OVERHEAD: usize = 48;
const LINE_BYTES_MAX: u64 = 4_096;
const BUFFER_BYTES: usize = 64 << 10;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit for sending a pipeline, and for receiving one reply.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The strings and numbers of a reply, without its nesting. A null has none.
pub(super) type Reply = Result<Vec<Vec<u8>>, Refusal>;

/// Why a command has no reply. The connection remains usable.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    Error(String),
    TooLarge,
}

impl Display for Refusal {
    fn fmt(&self, to: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Self::Error(text) => write!(to, "the source replied: {text}"),
            Self::TooLarge => to.write_str("a value exceeds 32 MiB"),
        }
    }
}

/// The integer of a reply or a header.
pub(super) fn integer(text: &[u8]) -> Option<i64> {
    str::from_utf8(text).ok()?.parse().ok()
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

pub(super) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    queued: Vec<u8>,
    database: u32,
}

impl Connection {
    pub(super) async fn open(address: &Address) -> io::Result<Self> {
        let tcp = async |address: &str| {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            io::Result::Ok(stream)
        };
        let open = async {
            io::Result::<Box<dyn Stream>>::Ok(match address {
                Address::Tcp(at) => Box::new(tcp(at).await?),
                Address::Tls(at, trust) => {
                    Box::new(tls::wrap(tcp(at).await?, at, *trust).await.map_err(io::Error::other)?)
                }
                Address::Unix(path) => Box::new(UnixStream::connect(path).await?),
            })
        };
        let stream = timeout(CONNECT_TIMEOUT, open).await??;
        Ok(Self { stream: BufReader::with_capacity(BUFFER_BYTES, stream), queued: Vec::new(), database: 0 })
    }

    /// Queues a command. The next [`Self::reply`] sends it.
    pub(super) fn queue(&mut self, words: &[&[u8]]) {
        self.queued.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            for part in [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"] {
                self.queued.extend_from_slice(part);
            }
        }
    }

    /// The reply to the oldest unanswered command.
    pub(super) async fn reply(&mut self) -> io::Result<Reply> {
        let Self { stream, queued, .. } = self;
        let exchange = async {
            if !queued.is_empty() {
                stream.write_all(&std::mem::take(queued)).await?;
                stream.flush().await?;
            }
            read_reply(stream, REPLY_BYTES_MAX).await
        };
        timeout(TIMEOUT, exchange).await.map_err(|_| io::Error::other("no reply within 60 s"))?
    }

    pub(super) async fn call(&mut self, words: &[&[u8]]) -> io::Result<Reply> {
        self.queue(words);
        self.reply().await
    }

    /// Selects a database unless it is selected already, because some servers refuse even `SELECT 0`.
    pub(super) async fn select(&mut self, database: u32) -> io::Result<Reply> {
        if database == self.database {
            return Ok(Ok(Vec::new()));
        }

        let reply = self.call(&[b"SELECT", database.to_string().as_bytes()]).await?;
        if reply.is_ok() {
            self.database = database;
        }
        Ok(reply)
    }
}

/// Reads one reply. If it needs more than `budget` bytes, the rest is discarded.
async fn read_reply(stream: &mut (impl AsyncBufRead + Unpin), mut budget: usize) -> io::Result<Reply> {
    let invalid = || io::Error::new(io::ErrorKind::InvalidData, "the server does not speak the Redis protocol");
    let closed = || io::Error::new(io::ErrorKind::UnexpectedEof, "the server closed the connection");
    let mut reply: Reply = Ok(Vec::new());
    let mut line = Vec::new();

    // An array only adds its elements to those that are missing, so nesting needs no recursion.
    let mut missing: usize = 1;
    while missing > 0 {
        missing -= 1;
        line.clear();
        if (&mut *stream).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await? == 0 {
            return Err(closed());
        }

        let (kind, text) = line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first).ok_or_else(invalid)?;
        let len = match (kind, integer(text).map(usize::try_from)) {
            (b'+' | b':', _) => text.len(),
            (b'$', Some(Ok(len))) => len,
            // A negative length is a null.
            (b'$' | b'*', Some(Err(_))) => continue,
            (b'*', Some(Ok(len))) => {
                missing = missing.saturating_add(len);
                continue;
            }
            (b'-', _) => {
                reply = Err(Refusal::Error(String::from_utf8_lossy(text).replace(char::is_control, " ")));
                continue;
            }
            _ => return Err(invalid()),
        };

        match budget.checked_sub(len.saturating_add(STRING_OVERHEAD)) {
            Some(rest) => budget = rest,
            None => reply = Err(Refusal::TooLarge),
        }

        match (&mut reply, kind) {
            (Ok(strings), b'$') => {
                let mut string = vec![0; len + 2];
                stream.read_exact(&mut string).await?;
                string.truncate(len);
                strings.push(string);
            }
            (Ok(strings), _) => strings.push(text.to_vec()),
            (Err(_), b'$') => {
                let len = (len as u64).saturating_add(2);
                if tokio::io::copy_buf(&mut (&mut *stream).take(len), &mut tokio::io::sink()).await? < len {
                    return Err(closed());
                }
            }
            (Err(_), _) => {}
        }
    }
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &[u8] = b"*2\r\n$1\r\n7\r\n*3\r\n$3\r\na\r\n\r\n$-1\r\n:-2\r\n";

    #[tokio::test]
    async fn a_reply_is_flattened_and_an_oversized_one_is_skipped() {
        let input = [PAGE, PAGE, b"-ERR \x1bno\r\n"].concat();
        let mut stream = &input[..];
        assert_eq!(read_reply(&mut stream, STRING_OVERHEAD + 1).await.unwrap(), Err(Refusal::TooLarge));
        assert_eq!(read_reply(&mut stream, 1_000).await.unwrap().unwrap(), [&b"7"[..], b"a\r\n", b"-2"]);
        assert_eq!(read_reply(&mut stream, 1_000).await.unwrap(), Err(Refusal::Error("ERR  no".into())));
    }

    #[tokio::test]
    async fn truncated_and_foreign_replies_are_errors() {
        let foreign: [&[u8]; 4] =
            [b"HTTP/1.1 400\r\n", b"$x\r\n", b"$9223372036854775807\r\n", b"*9223372036854775807\r\n"];
        for mut input in (0..PAGE.len()).map(|end| &PAGE[..end]).chain(foreign) {
            assert!(read_reply(&mut input, 1_000).await.is_err());
        }
    }
}
