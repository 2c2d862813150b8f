//! Everything that `rumormill-redis` needs of a node. It can change in any release.
//!
//! That crate imports nothing else from this one, so this list is the whole interface between them.

// A running node, its status and its counters.
pub use crate::clock::deadline_after;
pub use crate::counts::{Count, OTHER_COMMAND};
pub use crate::handle::{Access, Handle};
pub use crate::status::{NotReady, Status};

// Commands run as jobs inside the replica task.
pub use crate::keyspace::scan::{ScanIndex, position_of};
pub use crate::keyspace::versions::Version;
pub use crate::keyspace::{Budget, type_name};
pub use crate::replica::{Capacity, Job, JobContext, NAME_BYTES_MAX, Queue};

// The memory budget, and the buffers that clients take from it.
pub use crate::memory::eviction::Policy;
pub use crate::memory::pool::{Direction, Pool, Reservation, Turn, WAIT_TIMEOUT};
pub use crate::memory::{SERVICE_ENTRY_BYTES, VALUE_BYTES_MAX, name_bytes_max};

// The primary: which member it is, the streams that lead to it, and its right to write.
pub use crate::status::{ElectionStatus, VACANCY_TIMEOUT};
pub use crate::transport::Stream;
pub use crate::transport::stream::{REQUEST_STREAM, STALLED_STREAMS_MAX};
pub use rumormill_quorum::ballot::{Ballot, Endpoint};
pub use rumormill_quorum::{Primary, Refusal};

// Published messages travel between the members.
pub use crate::protocol::messages::{Messenger, Publication, Topic};
pub use crate::replica::own_position;

/// The tokens, certificates and file descriptors that Redis clients share with those of the HTTP API.
#[cfg(feature = "http")]
pub mod access {
    pub use crate::access::{InForce, Role, TOKEN_RECORD_BYTES, TokenHash, Tokens, hash, name};

    pub mod open_files {
        pub use crate::access::open_files::{http_connections_max, max};
    }

    pub mod tls {
        pub use crate::access::tls::{InForce, TLS_HANDSHAKE};
    }
}
