//! The methods of a member that need the keyspace, or that only its drivers call: the service and the library.

mod service;
mod status;

pub use service::ServiceApi;
