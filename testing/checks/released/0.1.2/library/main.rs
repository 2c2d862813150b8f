//! A program against the API that release 0.1.2 added. A later version must compile it unchanged and print the same.
//!
//! It prints only documented behaviour: no error texts, no stored spellings, no slot numbers, and no value of
//! `FEATURE_LEVEL_MAX`. The core's part runs at feature level 1 and again at the highest level.

mod cluster;
mod member;
mod storage;
mod typed;

type Done = Result<(), Box<dyn std::error::Error + Send + Sync>>;

fn run(title: &str, part: impl Future<Output = Done>) -> Done {
    println!("-- {title}");
    tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build()?.block_on(part)
}

/// Binary data as ASCII.
fn ascii(bytes: &[u8]) -> String {
    if bytes.len() > 100 {
        let hash = bytes.iter().fold(0_u32, |hash, byte| hash.wrapping_mul(31).wrapping_add((*byte).into()));
        return format!("{} bytes, hash {hash:08x}", bytes.len());
    }
    format!("'{}'", bytes.escape_ascii())
}

fn main() -> Done {
    println!("-- keys and bytes");
    typed::encodings();
    println!("-- storage");
    storage::containers();
    println!("-- options");
    member::options();
    println!("-- feature level 0");
    member::level_0();
    for (name, level) in [("level 1", 1), ("highest level", rumormill_core::FEATURE_LEVEL_MAX)] {
        let parts: [(&str, fn(u8)); 9] = [
            ("transactions", typed::transactions),
            ("deadlines", typed::deadlines),
            ("views", typed::views),
            ("concurrent writes", typed::concurrent),
            ("raw events", typed::raw_events),
            ("execute", member::execute),
            ("receipts", member::receipts),
            ("disk", member::disk),
            ("members", member::members),
        ];
        for (title, part) in parts {
            println!("-- {title}, {name}");
            part(level);
        }
    }
    let folder = std::env::temp_dir().join(format!("released-0.1.2-{}", std::process::id()));
    run("library: bytes", cluster::bytes())?;
    run("library: TTLs", cluster::ttls())?;
    run("library: counter windows", cluster::windows())?;
    run("library: builder and feature level 0", cluster::builder())?;
    run("library: disk", cluster::disk(&folder))?;
    run("library: HTTP", cluster::http())?;
    Ok(std::fs::remove_dir_all(&folder)?)
}
