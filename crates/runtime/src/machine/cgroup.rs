//! Resource usage and limits of the process's cgroup, for cgroup v1 and v2.
//!
//! In a container, the mount root is the container's own cgroup, but `/proc/self/cgroup` may show the host path. If
//! that path does not exist, the root is used. Ancestors may also set limits, and the lowest applies.

use std::path::{Path, PathBuf};
use std::time::Duration;

/// Where cgroups are mounted.
const MOUNT: &str = "/sys/fs/cgroup";

/// Host-wide pressure stall information (PSI).
const PRESSURE: &str = "/proc/pressure";

/// Cgroup v1 reports "unlimited" as `i64::MAX` rounded down, so any value from this one up means no limit.
const NO_LIMIT: u64 = 1 << 62;

/// The cgroup of a process.
#[derive(Clone, Debug)]
pub(super) enum Cgroup {
    /// Cgroup v1, with a directory per controller.
    V1 {
        memory: PathBuf,
        cpu: PathBuf,
        /// The mount point of the CPU controller.
        cpu_root: PathBuf,
    },
    /// Cgroup v2, with a unified hierarchy.
    V2 {
        dir: PathBuf,
        /// The mount point, where the search for ancestors' limits ends.
        root: PathBuf,
    },
}

/// The memory usage of a cgroup, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Memory {
    pub(super) anon: u64,
    pub(super) file: u64,
    pub(super) kernel: u64,
}

impl Cgroup {
    /// The cgroup of this process.
    pub(super) fn current() -> Self {
        let contents = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self::find(Path::new(MOUNT), &contents)
    }

    /// Locates a cgroup from `lines` in the format of `/proc/self/cgroup`: `number:controllers:path`.
    fn find(mount: &Path, lines: &str) -> Self {
        let lines = || lines.lines().filter_map(|line| line.split_once(':'));
        let controller_path = |controller: &str| {
            let mut paths = lines().filter_map(|(_, rest)| rest.split_once(':'));
            let entry = paths.find(|(names, _)| names.split(',').any(|name| name == controller));
            entry.map(|(_, path)| path.trim_start_matches('/').to_owned())
        };
        let dir = |root: PathBuf, path: Option<String>| {
            let candidate = path.map(|path| root.join(path));
            candidate.filter(|path| path.is_dir()).unwrap_or(root)
        };
        if mount.join("cgroup.controllers").exists() {
            Self::V2 {
                dir: dir(mount.to_owned(), controller_path("")),
                root: mount.to_owned(),
            }
        } else {
            Self::V1 {
                memory: dir(mount.join("memory"), controller_path("memory")),
                cpu: dir(mount.join("cpu"), controller_path("cpu")),
                cpu_root: mount.join("cpu"),
            }
        }
    }

    /// The current memory usage.
    pub(super) fn memory(&self) -> Option<Memory> {
        let (path, anon, file, kernel) = match self {
            Self::V1 { memory, .. } => (memory, "total_rss", "total_cache", None),
            Self::V2 { dir, .. } => (dir, "anon", "file", Some("kernel")),
        };
        let stat = read(&path.join("memory.stat"))?;
        let kernel = match (self, kernel) {
            (Self::V1 { memory, .. }, _) => number(&memory.join("memory.kmem.usage_in_bytes")),
            (_, Some(kernel)) => field(&stat, kernel),
            _ => None,
        };
        Some(Memory {
            anon: field(&stat, anon)?,
            file: field(&stat, file)?,
            kernel: kernel.unwrap_or(0),
        })
    }

    /// The memory limit in bytes, if any.
    pub(super) fn memory_limit(&self) -> Option<u64> {
        match self {
            Self::V1 { memory, .. } => {
                let stat = read(&memory.join("memory.stat"))?;
                let limit = field(&stat, "hierarchical_memory_limit");
                limit.filter(|limit| *limit < NO_LIMIT)
            }
            Self::V2 { dir, root } => {
                let limits = hierarchy(dir, root).filter_map(|dir| number(&dir.join("memory.max")));
                limits.min()
            }
        }
    }

