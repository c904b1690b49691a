//! The memory limits of this process, and how much of each is left.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use nix::sys::resource::{Resource, getrlimit};

/// Cgroup v1 reports "no limit" as a number near 2⁶³.
const UNLIMITED: u64 = 1 << 62;

/// What imposes a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The proxy's option `-m`. It applies to resident memory.
    Option,
    /// The cgroup or one of its ancestors.
    Cgroup,
    /// `RLIMIT_AS`
    AddressSpace,
    /// `RLIMIT_DATA`
    Data,
}

/// One limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// What imposes it.
    pub source: Source,
    /// Its size.
    pub bytes: u64,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = match self.source {
            Source::Option => "option -m",
            Source::Cgroup => "cgroup, MemoryMax=",
            Source::AddressSpace => "ulimit -v, LimitAS=",
            Source::Data => "ulimit -d, LimitDATA=",
        };
        write!(f, "{} MiB ({source})", self.bytes >> 20)
    }
}

/// The limits as they were when they were read.
#[derive(Debug)]
pub struct Limits {
    limits: Vec<Limit>,
    /// `/proc/self/statm`, which stays readable after `chroot`.
    usage: Option<File>,
}

impl Limits {
    /// Reads them; call this before `chroot`. `option`: the limit of the command line, in bytes.
    #[must_use]
    pub fn read(option: Option<u64>) -> Self {
        let limits = [
            (Source::Option, option),
            (Source::Cgroup, cgroup_limit(|path| std::fs::read_to_string(path).ok())),
            (Source::AddressSpace, rlimit(Resource::RLIMIT_AS)),
            (Source::Data, rlimit(Resource::RLIMIT_DATA)),
        ];
        let set = |(source, bytes): (_, Option<u64>)| Some(Limit { source, bytes: bytes? });
        let limits: Vec<Limit> = limits.into_iter().filter_map(set).collect();
        let usage = limits.first().and_then(|_| File::open("/proc/self/statm").ok());
        Self { limits, usage }
    }

    /// The limit with the fewest bytes left now, and that number. Without `/proc`, each limit counts as unused.
    #[must_use]
    pub fn tightest(&self) -> Option<(Limit, u64)> {
        let statm = self.statm().unwrap_or_default();
        tightest(&self.limits, &statm, page_size())
    }

    fn statm(&self) -> io::Result<String> {
        let mut bytes = [0; 256];
        let length = self.usage.as_ref().ok_or(io::ErrorKind::NotFound)?.read_at(&mut bytes, 0)?;
        Ok(String::from_utf8_lossy(&bytes[..length]).into_owned())
    }
}

/// The soft limit of a resource, if it has one.
pub(crate) fn rlimit(resource: Resource) -> Option<u64> {
    getrlimit(resource).ok().map(|(soft, _)| soft).filter(|soft| *soft < UNLIMITED)
}

fn page_size() -> u64 {
    let size = nix::unistd::sysconf(nix::unistd::SysconfVar::PAGE_SIZE);
    size.ok().flatten().and_then(|size| u64::try_from(size).ok()).unwrap_or(4096)
}

/// `statm` has these fields, in pages: size, resident, shared, text, 0, data, 0 (proc_pid_statm(5)).
fn tightest(limits: &[Limit], statm: &str, page: u64) -> Option<(Limit, u64)> {
    let field =
        |index| statm.split(' ').nth(index).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
    let pages = |source| match source {
        // The kernel can reclaim pages that are mapped from files.
        Source::Option | Source::Cgroup => field(1).saturating_sub(field(2)),
        Source::AddressSpace => field(0),
        Source::Data => field(5),
    };
    let left = |limit: &Limit| (*limit, limit.bytes.saturating_sub(pages(limit.source) * page));
    limits.iter().map(left).min_by_key(|(_, left)| *left)
}

