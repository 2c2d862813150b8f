//! A test bench for gossip nodes that speak the Maelstrom protocol on stdin and stdout. It measures whether nodes
//! converge, how quickly and at what cost, with and without faults.
//!
//! ```text
//!   settings --> bench: clients, nemesis, network  <--lines-->  nodes: processes (real time)
//!                  |  a state machine without I/O                      or in process (virtual time)
//!                  v
//!         history + trace --> judge: general checkers and those of the data type --> judgement
//!                                                                                      |
//!                                                                                      v
//!                                                               report: screen, JSON, plots, HTML
//! ```
//!
//! The only public item is [`cli::main`]. `cargo doc --document-private-items` shows the modules below.
//!
//! Three tools share the command line: the bench, which has most of the modules; the exhaustive search in `explore`,
//! which is independent of the bench; and `studies`, which aggregate many simulated runs.
//!
//! A run is one `bench::Bench`. Its inputs are the time and the nodes' output; its outputs are lines to deliver,
//! nodes to kill, and the next timeout. `process` drives it with real processes, and `sim` with nodes in virtual
//! time.
//!
//! | module | responsibility |
//! |---|---|
//! | `settings` | the parameters of a run |
//! | `workload` | each data type's calls, requests, replies, checkers and model |
//! | `bench` | the phases of a run, client scheduling, and matching replies to requests |
//! | `net` | configures the network emulator of `rumormill-sim` |
//! | `fault` | decides when each fault occurs |
//! | `history`, `trace` | the observations of a run |
//! | `recording` | saves a run as a list of events |
//! | `shrink` | minimizes a failing run |
//! | `load` | how much of the requested load has succeeded |
//! | `check` | general checkers, and building blocks for data type checkers |
//! | `judge` | selects and orders the checkers |
//! | `diagnostic` | a finding of a checker, as data: symptom, evidence and cause |
//! | `judgement` | the result |
//! | `report` | terminal, file and HTML output |
//! | `samples` | the sample conversations of an exercise page |
//! | `saved` | decodes the files that a person has saved |
//! | `explore` | exhaustive search over a few nodes |
//! | `studies::experiments` | answers five questions about the built-in node |
//! | `studies::sweep` | compares node settings |
//! | `studies::coverage` | compares the spread of a value in a large cluster with theory |

mod bench;
mod check;
pub mod cli;
mod diagnostic;
mod explore;
mod fault;
mod history;
mod judge;
mod judgement;
mod load;
mod net;
mod process;
mod recording;
mod report;
mod samples;
mod saved;
mod settings;
mod shrink;
mod sim;
mod studies;
#[cfg(test)]
mod tests;
mod trace;
mod workload;
