//! Ctrl-C handling. The first interrupt stops a command early and reports its results, the second aborts the run, and
//! the third exits the program.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use signal_hook::consts::SIGINT;

/// The polling interval of the signal flag.
const POLL_INTERVAL: Duration = Duration::from_millis(30);

/// Starts counting Ctrl-C presses.
pub(super) fn listen() -> Result<Arc<AtomicUsize>, String> {
    // Ctrl-C must still end a test binary.
    if cfg!(test) {
        return Ok(Arc::default());
    }

    let failed = |error: std::io::Error| format!("cannot install the Ctrl-C handler: {error}");
    let pressed = Arc::new(AtomicBool::new(false));
    let ends = Arc::new(AtomicBool::new(false));
    signal_hook::flag::register_conditional_shutdown(SIGINT, 130, Arc::clone(&ends)).map_err(failed)?;
    signal_hook::flag::register(SIGINT, Arc::clone(&pressed)).map_err(failed)?;

    let count = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&count);
    // The thread runs until the program exits.
    thread::spawn(move || {
        loop {
            thread::sleep(POLL_INTERVAL);
            if pressed.swap(false, Ordering::SeqCst) {
                let before = counted.fetch_add(1, Ordering::SeqCst);
                ends.store(before > 0, Ordering::SeqCst);
            }
        }
    });
    Ok(count)
}
