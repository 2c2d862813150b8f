//! `rumormill-net`: a gossip node as a service on a network.

fn main() -> std::process::ExitCode {
    rumormill_net::main()
}
