//! What the HTTP API and the Redis front end share in order to admit clients: tokens, roles, TLS and the limit of open
//! files. This module knows the requests of neither.

mod files;
pub(crate) mod open_files;
pub(crate) mod tls;
mod tokens;

pub use tokens::{InForce, Role, TOKEN_RECORD_BYTES, TokenHash, Tokens, follow, hash, name};
