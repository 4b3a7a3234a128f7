//! Compares the memory of this process with the limit at which the kernel would end it, or slow it
//! down so much that it drops out of the cluster.
//!
//! That limit is the smallest of the machine's memory and the limits of the process's control groups,
//! which containers and systemd set. Other systems than Linux lack these files, and get no finding.

use std::fs;
use std::path::Path;

use evermint_core::record::Key;
use evermint_core::state::State;
use evermint_proto::v1::ClusterCheck;

use super::warning;

/// The share of the limit above which the check warns. An erasure, a key rotation or a snapshot
/// needs memory on top, and all replicas would run out of it together.
const WARNING_PERCENT: u64 = 70;

/// What a replica needs besides its records.
const BASE_BYTES: u64 = 120 << 20;

/// What a credential and its entries in the indexes need in memory beyond its encoded size.
const CREDENTIAL_OVERHEAD_BYTES: u64 = 700;

/// What a sandbox needs, with its entries in the indexes.
const SANDBOX_BYTES: u64 = 1_000;

/// The number of credentials from whose size that of all is estimated.
const SAMPLED_CREDENTIALS: usize = 200;

/// The resident size of this process and its limit, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Memory {
    used: u64,
    limit: u64,
    /// The estimated size of the credentials and sandboxes; 0 if a second copy would fit in any case.
    records: u64,
}

impl Memory {
    /// Reads the kernel's files below `root`. Blocks.
    pub(super) fn measure(root: &Path, state: &State) -> Option<Self> {
        let used = kib_field(&root.join("proc/self/status"), "VmRSS:")?;
        let machine = kib_field(&root.join("proc/meminfo"), "MemTotal:");
        let limit = cgroup_limit(root).into_iter().chain(machine).min()?;
        let records = if used > limit / 2 {
            estimate_record_bytes(state)
        } else {
            0
        };
        Some(Self {
            used,
            limit,
            records,
        })
    }

    /// The peak while the replica receives a snapshot in which every credential has changed, as
    /// after a key rotation. By then it owns no shards, so their memory is free.
    fn snapshot_peak(self) -> u64 {
        self.used.min(BASE_BYTES + self.records) + self.records
    }

    fn finding(self) -> Option<String> {
        let usage = format!(
            "the replica uses {} of its {} MiB of memory",
            self.used >> 20,
            self.limit >> 20
        );
        if self.used > self.limit / 100 * WARNING_PERCENT {
            return Some(usage);
        }
        let peak = self.snapshot_peak();
        (peak > self.limit).then(|| {
            format!(
                "{usage}, and can need about {} MiB to catch up after an absence",
                peak >> 20
            )
        })
    }
}

fn estimate_record_bytes(state: &State) -> u64 {
    let count = state.credentials.len();
    let step = (count / SAMPLED_CREDENTIALS).max(1);
    let sampled = state.credentials.keys().step_by(step);
    let records = sampled.filter_map(|id| state.record(&Key::Credential(id.clone())));
    let sampled_bytes: u64 = records.map(|record| record.len() as u64).sum();
    let encoded = sampled_bytes * count as u64 / count.div_ceil(step).max(1) as u64;

    // The allocator rounds a size up by an eighth on average.
    encoded
        + encoded / 8
        + count as u64 * CREDENTIAL_OVERHEAD_BYTES
        + state.sandboxes.len() as u64 * SANDBOX_BYTES
}

pub(super) fn check(memory: Option<Memory>) -> ClusterCheck {
    warning(
        "memory",
        memory.and_then(Memory::finding),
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
        check(Memory::measure(root.path(), &State::default())).finding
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
    fn a_limit_without_room_for_a_snapshot_is_found_below_seventy_percent() {
        let finding = |used: u64, records: u64| {
            let memory = Memory {
                used: used << 20,
                limit: 1 << 30,
                records: records << 20,
            };
            memory.finding().unwrap_or_default()
        };

        assert_eq!(finding(700, 400), "");
        assert_eq!(
            finding(650, 500),
            "the replica uses 650 of its 1024 MiB of memory, and can need about 1120 MiB to catch up after an absence"
        );
        assert_eq!(finding(520, 500), "");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_kernel_reports_the_memory_of_this_process() {
        let memory = Memory::measure(Path::new("/"), &State::default()).unwrap();
        assert!(
            1 << 20 < memory.used && memory.used < memory.limit,
            "{memory:?}"
        );
    }
}