    /// The CPU quota in cores, if any.
    pub(super) fn cores(&self) -> Option<f64> {
        let to_cores = |quota: u64, period: u64| quota as f64 / period.max(1) as f64;
        match self {
            Self::V1 { cpu, cpu_root, .. } => {
                let quotas = hierarchy(cpu, cpu_root).filter_map(|dir| {
                    // -1 means unlimited, and is skipped because it fails to parse.
                    let quota = number(&dir.join("cpu.cfs_quota_us"))?;
                    Some(to_cores(quota, number(&dir.join("cpu.cfs_period_us"))?))
                });
                quotas.min_by(f64::total_cmp)
            }
            Self::V2 { dir, root } => {
                let quotas = hierarchy(dir, root).filter_map(|dir| {
                    let text = read(&dir.join("cpu.max"))?;
                    let (quota, period) = text.trim().split_once(' ')?;
                    Some(to_cores(quota.parse().ok()?, period.parse().ok()?))
                });
                quotas.min_by(f64::total_cmp)
            }
        }
    }

    /// The total time that the cgroup was throttled by its CPU quota.
    pub(super) fn throttled(&self) -> Option<Duration> {
        match self {
            Self::V1 { cpu, .. } => {
                let stat = read(&cpu.join("cpu.stat"))?;
                field(&stat, "throttled_time").map(Duration::from_nanos)
            }
            Self::V2 { dir, .. } => {
                let stat = read(&dir.join("cpu.stat"))?;
                field(&stat, "throttled_usec").map(Duration::from_micros)
            }
        }
    }

    /// The total time that at least one task stalled on CPU, memory and I/O. Cgroup v1 lacks these counters, so the
    /// host-wide values are used.
    pub(super) fn pressure(&self) -> Option<[Duration; 3]> {
        let stall_time = |resource: &str| {
            let text = read(&match self {
                Self::V1 { .. } => Path::new(PRESSURE).join(resource),
                Self::V2 { dir, .. } => dir.join(format!("{resource}.pressure")),
            })?;
            let some = text.lines().find(|line| line.starts_with("some "))?;
            let (_, total) = some.rsplit_once("total=")?;
            total.trim().parse().ok().map(Duration::from_micros)
        };
        Some([stall_time("cpu")?, stall_time("memory")?, stall_time("io")?])
    }

    /// The number of OOM kills.
    pub(super) fn oom_kills(&self) -> Option<u64> {
        let path = match self {
            Self::V1 { memory, .. } => memory.join("memory.oom_control"),
            Self::V2 { dir, .. } => dir.join("memory.events"),
        };
        field(&read(&path)?, "oom_kill")
    }
}

/// `dir` and its ancestors, up to and including `root`.
fn hierarchy<'a>(dir: &'a Path, root: &'a Path) -> impl Iterator<Item = &'a Path> {
    let ancestors = dir.ancestors();
    ancestors.take_while(move |ancestor| ancestor.starts_with(root))
}

