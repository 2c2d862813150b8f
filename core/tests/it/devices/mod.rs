//! Nodes with fixed storage, on a radio.

pub(crate) mod layouts;
mod parts;
mod radio;
mod restarts;
mod sizes;
mod storages;
mod waits;
