//! Enforces the rules between the modules of a crate that visibility cannot express. Unit tests are exempt.
//!
//! `source` reads a crate, `rules` has the kinds of rules, and each other module has the tables of one crate.

mod cluster;
mod core;
mod lab;
mod quorum;
mod redis;
mod rules;
mod source;
