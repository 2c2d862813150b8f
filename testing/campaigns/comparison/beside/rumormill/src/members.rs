//! Prints `+n1` when member `n1` becomes reachable and `-n1` when it becomes unreachable. The environment variables are
//! those of `Node::from_env`.

use std::collections::BTreeSet;

use rumormill_cluster::{Error, Member, Node};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let node = Node::from_env().start().await?;
    let (mut members, mut before) = (node.watch_members(), BTreeSet::new());
    loop {
        let now = members.next().await?;
        let now: BTreeSet<_> =
            now.iter().filter(|one| one.is_reachable()).map(Member::name).map(str::to_owned).collect();
        before.difference(&now).for_each(|name| println!("-{name}"));
        now.difference(&before).for_each(|name| println!("+{name}"));
        before = now;
    }
}
