//! The `rumormill` process with a custom data type, taken from the simulator's example. It adds the requests
//! `max_write` and `max_read`.
//!
//! ```text
//! cargo run -p rumormill --example max_register_node
//! {"src":"c0","dest":"n1","body":{"type":"init","msg_id":1,"node_id":"n1","node_ids":["n1"]}}
//! {"src":"c1","dest":"n1","body":{"type":"max_write","msg_id":2,"value":7}}
//! {"src":"c1","dest":"n1","body":{"type":"max_read","msg_id":3}}
//! ```

use std::process::ExitCode;

use clap::Parser as _;
use rumormill::options::Options;
use rumormill_core::data_type::With;
use rumormill_core::storage::Heap;

#[path = "shared/max_register.rs"]
#[expect(dead_code, reason = "the simulation belongs to the example of the simulator")]
mod simulated;

fn main() -> ExitCode {
    rumormill::run::<With<Heap, simulated::MaxRegister>>(&Options::parse())
}
