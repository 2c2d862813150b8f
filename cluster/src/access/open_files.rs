//! The file descriptor limit, which HTTP and Redis clients share.

/// The limit of HTTP connections, if the file descriptor limit allows it.
const HTTP_CONNECTIONS_MAX: usize = 4_096;

/// The limit of HTTP connections: half of the file descriptor limit, leaving the rest for Redis clients, the disk and
/// peers. Further clients wait.
pub fn http_connections_max() -> usize {
    (max() / 2).clamp(64, HTTP_CONNECTIONS_MAX)
}

/// The file descriptor limit of this process.
pub fn max() -> usize {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    limit.current.and_then(|files| files.try_into().ok()).unwrap_or(usize::MAX)
}
