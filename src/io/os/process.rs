//! Resource usage and limits of this process.

use std::fs;

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use world::ProcessMemory;

use super::cgroup;
use super::platform::SOFT_DESCRIPTORS_MAX;

/// The soft limit on open files. `None` means unlimited.
pub fn descriptors_max() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// Raises the soft limit on open files as far as the hard limit and the kernel allow.
///
/// # Errors
/// If the kernel or a sandbox does not permit it. The limit is then unchanged.
pub fn raise_descriptor_limit() -> std::io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let highest = Ord::min(limit.maximum.unwrap_or(u64::MAX), SOFT_DESCRIPTORS_MAX);
    if limit.current.is_some_and(|current| current < highest) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(highest), ..limit })?;
    }
    Ok(())
}

/// Resource usage as `/proc` reports it. A field is `None` if it could not be read.
#[derive(Clone, Copy, Debug)]
pub struct ProcessUsage {
    /// User and system time.
    pub cpu_s: Option<f64>,
    pub resident_bytes: Option<u64>,
    pub virtual_bytes: Option<u64>,
    pub started_unix_s: Option<f64>,
    pub descriptors: Option<u64>,
    /// See [`descriptors_max`].
    pub descriptors_max: Option<u64>,
}

pub fn usage() -> ProcessUsage {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Fields are numbered as in proc(5). The second is a name in parentheses, which may contain spaces.
    let fields: Vec<&str> = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3).and_then(|text| text.parse::<u64>().ok());
    let ticks = clock_ticks_per_second().max(1) as f64;
    let boot = fs::read_to_string("/proc/stat").unwrap_or_default();
    let boot = boot.lines().find_map(|line| line.strip_prefix("btime ")?.trim().parse::<u64>().ok());
    ProcessUsage {
        cpu_s: field(14).zip(field(15)).map(|(user, system)| (user + system) as f64 / ticks),
        resident_bytes: field(24).map(|pages| pages * page_size() as u64),
        virtual_bytes: field(23),
        started_unix_s: field(22).zip(boot).map(|(after, boot)| boot as f64 + after as f64 / ticks),
        descriptors: fs::read_dir("/proc/self/fd").ok().map(|all| all.count() as u64),
        descriptors_max: descriptors_max(),
    }
}

/// `None` without `/proc`. The limit is read anew, because a container can be resized while it runs.
pub(super) fn memory() -> Option<ProcessMemory> {
    let machine_bytes = size_in("/proc/meminfo", "MemTotal:")?;
    Some(ProcessMemory {
        resident_bytes: size_in("/proc/self/status", "VmRSS:")?,
        limit_bytes: cgroup::memory_limit().bytes.unwrap_or(u64::MAX).min(machine_bytes),
    })
}

/// The bytes in a line such as `MemTotal:  16384 kB`.
fn size_in(path: &str, field: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let kibibytes = text.lines().find_map(|line| line.strip_prefix(field)?.strip_suffix(" kB"))?;
    kibibytes.trim().parse::<u64>().ok()?.checked_mul(1 << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn a_process_has_a_memory_limit_even_outside_a_container() {
        let memory = memory().expect("Linux reports it");
        assert!((1 << 20..memory.limit_bytes).contains(&memory.resident_bytes), "{memory:?}");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn resource_usage_is_read_from_proc() {
        let usage = usage();
        // A process that has just started may not have used a whole tick.
        assert!(usage.cpu_s.is_some(), "{usage:?}");
        assert!(usage.started_unix_s > Some(0.0), "{usage:?}");
        for value in [usage.resident_bytes, usage.virtual_bytes, usage.descriptors, usage.descriptors_max] {
            assert!(value > Some(0), "{usage:?}");
        }
    }
}
