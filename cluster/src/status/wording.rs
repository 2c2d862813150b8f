//! Adapts messages to the library. They are written for the service, and some come from peers that run it.

use std::fmt::Display;

use super::Status;

/// The service's flags that such messages name, and what a user of the library reads instead.
const REPLACEMENTS: [(&str, &str); 7] = [
    (" (--hand-over-seconds)", ""),
    ("--cluster-name", "Builder::cluster_name"),
    ("--expect-members", "Builder::expect_members"),
    ("--forget-after", "Builder::forget_after"),
    ("--max-memory", "Builder::max_memory"),
    ("--max-nodes", "Builder::max_nodes"),
    (" --name", " Builder::name"),
];

impl Status {
    /// A message with the names of options that this node's user knows.
    pub(crate) fn reword(&self, message: impl Display) -> String {
        let mut message = message.to_string();
        if self.is_embedded {
            for (flag, option) in REPLACEMENTS {
                message = message.replace(flag, option);
            }
        }
        message
    }
}