fn read(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// Reads a file that holds one integer. Returns `None` for other content, such as `max`.
fn number(path: &Path) -> Option<u64> {
    read(path)?.trim().parse().ok()
}

/// Parses the value of the line `name value`.
fn field(text: &str, name: &str) -> Option<u64> {
    let mut lines = text.lines().filter_map(|line| line.split_once(' '));
    let (_, value) = lines.find(|(word, _)| *word == name)?;
    value.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates a temporary directory with these files.
    fn files(files: &[(&str, &str)]) -> tempfile::TempDir {
        let mount = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = mount.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        mount
    }

    #[test]
    fn version_2_includes_the_limits_of_ancestors() {
        let mount = files(&[
            ("cgroup.controllers", "cpu memory"),
            ("memory.max", "max\n"),
            ("task/memory.max", "1073741824\n"),
            ("task/cpu.max", "50000 100000\n"),
            ("task/own/memory.max", "max\n"),
            ("task/own/cpu.max", "max 100000\n"),
            ("task/own/memory.stat", "anon 11\nfile 22\nkernel 33\n"),
            ("task/own/memory.events", "oom 5\noom_kill 2\n"),
            (
                "task/own/cpu.stat",
                "usage_usec 9\nthrottled_usec 1500000\n",
            ),
            (
                "task/own/cpu.pressure",
                "some avg10=0.00 total=7\nfull total=1\n",
            ),
            ("task/own/memory.pressure", "some avg10=0.00 total=8\n"),
            ("task/own/io.pressure", "some avg10=0.00 total=9\n"),
        ]);
        let cgroup = Cgroup::find(mount.path(), "0::/task/own\n");
        assert_eq!(cgroup.memory_limit(), Some(1 << 30));
        assert_eq!(cgroup.cores(), Some(0.5));
        let memory = Memory {
            anon: 11,
            file: 22,
            kernel: 33,
        };
        assert_eq!(cgroup.memory(), Some(memory));
        assert_eq!(cgroup.oom_kills(), Some(2));
        assert_eq!(cgroup.throttled(), Some(Duration::from_millis(1_500)));
        assert_eq!(
            cgroup.pressure(),
            Some([7, 8, 9].map(Duration::from_micros))
        );
        // Inside a container, `/proc/self/cgroup` shows the host path.
        let inside = Cgroup::find(&mount.path().join("task/own"), "0::/ecs/1/2\n");
        assert!(
            matches!(inside, Cgroup::V1 { .. }),
            "no list of controllers"
        );
    }

    #[test]
    fn version_1_is_read_and_a_path_of_the_host_is_the_root() {
        let mount = files(&[
            (
                "memory/memory.stat",
                "cache 1\nhierarchical_memory_limit 536870912\ntotal_rss 11\ntotal_cache 22\n",
            ),
            ("memory/memory.kmem.usage_in_bytes", "33\n"),
            ("memory/memory.oom_control", "under_oom 0\noom_kill 1\n"),
            ("cpu/cpu.cfs_quota_us", "-1\n"),
            ("cpu/cpu.cfs_period_us", "100000\n"),
            ("cpu/cpu.stat", "nr_throttled 2\nthrottled_time 2000000\n"),
        ]);
        let cgroup = Cgroup::find(
            mount.path(),
            "4:memory:/docker/abc\n3:cpu,cpuacct:/docker/abc\n",
        );
        assert_eq!(cgroup.memory_limit(), Some(512 << 20));
        assert_eq!(cgroup.cores(), None);
        assert_eq!(cgroup.memory().map(|memory| memory.kernel), Some(33));
        assert_eq!(cgroup.oom_kills(), Some(1));
        assert_eq!(cgroup.throttled(), Some(Duration::from_millis(2)));
        assert_eq!(cgroup.pressure().is_some(), Path::new(PRESSURE).exists());
    }

    #[test]
    fn version_1_takes_the_lowest_cpu_quota_of_all_ancestors() {
        for (parent, child, cores) in [
            ("50000", "-1", 0.5),
            ("50000", "200000", 0.5),
            ("-1", "25000", 0.25),
        ] {
            let mount = files(&[
                ("cpu/cpu.cfs_quota_us", "-1\n"),
                ("cpu/cpu.cfs_period_us", "100000\n"),
                ("cpu/task/cpu.cfs_quota_us", parent),
                ("cpu/task/cpu.cfs_period_us", "100000\n"),
                ("cpu/task/own/cpu.cfs_quota_us", child),
                ("cpu/task/own/cpu.cfs_period_us", "100000\n"),
            ]);
            let cgroup = Cgroup::find(mount.path(), "3:cpu,cpuacct:/task/own\n");
            assert_eq!(cgroup.cores(), Some(cores), "{parent} {child}");
        }
    }

    #[test]
    fn malformed_files_cause_no_panic() {
        use gcache_types::property::{Property, texts};

        let property = Property {
            name: "cgroup",
            check: |input| {
                let text = &*String::from_utf8_lossy(input);
                let v1 = ["memory/memory.stat", "cpu/cpu.cfs_quota_us"];
                let v2 = ["cgroup.controllers", "cpu.max", "cpu.pressure"];
                for names in [&v1[..], &v2[..]] {
                    let contents: Vec<_> = names.iter().map(|name| (*name, text)).collect();
                    let mount = files(&contents);
                    let cgroup = Cgroup::find(mount.path(), text);
                    assert!(cgroup.cores().is_none_or(f64::is_finite));
                    let _ = (cgroup.memory(), cgroup.memory_limit(), cgroup.pressure());
                }
            },
            seeds: || texts(&["1 2", "1:cpu:/a", "total_rss 1\nsome total=5"]),
            tokens: ": , / max \n é",
        };
        seeded::check(&property, 150);
    }

    #[test]
    fn a_machine_without_cgroups_has_no_limits() {
        let mount = files(&[]);
        let cgroup = Cgroup::find(mount.path(), "");
        assert_eq!((cgroup.memory(), cgroup.memory_limit()), (None, None));
        assert_eq!((cgroup.cores(), cgroup.throttled()), (None, None));
    }
}
