//! Compares `--state-bytes-max` with the memory limit of the container or the service.
//!
//! A node that the system ends for lack of memory cannot say why, and ends again after each start.

use std::path::Path;

use bytesize::{ByteSize, MIB};

use crate::limits::{CLIENT_MEMORY_BYTES, MEMORY_PER_STATE_BYTE};

/// Buffers and caches do not shrink with `--state-bytes-max`. With 8 MiB of locks, a node that caught up filled 64 MiB.
const ADVISED_MIN: u64 = 128 * MIB;

pub fn warn_if_low(state_bytes_max: usize) {
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let Some(limit) = lowest_limit(&groups, Path::new("/sys/fs/cgroup")) else {
        return;
    };
    if let Some(warning) = warning(limit, state_bytes_max as u64) {
        tracing::warn!("{warning}");
    }
}

/// Too little memory for clients is not worth a warning, because a restart frees that.
fn warning(limit: u64, state_bytes_max: u64) -> Option<String> {
    let for_locks = state_bytes_max.saturating_mul(MEMORY_PER_STATE_BYTE);
    let needed = for_locks.saturating_add(CLIENT_MEMORY_BYTES);
    if limit < ADVISED_MIN {
        let (limit, least, needed) = (ByteSize(limit), ByteSize(ADVISED_MIN), needed.div_ceil(MIB));
        return Some(format!(
            "this process may use only {limit} of memory. With less than {least}, the system may end this node under \
             load, even with few locks. Raise the memory limit to {needed} MiB"
        ));
    }
    // In a small container, the full share of the clients would leave nothing for the locks.
    let fitting = (limit - CLIENT_MEMORY_BYTES.min(limit / 2)) / MEMORY_PER_STATE_BYTE;
    (limit < for_locks).then(|| {
        // Rounded so that the advised values fit together.
        let (needed, fitting) = (needed.div_ceil(MIB), fitting / MIB);
        let (limit, state_bytes_max) = (ByteSize(limit), ByteSize(state_bytes_max));
        format!(
            "this process may use only {limit} of memory, which is less than {MEMORY_PER_STATE_BYTE} times \
             --state-bytes-max ({state_bytes_max}). With many locks, the system will end this node, also after each \
             restart. Raise the memory limit to {needed} MiB, or give all nodes --state-bytes-max {fitting}MiB"
        )
    })
}

/// The lowest memory limit of these control groups of Linux and of their parents. In a container, the path of a group
/// may not exist. Its limit is then at `root`.
fn lowest_limit(groups: &str, root: &Path) -> Option<u64> {
    let limit_of = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
        let (root, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            "memory" => (root.join("memory"), "memory.limit_in_bytes"),
            _ => return None,
        };
        // A group without a limit has the text `max`, or a very large number.
        let read = |group| {
            std::fs::read_to_string(root.join(group).join(file))
                .ok()?
                .trim()
                .parse()
                .ok()
        };
        Path::new(path).ancestors().filter_map(read).min()
    };
    groups.lines().filter_map(limit_of).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_leaves_memory_for_clients() {
        for (limit, fitting) in [(1536 * MIB, 256), (256 * MIB, 32)] {
            let advice = format!("to 4608 MiB, or give all nodes --state-bytes-max {fitting}MiB");
            assert!(warning(limit, 1024 * MIB).unwrap().ends_with(&advice));
            assert_eq!(warning(limit, fitting * MIB), None);
        }
    }

    /// Symptom: in a container of 64 MiB, a node with the advised setting was ended while it caught up.
    #[test]
    fn no_setting_is_advised_for_a_very_small_container() {
        for state_bytes_max in [8 * MIB, 1024 * MIB] {
            let text = warning(ADVISED_MIN - 1, state_bytes_max).unwrap();
            assert!(text.contains("even with few locks") && !text.contains("--state-bytes-max"));
        }
        assert_eq!(warning(ADVISED_MIN, 16 * MIB), None);
    }

    /// Symptom: in containers of 256 MiB, all nodes ended at 461,000 locks and after each start, without a warning.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "the files stand for those of the system")]
    fn the_limit_may_belong_to_a_parent_or_to_the_old_version_of_groups() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("slice/memory.max", "2000\n"),
            ("slice/free/memory.max", "max\n"),
            ("slice/tight/memory.max", "1000\n"),
            ("memory/memory.limit_in_bytes", "3000\n"),
        ] {
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        for (groups, limit) in [
            ("0::/slice/tight\n", Some(1000)),
            ("0::/slice/free\n", Some(2000)),
            ("5:cpu:/slice\n4:memory:/docker/1a2b\n0::/\n", Some(3000)),
            ("0::/other\n", None),
            ("", None),
        ] {
            assert_eq!(lowest_limit(groups, root.path()), limit, "{groups}");
        }
    }
}
