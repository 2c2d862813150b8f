//! Makes glibc return large buffers to the system when they are freed.
//!
//! By default, freeing one large buffer makes glibc keep later ones of up to 32 MiB in its heap, where they stay resident
//! and defeat the memory budget. Without `unsafe`, only the environment at the start of a process can change that.

use std::env;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// See mallopt(3).
const SETTINGS: [(&str, &str); 2] = [("MALLOC_MMAP_THRESHOLD_", "1048576"), ("MALLOC_TRIM_THRESHOLD_", "4194304")];
/// Prevents a loop, because glibc removes its own variables from the environment of a privileged program.
const MARKER: &str = "_RUMORMILL_ALLOCATOR";

/// Executes the program again with the settings, in the same process. Returns if that is not needed or not possible.
pub(crate) fn configure() {
    // A preloaded library is another allocator, or a tool such as Valgrind that would lose the process.
    let is_configured = [MARKER, SETTINGS[0].0, "LD_PRELOAD"].iter().any(|name| env::var_os(name).is_some());
    if is_configured {
        return;
    }

    let Ok(program) = env::current_exe() else { return };
    // If the dynamic loader was run by name, it is the executable, and its own arguments are lost.
    if program.file_name().is_some_and(|name| !name.as_encoded_bytes().starts_with(b"ld-")) {
        let mut args = env::args_os();
        let name = args.next().unwrap_or_default();
        // After a failure the node merely uses more memory.
        let _ = Command::new(program).arg0(name).args(args).envs(SETTINGS).env(MARKER, "1").exec();
    }
}
