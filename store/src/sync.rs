//! Makes files and directories durable, as far as their file system allows.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::io::Errno;

/// Makes a file's contents and length durable.
pub fn file(file: &File) -> io::Result<()> {
    or_fsync(file.sync_data(), file)
}

/// Makes a directory's entries durable, if the file system supports that.
pub fn folder(folder: &Path) -> io::Result<()> {
    let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    match File::open(folder).and_then(|folder| or_fsync(folder.sync_all(), &folder)) {
        // This process cannot have created anything in an unreadable or read-only directory.
        Err(error) if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem) => Ok(()),
        Err(error) if is_unsupported(&error) => Ok(()),
        result => result,
    }
}

/// On macOS, the standard library syncs with `F_FULLFSYNC`, because `fsync` leaves data in the drive's cache. Some file
/// systems, such as SMB, have only `fsync`. No other failure is retried: a second sync can succeed after data was lost.
fn or_fsync(result: io::Result<()>, file: &File) -> io::Result<()> {
    match result {
        Err(error) if is_unsupported(&error) => Ok(rustix::io::retry_on_intr(|| rustix::fs::fsync(file))?),
        result => result,
    }
}

fn is_unsupported(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::NOTSUP | Errno::NOTTY | Errno::INVAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unsupported_sync_falls_back_to_fsync() {
        let path = std::env::temp_dir().join(format!("rumormill-sync-{}", std::process::id()));
        let file = File::create(&path).unwrap();
        std::fs::remove_file(path).unwrap();
        let succeeds = |errno: Errno| or_fsync(Err(errno.into()), &file).is_ok();
        assert_eq!([Errno::NOTSUP, Errno::NOTTY, Errno::INVAL].map(succeeds), [true; 3]);
        assert_eq!([Errno::IO, Errno::NOSPC].map(succeeds), [false; 2]);

        let pipe = File::from(std::os::fd::OwnedFd::from(io::pipe().unwrap().1));
        assert!(super::file(&pipe).is_err(), "syncing should fail if the file supports no kind of sync");
    }
}
