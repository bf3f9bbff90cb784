//! Reads the memory limit from the kernel's files.

use std::fs::read_to_string;
use std::path::Path;

/// The least of the machine's memory and the limits of this process's control groups and their ancestors.
pub(super) fn memory_bytes(root: &Path) -> Option<u64> {
    let read = |path: &str| read_to_string(root.join(path)).unwrap_or_default();
    let (groups, mounts) = (read("proc/self/cgroup"), read("proc/self/mountinfo"));
    let machine = number_after("MemTotal:", &read("proc/meminfo")).map(|kib| kib.saturating_mul(1024));
    mounts.lines().filter_map(|mount| limit_in(root, mount, &groups)).chain(machine).min()
}

/// The limit in the hierarchy that a line of `mountinfo` describes, if it is one with a memory controller.
fn limit_in(root: &Path, mount: &str, groups: &str) -> Option<u64> {
    let (place, kind) = mount.split_once(" - ")?;
    let controller = match kind.split(' ').next()? {
        "cgroup2" => "",
        "cgroup" => "memory",
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        controllers.split(',').any(|name| name == controller).then_some(path)
    })?;
    // A container may have only its own part of the hierarchy mounted.
    let mut fields = place.split(' ').skip(3);
    let below = Path::new(group).strip_prefix(fields.next()?.replace("\\134", "\\")).ok()?;
    let top = root.join(fields.next()?.trim_start_matches('/'));
    below.ancestors().filter_map(|group| limit_of(&top.join(group))).min()
}

fn limit_of(group: &Path) -> Option<u64> {
    // The last is of version 1, and includes ancestors that are not mounted.
    [("memory.max", ""), ("memory.high", ""), ("memory.stat", "hierarchical_memory_limit ")]
        .into_iter()
        .filter_map(|(file, key)| number_after(key, &read_to_string(group.join(file)).ok()?))
        .min()
}

fn number_after(key: &str, text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes a file, and returns the limit that results.
    fn with(root: &Path, path: &str, text: &str) -> Option<u64> {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
        memory_bytes(root)
    }

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        with(root, "proc/self/cgroup", "1:name=x:/y\n0::/a/b\n");
        assert_eq!(with(root, "proc/self/mountinfo", "bad\n4 3 0:4 / /cg rw - cgroup2 none rw\n"), None);
        assert_eq!(with(root, "proc/meminfo", "MemTotal:    8 kB\nMemFree: 1 kB\n"), Some(8192));
        assert_eq!(with(root, "cg/a/b/memory.max", "max\n"), Some(8192));
        assert_eq!(with(root, "cg/y/memory.max", "1\n"), Some(8192));
        assert_eq!(with(root, "cg/a/memory.max", "5000\n"), Some(5000));
        assert_eq!(with(root, "cg/a/b/memory.high", "4000\n"), Some(4000));
        assert_eq!(with(root, "cg/memory.max", "3000\n"), Some(3000));
    }

    #[test]
    fn a_container_finds_its_group_of_version_1() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        with(root, "proc/self/cgroup", "4:cpu,memory:/pod/a\n0::/\n");
        with(root, "proc/self/mountinfo", "4 3 0:4 /pod /cg rw shared:1 - cgroup cgroup rw,cpu,memory\n");
        assert_eq!(with(root, "cg/a/memory.stat", "rss 1\nhierarchical_memory_limit 4096\n"), Some(4096));
    }
}
