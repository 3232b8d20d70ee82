//! Finds the memory and CPU time that this process may use. That is what the machine has, or less if control groups set
//! limits, as they do in containers. The kernel kills a process that exceeds a memory limit.
//!
//! Groups nest, and the lowest limit applies. A container may see only its own part of the tree
//! (`cgroup_namespaces(7)`). Version 1 still reports the memory limit of the hidden parents, in `memory.stat`.

use std::path::{Component, Path, PathBuf};

/// The files that state a memory limit, and the text before the number. The first two belong to version 2, where the
/// kernel slows a process down above `memory.high`.
const LIMITS: [(&str, &str); 4] = [
    ("memory.max", ""),
    ("memory.high", ""),
    ("memory.limit_in_bytes", ""),
    ("memory.stat", "hierarchical_memory_limit "),
];

/// Memory that this process may have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Allowance {
    /// The limit, in bytes.
    pub bytes: u64,
    /// The file from which the limit was read.
    pub source: PathBuf,
}

impl Allowance {
    /// Returns this process's memory limit, if the system reports one.
    pub fn of_this_process() -> Option<Self> {
        Self::in_system(Path::new("/"))
    }

    /// Returns the memory budget of each of `servers` servers. Half of the memory is left for the
    /// page cache, socket buffers and the allocator's reserves, which no budget counts.
    pub fn share(&self, servers: u64) -> u64 {
        self.bytes / 2 / servers
    }

    /// Whether this is the whole machine's memory, which other programs may need too.
    pub(crate) fn is_of_machine(&self) -> bool {
        self.source.ends_with("meminfo")
    }

    /// Returns the lowest memory limit in the system files below `root`.
    fn in_system(root: &Path) -> Option<Self> {
        let limits = groups(root, "memory").into_iter().flat_map(|group| {
            LIMITS.map(|(name, prefix)| {
                let source = group.join(name);
                let text = std::fs::read_to_string(&source).ok()?;
                // A group without a limit says `max`.
                let bytes =
                    text.lines().find_map(|line| line.strip_prefix(prefix)?.parse().ok())?;
                Some(Self { bytes, source })
            })
        });
        limits.flatten().chain(machine(root)).min_by_key(|limit| limit.bytes)
    }
}

/// Returns the number of the machine's cores, including those that this process may not use.
pub(crate) fn machine_cores() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/stat").ok()?;
    let cores = text.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "));
    Some(cores.count() as u64)
}

/// Returns how many cores this process may use: those that it may run on, or its CPU quota if that is lower.
pub fn cpu_limit_cores() -> Option<f64> {
    let allowed = crate::platform::allowed_cores().map(f64::from);
    cpu_quota_cores(Path::new("/")).into_iter().chain(allowed).reduce(f64::min)
}

/// Returns the lowest CPU quota of this process's groups, in cores.
fn cpu_quota_cores(root: &Path) -> Option<f64> {
    let quotas = groups(root, "cpu").into_iter().filter_map(|group| {
        let read = |name| std::fs::read_to_string(group.join(name)).ok();
        let v1 = || Some(format!("{} {}", read("cpu.cfs_quota_us")?, read("cpu.cfs_period_us")?));
        let text = read("cpu.max").or_else(v1)?;
        // Without a quota, version 2 says `max` and version 1 says -1.
        let mut numbers = text.split_whitespace().map(|word| word.parse::<f64>().ok());
        let (quota_us, period_us) = (numbers.next()??, numbers.next()??);
        (quota_us > 0.0 && period_us > 0.0).then(|| quota_us / period_us)
    });
    quotas.reduce(f64::min)
}

/// Returns the directories of this process's group and of its visible parents, for one controller.
fn groups(root: &Path, controller: &str) -> Vec<PathBuf> {
    let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    let (mounts, own) = (read("proc/self/mountinfo"), read("proc/self/cgroup"));
    let mounts = mounts.lines().filter_map(|line| Mount::parse(line, controller));
    let groups = mounts.filter_map(|mount| mount.groups(&own, controller)).flatten();
    groups.map(|group| root.join(group.strip_prefix("/").unwrap_or(&group))).collect()
}

