//! Compares the memory of this process with the limit at which the kernel would end it, or slow it
//! down so much that it drops out of the cluster.
//!
//! That limit is the smallest of the machine's memory and the limits of the process's control groups,
//! which containers and systemd set. Other systems than Linux lack these files, and get no finding.

use std::fs;
use std::path::Path;

use evermint_proto::v1::ClusterCheck;

use super::warning;

/// The share of the limit above which the check warns. An erasure, a key rotation or a snapshot
/// needs memory on top, and all replicas would run out of it together.
const WARNING_PERCENT: u64 = 70;

/// The resident size of this process and its limit, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Memory {
    used: u64,
    limit: u64,
}

impl Memory {
    /// Reads the kernel's files below `root`. Blocks.
    pub(super) fn measure(root: &Path) -> Option<Self> {
        let used = kib_field(&root.join("proc/self/status"), "VmRSS:")?;
        let machine = kib_field(&root.join("proc/meminfo"), "MemTotal:");
        let limit = cgroup_limit(root).into_iter().chain(machine).min()?;
        Some(Self { used, limit })
    }
}

pub(super) fn check(memory: Option<Memory>) -> ClusterCheck {
    let high = memory.filter(|memory| memory.used > memory.limit / 100 * WARNING_PERCENT);
    warning(
        "memory",
        high.map(|Memory { used, limit }| {
            format!(
                "the replica uses {} of its {} MiB of memory",
                used >> 20,
                limit >> 20
            )
        }),
        "raise the memory limit of all replicas; each holds the whole state",
    )
}

/// The value of a line such as `VmRSS:  1234 kB`, in bytes.
fn kib_field(path: &Path, name: &str) -> Option<u64> {
    let text = fs::read_to_string(path).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    let kib: u64 = value.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// The lowest limit of this process's control group and its ancestors.
///
/// A container may see its own group at the mount point, under another path than in
/// `/proc/self/cgroup`. The search ends at the mount point, so it finds that limit too.
fn cgroup_limit(root: &Path) -> Option<u64> {
    let memberships = fs::read_to_string(root.join("proc/self/cgroup")).ok()?;
    let mut limits = Vec::new();
    for line in memberships.lines() {
        // The format is `ID:CONTROLLERS:PATH`, and version 2 lists no controllers.
        let Some((controllers, group)) = line
            .split_once(':')
            .and_then(|(_, rest)| rest.split_once(':'))
        else {
            continue;
        };
        let (mount, files): (_, &[_]) = if controllers.is_empty() {
            ("sys/fs/cgroup", &["memory.max", "memory.high"])
        } else if controllers.split(',').any(|name| name == "memory") {
            ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
        } else {
            continue;
        };

        for ancestor in Path::new(group.trim_start_matches('/')).ancestors() {
            for file in files {
                // Without a limit, the file contains `max`.
                let text = fs::read_to_string(root.join(mount).join(ancestor).join(file));
                limits.extend(text.ok().and_then(|text| text.trim().parse::<u64>().ok()));
            }
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The finding for a process of 800 MiB on a machine of 16 GiB. The files follow the kernel's
    /// `admin-guide/cgroup-v2.rst` and `admin-guide/cgroup-v1/memory.rst`.
    fn finding(files: &[(&str, &str)]) -> String {
        let root = tempfile::tempdir().unwrap();
        let usual = [
            ("proc/self/status", "Name:\tevermint\nVmRSS:\t  819200 kB\n"),
            ("proc/meminfo", "MemTotal:       16777216 kB\n"),
        ];
        for (name, text) in usual.iter().chain(files) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        check(Memory::measure(root.path())).finding
    }

    const WARNING: &str = "the replica uses 800 of its 1024 MiB of memory";
    const GIB: &str = "1073741824\n";

    #[test]
    fn the_lowest_limit_of_machine_container_and_slice_counts() {
        let machine = [("proc/meminfo", "MemTotal:  1048576 kB\n")];
        assert_eq!(finding(&machine), WARNING);

        let container = [
            ("proc/self/cgroup", "0::/\n"),
            ("sys/fs/cgroup/memory.max", GIB),
        ];
        assert_eq!(finding(&container), WARNING);

        let throttled = [
            ("proc/self/cgroup", "0::/\n"),
            ("sys/fs/cgroup/memory.max", "max\n"),
            ("sys/fs/cgroup/memory.high", GIB),
        ];
        assert_eq!(finding(&throttled), WARNING);

        let slice = [
            ("proc/self/cgroup", "0::/system.slice/evermint.service\n"),
            (
                "sys/fs/cgroup/system.slice/evermint.service/memory.max",
                "max\n",
            ),
            ("sys/fs/cgroup/system.slice/memory.max", GIB),
        ];
        assert_eq!(finding(&slice), WARNING);

        let version_1 = [
            (
                "proc/self/cgroup",
                "5:cpu,cpuacct:/docker/1f\n4:memory:/docker/1f\n",
            ),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", GIB),
        ];
        assert_eq!(finding(&version_1), WARNING);
    }

    #[test]
    fn a_replica_with_room_has_no_finding() {
        assert_eq!(finding(&[]), "");

        let unlimited = [
            ("proc/self/cgroup", "0::/\n"),
            ("sys/fs/cgroup/memory.max", "max\n"),
        ];
        assert_eq!(finding(&unlimited), "");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_kernel_reports_the_memory_of_this_process() {
        let memory = Memory::measure(Path::new("/")).unwrap();
        assert!(
            1 << 20 < memory.used && memory.used < memory.limit,
            "{memory:?}"
        );
    }
}
