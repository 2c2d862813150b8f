//! Reads the memory limit of this process's control group, version 1 or 2.

use std::fs::read_to_string;
use std::path::Path;

/// A file that has a limit.
struct Source {
    file: &'static str,
    /// What precedes the limit in its line.
    prefix: &'static str,
}

/// A container cannot read the files of its ancestors, whose limits only appear in `memory.stat`.
const VERSION_1: [Source; 2] = [
    Source { file: "memory.limit_in_bytes", prefix: "" },
    Source { file: "memory.stat", prefix: "hierarchical_memory_limit " },
];
/// Above `memory.high`, the kernel throttles the process.
const VERSION_2: [Source; 2] = [Source { file: "memory.max", prefix: "" }, Source { file: "memory.high", prefix: "" }];

/// The lowest limit of the group and its ancestors. `None` if there is none, or on a system without cgroups.
pub(crate) fn memory_limit() -> Option<u64> {
    let groups = read_to_string("/proc/self/cgroup").ok()?;
    limit_of(&groups, |path| read_to_string(Path::new("/sys/fs/cgroup").join(path)).ok())
}

/// `groups` has the format of `/proc/self/cgroup`, and `read` takes a path relative to `/sys/fs/cgroup`.
fn limit_of(groups: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    groups.lines().filter_map(|line| limit_of_hierarchy(line, &read)).min()
}

/// `line` has the form `ID:CONTROLLERS:GROUP`.
fn limit_of_hierarchy(line: &str, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let (_id, rest) = line.split_once(':')?;
    let (controllers, group) = rest.split_once(':')?;
    let (mount, sources) = match controllers {
        "" => ("", VERSION_2),
        _ if controllers.split(',').any(|name| name == "memory") => ("memory", VERSION_1),
        _ => return None,
    };

    // A container may see its own group as the root, which is the last ancestor.
    let mut limits = Vec::new();
    for group in Path::new(group.trim_start_matches('/')).ancestors() {
        for Source { file, prefix } in &sources {
            let Some(text) = read(&Path::new(mount).join(group).join(file)) else { continue };
            limits.extend(text.lines().find_map(|line| line.strip_prefix(prefix)?.parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        limit_of(groups, |path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| (*text).into()))
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_applies() {
        let files = [("a/b/c/memory.max", "max\n"), ("a/b/memory.max", "700\n"), ("a/memory.max", "500\n")];
        assert_eq!(limit("0::/a/b/c\n", &files), Some(500));
        assert_eq!(limit("0::/\n", &[("memory.max", "300\n")]), Some(300));
        assert_eq!(limit("0::/\n", &[("memory.max", "max\n")]), None);
        assert_eq!(limit("0::/\n", &[("memory.max", "300\n"), ("memory.high", "200\n")]), Some(200));
    }

    #[test]
    fn version_1_is_read_from_the_memory_controller() {
        let groups = "5:cpu:/other\n4:memory:/docker/1\n0::/\nnonsense";
        assert_eq!(limit(groups, &[("memory/docker/1/memory.limit_in_bytes", "200\n")]), Some(200));
        assert_eq!(limit(groups, &[("memory/memory.limit_in_bytes", "100\n")]), Some(100));
        assert_eq!(limit(groups, &[("memory/other/memory.limit_in_bytes", "100\n")]), None);
        let stat = ("memory/memory.stat", "cache 7\nhierarchical_memory_limit 50\nhierarchical_memsw_limit 9\n");
        assert_eq!(limit(groups, &[("memory/memory.limit_in_bytes", "100\n"), stat]), Some(50));
    }
}
