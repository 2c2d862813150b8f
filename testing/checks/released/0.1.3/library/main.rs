//! A program against the API that release 0.1.3 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts, cursors, memory charges or numbers of holes.

mod cluster;
mod member;
mod nodes;
mod typed;

fn main() {
    let parts: [(&str, fn()); 9] = [
        ("decimals", typed::decimals),
        ("field counters", typed::field_counters),
        ("sorted sets", typed::sorted_sets),
        ("bytes and scans", typed::bytes_and_scans),
        ("concurrent increments", typed::concurrent),
        ("feature levels", member::levels),
        ("options", member::options),
        ("holes", member::holes),
        ("workload and clock", member::workload_and_clock),
    ];
    for (title, part) in parts {
        println!("-- {title}");
        part();
    }
    run("library: types", cluster::types());
    run("library: TTLs and watches", cluster::ttls_and_watches());
    run("library: eviction", cluster::eviction());
}

fn run(title: &str, part: impl Future<Output = Result<(), rumormill_cluster::Error>>) {
    println!("-- {title}");
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap().block_on(part).unwrap();
}
