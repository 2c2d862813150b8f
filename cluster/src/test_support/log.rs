//! Captures what the current thread logs.

use std::io::{self, Write};
use std::sync::{Arc, Mutex};

use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, NoSubscriber};

#[derive(Clone, Debug, Default)]
struct Buffer(Arc<Mutex<Vec<u8>>>);

impl Write for Buffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Captures until it is dropped, and prints the log of a failed test.
#[derive(Debug)]
pub struct Log {
    buffer: Buffer,
    _guard: DefaultGuard,
    /// With a single subscriber, `tracing` lets another test's thread disable a call site for all threads.
    _second: Dispatch,
}

impl Drop for Log {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", String::from_utf8_lossy(&self.buffer.0.lock().unwrap()));
        }
    }
}

impl Log {
    pub fn capture() -> Self {
        let buffer = Buffer::default();
        let writer = buffer.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
        let guard = tracing::subscriber::set_default(subscriber);
        Self { buffer, _guard: guard, _second: Dispatch::new(NoSubscriber::new()) }
    }

    pub fn count(&self, text: &str) -> usize {
        String::from_utf8_lossy(&self.buffer.0.lock().unwrap()).matches(text).count()
    }
}