/// Reads the machine's memory from `/proc/meminfo`.
fn machine(root: &Path) -> Option<Allowance> {
    let source = root.join("proc/meminfo");
    Some(Allowance { bytes: crate::platform::read_size(&source, "MemTotal:")?, source })
}

/// A mounted cgroup hierarchy, parsed from a line of `/proc/self/mountinfo` (`proc_pid_mountinfo(5)`).
struct Mount<'a> {
    /// The cgroup that is mounted at `point`.
    root: &'a Path,
    point: &'a Path,
    is_v2: bool,
}

impl<'a> Mount<'a> {
    /// Returns the tree that a line mounts, if it may have the controller.
    fn parse(line: &'a str, controller: &str) -> Option<Self> {
        let (place, kind) = line.split_once(" - ")?;
        let mut place = place.split(' ').skip(3);
        let (root, point) = (place.next()?, place.next()?);
        let mut kind = kind.split(' ');
        let is_v2 = match kind.next()? {
            "cgroup2" => true,
            "cgroup" if kind.nth(1)?.split(',').any(|option| option == controller) => false,
            _ => return None,
        };
        Some(Self { root: Path::new(root), point: Path::new(point), is_v2 })
    }

    /// Returns the directories of the process's cgroup and its ancestors. `own` is the text of `/proc/self/cgroup`
    /// (cgroups(7)).
    fn groups(&self, own: &str, controller: &str) -> Option<Vec<PathBuf>> {
        let path = own.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
            let is_here = if self.is_v2 {
                controllers.is_empty()
            } else {
                controllers.split(',').any(|name| name == controller)
            };
            is_here.then_some(Path::new(path))
        })?;
        // If the cgroup is not visible, only the enclosing groups count.
        let is_in_sight =
            |below: &&Path| below.components().all(|part| matches!(part, Component::Normal(_)));
        let below = path.strip_prefix(self.root).ok().filter(is_in_sight);
        let below = below.unwrap_or_else(|| Path::new(""));
        Some(below.ancestors().map(|group| self.point.join(group)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMORY: &str = "MemTotal:       16000000 kB\nMemFree:  1 kB\n";
    const V2: &str = "24 1 0:21 / /sys/fs/cgroup rw shared:4 - cgroup2 cgroup2 rw,nsdelegate\n";
    const V1: &str = "\
        32 23 0:29 / /sys/fs/cgroup rw - tmpfs tmpfs rw,mode=755\n\
        33 32 0:30 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
        36 32 0:33 /docker/a1 /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
        42 32 0:39 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";

    fn system_with(files: &[(&str, &str)]) -> tempfile::TempDir {
        let system = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = system.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        system
    }

    /// Returns the allowance in a system with these files, and the file that states it.
    fn allowed(files: &[(&str, &str)]) -> Option<(u64, String)> {
        let system = system_with(files);
        let found = Allowance::in_system(system.path())?;
        let source = found.source.strip_prefix(system.path()).unwrap();
        Some((found.bytes, source.display().to_string()))
    }

    #[test]
    fn the_narrowest_group_counts() {
        let system = |outer, inner| {
            allowed(&[
                ("proc/meminfo", MEMORY),
                ("proc/self/mountinfo", V2),
                ("proc/self/cgroup", "0::/system.slice/moim.service\n"),
                ("sys/fs/cgroup/system.slice/memory.max", outer),
                ("sys/fs/cgroup/system.slice/moim.service/memory.max", inner),
                ("sys/fs/cgroup/system.slice/moim.service/memory.high", "max\n"),
            ])
            .unwrap()
        };
        let outer = "sys/fs/cgroup/system.slice/memory.max".to_owned();
        let inner = "sys/fs/cgroup/system.slice/moim.service/memory.max".to_owned();
        assert_eq!(system("536870912\n", "max\n"), (536_870_912, outer.clone()));
        assert_eq!(system("536870912\n", "1073741824\n"), (536_870_912, outer));
        assert_eq!(system("max\n", "268435456\n"), (268_435_456, inner));
        assert_eq!(system("max\n", "max\n"), (16_384_000_000, "proc/meminfo".to_owned()));
    }

    #[test]
    fn a_container_sees_its_own_part_of_the_tree() {
        let limit = "sys/fs/cgroup/memory.max";
        // The cases are a private cgroup namespace, a process that was moved out of it, and the host's namespace.
        for own in ["0::/\n", "0::/../../other\n", "0::/docker/a1\n"] {
            let system = [
                ("proc/meminfo", MEMORY),
                ("proc/self/mountinfo", V2),
                ("proc/self/cgroup", own),
                (limit, "536870912\n"),
            ];
            assert_eq!(allowed(&system), Some((536_870_912, limit.to_owned())), "{own}");
        }
    }

    #[test]
    fn the_first_version_of_groups_counts_too() {
        let limit = "sys/fs/cgroup/memory/memory.limit_in_bytes";
        let system = |bytes| {
            allowed(&[
                ("proc/meminfo", MEMORY),
                ("proc/self/mountinfo", V1),
                ("proc/self/cgroup", "4:cpu:/docker/a1\n3:memory:/docker/a1\n0::/\n"),
                (limit, bytes),
            ])
            .unwrap()
        };
        assert_eq!(system("536870912\n"), (536_870_912, limit.to_owned()));
        // The kernel reports this value if there is no limit.
        assert_eq!(system("9223372036854771712\n").1, "proc/meminfo");
    }

    #[test]
    fn version_1_reports_the_limit_of_a_hidden_parent() {
        let stat = "sys/fs/cgroup/memory/memory.stat";
        let system = [
            ("proc/meminfo", MEMORY),
            ("proc/self/mountinfo", V1),
            ("proc/self/cgroup", "3:memory:/docker/a1\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            (stat, "rss 4096\nhierarchical_memory_limit 536870912\nhierarchical_memsw_limit 7\n"),
        ];
        assert_eq!(allowed(&system), Some((536_870_912, stat.to_owned())));
    }

    #[test]
    fn the_lowest_cpu_quota_counts_in_both_versions() {
        let v2 = |outer, inner| {
            let system = system_with(&[
                ("proc/self/mountinfo", V2),
                ("proc/self/cgroup", "0::/pod/moim\n"),
                ("sys/fs/cgroup/pod/cpu.max", outer),
                ("sys/fs/cgroup/pod/moim/cpu.max", inner),
            ]);
            cpu_quota_cores(system.path())
        };
        assert_eq!(v2("max 100000\n", "max 100000\n"), None);
        assert_eq!(v2("max 100000\n", "150000 100000\n"), Some(1.5));
        assert_eq!(v2("25000 50000\n", "150000 100000\n"), Some(0.5));
        let v1 = |quota| {
            let system = system_with(&[
                ("proc/self/mountinfo", V1),
                ("proc/self/cgroup", "5:cpuset:/other\n4:cpu,cpuacct:/a1\n"),
                ("sys/fs/cgroup/cpu/a1/cpu.cfs_quota_us", quota),
                ("sys/fs/cgroup/cpu/a1/cpu.cfs_period_us", "100000\n"),
            ]);
            cpu_quota_cores(system.path())
        };
        assert_eq!((v1("-1\n"), v1("50000\n")), (None, Some(0.5)));
    }

    #[test]
    fn the_limit_is_unknown_if_the_system_reports_none() {
        assert_eq!(allowed(&[]), None);
        assert!(Allowance::of_this_process().is_some_and(|found| found.bytes > 64 << 20));
    }
}
