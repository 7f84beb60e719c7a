//! Reads the memory limit that a container runtime or systemd has set for this process.

use std::fs;
use std::path::Path;

use config::node::MemoryLimit;

/// cgroup v1 shows "unlimited" as a number close to 2^63.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// The lowest limit of this process's cgroup and its ancestors, in cgroup v1 or v2. Unlimited if none can be
/// read.
pub fn memory_limit() -> MemoryLimit {
    let memberships = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = memberships.lines().filter_map(|line| lowest_limit(Path::new("/sys/fs/cgroup"), line));
    MemoryLimit { bytes: limits.min() }
}

/// `membership` has the form `ID:CONTROLLERS:PATH`.
fn lowest_limit(root: &Path, membership: &str) -> Option<u64> {
    let (controllers, path) = membership.split_once(':')?.1.split_once(':')?;
    let file = if controllers.is_empty() {
        "memory.max"
    } else if controllers.split(',').any(|name| name == "memory") {
        "memory.limit_in_bytes"
    } else {
        return None;
    };

    // A container may see the host's path, while its own group is mounted as the root. The root is the last
    // ancestor.
    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    groups
        .filter_map(|group| fs::read_to_string(root.join(controllers).join(group).join(file)).ok())
        .filter_map(|text| text.trim().parse::<u64>().ok())
        .filter(|bytes| *bytes < UNLIMITED_BYTES)
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().expect("a temporary folder");
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a folder")).expect("created");
            fs::write(path, format!("{text}\n")).expect("written");
        }
        lowest_limit(root.path(), membership)
    }

    #[test]
    fn the_lowest_limit_of_a_group_and_its_ancestors_applies() {
        assert_eq!(limit("0::/", &[("memory.max", "300")]), Some(300));
        assert_eq!(limit("0::/a/b", &[("a/b/memory.max", "500"), ("a/memory.max", "200")]), Some(200));
        assert_eq!(limit("4:memory:/docker/id", &[("memory/memory.limit_in_bytes", "100")]), Some(100));
    }

    #[test]
    fn a_missing_or_infinite_limit_is_none() {
        assert_eq!(limit("0::/a", &[]), None);
        assert_eq!(limit("0::/a", &[("a/memory.max", "max")]), None);
        assert_eq!(limit("4:memory:/", &[("memory/memory.limit_in_bytes", "9223372036854771712")]), None);
    }
}
