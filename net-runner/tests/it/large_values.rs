//! A value that exceeds the sizes of ordinary messages and requests. A campaign repeats this with 32 MiB.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};

use crate::support::{Folder, Node, binary, until};

fn stores(node: &Node, value: &[u8]) -> bool {
    let mut client = node.resp();
    if client.ask("STRLEN large") != format!(":{}", value.len()) {
        return false;
    }

    let expected = [format!("${}\r\n", value.len()).as_bytes(), value, b"\r\n"].concat();
    let mut reply = vec![0; expected.len()];
    client.send("GET large\r\n");
    client.0.read_exact(&mut reply).unwrap();
    reply == expected
}

#[test]
#[ignore = "slow; the gate runs it"]
fn a_large_value_is_replicated_recovered_exported_and_imported() {
    let folder = Folder::new("large-value");
    let value = (0..=255).cycle().take(7 << 20).collect::<Vec<u8>>();
    let options = ["--data-dir", &folder.at("data")];
    let one = Node::with_redis("n1", &options);
    let mut client = one.resp();
    let head = format!("*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n${}\r\n", value.len());
    client.send([head.as_bytes(), &value, b"\r\n"].concat());
    assert_eq!(client.reply(), "+OK");
    one.crash();

    let one = Node::with_redis("n1", &options);
    let two = Node::with_redis("n2", &[&one.join("n1")]);
    until("the other node has the value", || stores(&two, &value));

    let export = binary(&["ctl", "export"]).env("RUMORMILL_CTL", two.http.to_string()).output().unwrap();
    fs::write(folder.at("backup"), export.stdout).unwrap();
    let three = Node::with_redis("n3", &[]);
    let backup = File::open(folder.at("backup")).unwrap();
    let import =
        binary(&["ctl", "import"]).env("RUMORMILL_CTL", three.http.to_string()).stdin(backup).output().unwrap();
    assert!(import.status.success() && stores(&three, &value), "{import:?}");
}

#[test]
fn names_with_a_common_prefix_longer_than_a_url_are_paged() {
    let node = Node::with_redis("n1", &[]);
    let start = "n".repeat(60_000);
    let writes = (0..3).flat_map(|end| [format!("SET {start}{end} v"), format!("SADD s {start}{end}")]);
    assert_eq!(node.resp().pipeline(writes).concat(), "+OK:1".repeat(3));

    for (path, field) in [("/keys?prefix=n", "key"), ("/keys/s?entries", "value")] {
        let mut from = String::new();
        for end in 0..3 {
            let page = node.json(&format!("{path}&limit=1&from={from}"));
            assert!(page["entries"][0][field] == format!("{start}{end}"), "{path}: {end}");
            from = page["next"].as_str().unwrap_or_default().into();
        }
        assert_eq!(from, "");
    }
}

#[test]
fn a_watch_receives_a_large_value_in_order() {
    let node = Node::with_redis("n1", &[]);
    let mut watch = node.connect();
    watch.write_all(b"GET /keys?watch HTTP/1.0\r\nHost: localhost\r\n\r\n").unwrap();
    let mut lines = BufReader::new(watch).lines().map(Result::unwrap);
    lines.find(|line| line.contains("current")).unwrap();

    node.resp().expect(&[("SETRANGE a 1100000 x", ":1100001"), ("SET b 1", "+OK")]);

    let sizes: Vec<_> = lines.filter(|line| line.contains("\"key\"")).take(2).map(|line| line.len()).collect();
    assert!(sizes[0] > 1_100_000 && sizes[1] < 100, "{sizes:?}");
}