/// The lowest memory limit of this process's cgroup and its ancestors, in either version of the hierarchy.
fn cgroup_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let groups = read(Path::new("/proc/self/cgroup"))?;
    let mounts = read(Path::new("/proc/self/mountinfo"))?;
    let has_memory = |list: &str| list.split(',').any(|it| it == "memory");
    let of_mount = |line: &str| {
        // ID PARENT DEVICE ROOT MOUNT-POINT … - TYPE SOURCE OPTIONS
        let (mount, file_system) = line.split_once(" - ")?;
        let (root, point) = (mount.split(' ').nth(3)?, Path::new(mount.split(' ').nth(4)?));
        let is_v2 = match file_system.split(' ').collect::<Vec<_>>()[..] {
            ["cgroup2", ..] => true,
            ["cgroup", _, options] if has_memory(options) => false,
            _ => return None,
        };
        // ID:CONTROLLERS:PATH
        let mut own = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let (_, path) =
            own.find(|(list, _)| if is_v2 { list.is_empty() } else { has_memory(list) })?;
        // Mountinfo escapes the backslashes in systemd's unit names.
        let own = point.join(Path::new(path).strip_prefix(root.replace("\\134", "\\")).ok()?);
        if is_v2 {
            let visible = own.ancestors().take_while(|it| it.starts_with(point));
            visible.filter_map(|it| read(&it.join("memory.max"))?.trim().parse().ok()).min()
        } else {
            let stat = read(&own.join("memory.stat"))?;
            stat.lines().find_map(|it| it.strip_prefix("hierarchical_memory_limit ")?.parse().ok())
        }
    };
    mounts.lines().filter_map(of_mount).min().filter(|bytes| *bytes < UNLIMITED)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "35 24 0:30 / /sys/fs/cgroup rw shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        cgroup_limit(|path| match path.to_str()? {
            "/proc/self/cgroup" => Some(groups.to_owned()),
            "/proc/self/mountinfo" => Some(mounts.to_owned()),
            _ => {
                let name = path.strip_prefix("/sys/fs/cgroup").ok()?;
                files.iter().find(|it| Path::new(it.0) == name).map(|it| it.1.to_owned())
            }
        })
    }

    #[test]
    fn cgroup_v2_takes_the_lowest_limit_of_all_ancestors() {
        let with = |own, parent| {
            let files = [("a.slice/b.service/memory.max", own), ("a.slice/memory.max", parent)];
            limit("0::/a.slice/b.service\n", V2, &files)
        };
        assert_eq!(with("max\n", "max\n"), None);
        assert_eq!(with("max\n", "2000\n"), Some(2000));
        assert_eq!(with("3000\n", "2000\n"), Some(2000));
        assert_eq!(with("1000\n", "2000\n"), Some(1000));
    }

    #[test]
    fn a_container_has_its_limit_at_the_mount_point() {
        assert_eq!(limit("0::/\n", V2, &[("memory.max", "4096\n")]), Some(4096));
        let mounts = V2.replace(" / ", " /a\\134x2db ");
        assert_eq!(limit("0::/a\\x2db\n", &mounts, &[("memory.max", "4096\n")]), Some(4096));
    }

    #[test]
    fn cgroup_v1_reports_the_limit_of_the_hierarchy() {
        let mounts = "37 36 0:33 / /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu\n\
                      40 36 0:36 /docker /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n\
                      46 36 0:42 / /sys/fs/cgroup/unified rw - cgroup2 cgroup2 rw\n";
        let with = |bytes: u64| {
            let stat = format!("rss 5\nhierarchical_memory_limit {bytes}\ntotal_rss 5\n");
            limit("5:cpu:/\n4:memory:/docker/a\n0::/\n", mounts, &[("memory/a/memory.stat", &stat)])
        };
        assert_eq!(with(1 << 28), Some(1 << 28));
        assert_eq!(with(9_223_372_036_854_771_712), None);
    }

    #[test]
    fn each_limit_is_compared_with_its_own_measure() {
        let statm = "900 300 200 10 0 500 0\n";
        let of = |source, bytes| Limit { source, bytes };
        let left = |source| tightest(&[of(source, 10_000)], statm, 10).map(|(_, left)| left);
        let sources = [Source::Option, Source::Cgroup, Source::AddressSpace, Source::Data];
        assert_eq!(sources.map(left), [9000, 9000, 1000, 5000].map(Some));
        let both = [of(Source::Cgroup, 4000), of(Source::AddressSpace, 10_000)];
        assert_eq!(tightest(&both, statm, 10), Some((both[1], 1000)));
        assert_eq!(tightest(&[], statm, 10), None);
    }
}
