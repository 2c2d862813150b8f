//! A logger for stderr that never blocks the node.
//!
//! A dedicated thread drains a bounded buffer, so an unread pipe or a halted terminal blocks only that thread. Lines
//! that do not fit are dropped, and their count is logged in their place. The thread starts with the first line;
//! nothing is allocated after that.

use std::io::{self, Write};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;

use tracing_subscriber::fmt::MakeWriter;

/// Size of each of the two buffers: one is filled while the other is written.
const BUFFER_BYTES: usize = 64 << 10;

/// How long the process waits on exit for the log to be flushed.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default, Debug)]
struct Queue {
    waiting: Vec<u8>,
    /// Number of lines dropped after those in `waiting`.
    dropped: u64,
    is_writing: bool,
}

impl Queue {
    fn is_busy(&self) -> bool {
        self.is_writing || !self.waiting.is_empty() || self.dropped > 0
    }
}

#[derive(Default, Debug)]
struct Shared {
    queue: Mutex<Queue>,
    /// Signalled when a line is queued, and when the queue has been written.
    changed: Condvar,
    /// Whether the writer thread started. If not, all lines are dropped.
    thread: OnceLock<bool>,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        // No panic can leave the queue inconsistent, so poisoning is ignored.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The writer thread's loop.
    fn write_all(&self, mut to: impl Write) {
        let mut lines = Vec::with_capacity(BUFFER_BYTES);
        loop {
            let dropped = self.wait_for_lines(&mut lines);

            // If stderr is closed, there is nowhere else to report the error.
            let _ = to.write_all(&lines);
            lines.clear();
            if dropped > 0 {
                let _ = writeln!(to, "{dropped} log lines dropped: stderr was blocked");
            }
        }
    }

    /// Reports the previous write as finished, waits for more lines and swaps them into the empty buffer `lines`.
    /// Returns the number of lines that were dropped after them.
    fn wait_for_lines(&self, lines: &mut Vec<u8>) -> u64 {
        let mut queue = self.queue();
        queue.is_writing = false;
        self.changed.notify_all();

        while queue.waiting.is_empty() && queue.dropped == 0 {
            queue = self.changed.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }

        std::mem::swap(&mut queue.waiting, lines);
        queue.is_writing = true;
        std::mem::take(&mut queue.dropped)
    }
}

/// A handle to the log. Clones share one buffer and writer thread.
#[derive(Clone, Debug, Default)]
pub struct Log(Arc<Shared>);

impl Log {
    /// Queues a line, or drops it if the buffer is full.
    fn write(&self, line: &[u8]) {
        let has_thread = *self.0.thread.get_or_init(|| self.start(io::stderr()));
        let mut queue = self.0.queue();

        // After one dropped line, later ones are dropped too, so that their count appears in the right place.
        let fits = queue.waiting.len() + line.len() <= BUFFER_BYTES;
        if has_thread && queue.dropped == 0 && fits {
            queue.waiting.extend_from_slice(line);
        } else {
            queue.dropped += 1;
        }
        self.0.changed.notify_all();
    }

    /// Starts the writer thread. Returns false if it cannot be spawned.
    fn start(&self, to: impl Write + Send + 'static) -> bool {
        self.0.queue().waiting.reserve_exact(BUFFER_BYTES);
        let shared = Arc::clone(&self.0);
        thread::Builder::new().name("log".into()).spawn(move || shared.write_all(to)).is_ok()
    }

    /// Waits up to half a second for all queued lines to be written.
    pub fn finish(&self) {
        if self.0.thread.get() == Some(&true) {
            // The process exits even if the flush times out.
            let _ = self.0.changed.wait_timeout_while(self.0.queue(), FLUSH_TIMEOUT, |queue| queue.is_busy());
        }
    }
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = Line<'a>;

    fn make_writer(&'a self) -> Line<'a> {
        Line(self)
    }
}

/// The writer for one log line, which `tracing` writes in a single call.
#[derive(Debug)]
pub struct Line<'a>(&'a Log);

impl Write for Line<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.write(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Receiver, Sender, channel};

    /// A writer that blocks until it is released.
    struct BlockedWriter {
        release_rx: Receiver<()>,
        begun: Sender<()>,
        written: Arc<Mutex<String>>,
    }

    impl Write for BlockedWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let _ = self.begun.send(());
            let _ = self.release_rx.recv();
            self.written.lock().unwrap().push_str(std::str::from_utf8(bytes).unwrap());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn overflow_is_dropped_and_counted_in_place() {
        let log = Log::default();
        let (release_tx, release_rx) = channel();
        let (begun, is_begun) = channel();
        let written = Arc::new(Mutex::new(String::new()));
        let blocked = BlockedWriter { release_rx, begun, written: Arc::clone(&written) };
        assert!(*log.0.thread.get_or_init(|| log.start(blocked)));
        log.write(b"first\n");
        is_begun.recv().unwrap();
        // Three buffers' worth of 64-byte lines.
        let fitting = BUFFER_BYTES / 64;
        (0..3 * fitting).for_each(|line| log.write(format!("{line:063}\n").as_bytes()));
        // The writer is still blocked, so a call that waited for it would never return.
        log.finish();
        drop(release_tx);
        let wait_until_written = || drop(log.0.changed.wait_while(log.0.queue(), |queue| queue.is_busy()));
        wait_until_written();
        log.write(b"last\n");
        wait_until_written();
        let mut expected = vec!["first".to_owned()];
        expected.extend((0..fitting).map(|line| format!("{line:063}")));
        expected.push(format!("{} log lines dropped: stderr was blocked", 2 * fitting));
        expected.push("last".to_owned());
        assert_eq!(written.lock().unwrap().lines().collect::<Vec<_>>(), expected);
    }
}
