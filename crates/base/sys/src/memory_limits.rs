//! The memory limits of this process, and how much of each is left.

use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Cgroup v1 reports "no limit" as a number near 2⁶³.
const UNLIMITED: u64 = 1 << 62;
/// The lines of a cgroup's `memory.stat` for what the kernel cannot reclaim, in version 1 and in version 2.
const USED_V1: &[&str] = &["total_rss", "total_shmem"];
const USED_V2: &[&str] =
    &["anon", "shmem", "sock", "slab_unreclaimable", "kernel_stack", "pagetables"];
/// [`room`] leaves this much of a cgroup, but at most a quarter of what is free, for code pages and running requests.
const CGROUP_MARGIN: u64 = 16 << 20;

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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    pub source: Source,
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
            (Source::Cgroup, cgroups(read_text).into_iter().map(|it| it.limit).min()),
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
        self.tightest_of(|_| true)
    }

    /// The bytes that are left of the limits on resident memory. It does not allocate.
    pub(crate) fn resident_left(&self) -> Option<u64> {
        let is_resident = |it: &&Limit| matches!(it.source, Source::Option | Source::Cgroup);
        self.tightest_of(is_resident).map(|(_, left)| left)
    }

    fn tightest_of(&self, is_wanted: fn(&&Limit) -> bool) -> Option<(Limit, u64)> {
        let mut bytes = [0; 256];
        let length = self.usage.as_ref().and_then(|it| it.read_at(&mut bytes, 0).ok()).unwrap_or(0);
        let statm = str::from_utf8(&bytes[..length]).unwrap_or_default();
        tightest(self.limits.iter().filter(is_wanted), statm, page_size())
    }
}

/// The limit that leaves a new process the least memory, and how many bytes that is. Only a cgroup is shared with the
/// running processes. `option`: the limit of the command line, in bytes.
#[must_use]
pub fn room(option: Option<u64>) -> Option<(Limit, u64)> {
    let own = [
        (Source::Option, option),
        (Source::AddressSpace, rlimit(Resource::RLIMIT_AS)),
        (Source::Data, rlimit(Resource::RLIMIT_DATA)),
    ];
    let own = own.into_iter().filter_map(|(source, it)| Some((Limit { source, bytes: it? }, it?)));
    own.chain(shared_room()).min_by_key(|(_, room)| *room)
}

/// Like [`room`], for the cgroup alone.
#[must_use]
pub fn shared_room() -> Option<(Limit, u64)> {
    let room = |group: Cgroup| {
        let free = group.limit.saturating_sub(group.used(read_text));
        (Limit { source: Source::Cgroup, bytes: group.limit }, free - CGROUP_MARGIN.min(free / 4))
    };
    cgroups(read_text).into_iter().map(room).min_by_key(|(_, room)| *room)
}

/// Makes this process the OOM killer's first choice. Otherwise it picks the largest process.
pub fn prefer_for_oom_kill() {
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
}

/// Like [`prefer_for_oom_kill`], and makes allocations beyond `room` more bytes fail, which aborts this process without a core
/// dump. That avoids the OOM killer, which with `memory.oom.group` would kill the whole cgroup.
///
/// # Errors
/// `/proc` is not mounted.
pub fn confine(room: u64) -> io::Result<()> {
    prefer_for_oom_kill();
    let (soft, hard) = getrlimit(Resource::RLIMIT_DATA)?;
    setrlimit(Resource::RLIMIT_DATA, soft.min(status("VmData:")?.saturating_add(room)), hard)?;
    Ok(nix::sys::prctl::set_dumpable(false)?)
}

/// The present and the largest size of this process's address space, in bytes.
///
/// # Errors
/// `/proc` is not mounted.
pub fn address_space() -> io::Result<(u64, u64)> {
    Ok((status("VmSize:")?, status("VmPeak:")?))
}

/// A size in `/proc/self/status`, in bytes.
fn status(name: &str) -> io::Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let size = |line: &str| line.strip_prefix(name)?.split_whitespace().next()?.parse::<u64>().ok();
    Ok(status.lines().find_map(size).ok_or(io::ErrorKind::InvalidData)? << 10)
}

/// Whether an rlimit can make an allocation fail.
pub(crate) fn has_rlimit() -> bool {
    rlimit(Resource::RLIMIT_AS).or_else(|| rlimit(Resource::RLIMIT_DATA)).is_some()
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
fn tightest<'a>(
    limits: impl IntoIterator<Item = &'a Limit>,
    statm: &str,
    page: u64,
) -> Option<(Limit, u64)> {
    let field =
        |index| statm.split(' ').nth(index).and_then(|it| it.parse::<u64>().ok()).unwrap_or(0);
    let pages = |source| match source {
        // The kernel can reclaim pages that are mapped from files.
        Source::Option | Source::Cgroup => field(1).saturating_sub(field(2)),
        Source::AddressSpace => field(0),
        Source::Data => field(5),
    };
    let left = |limit: &Limit| (*limit, limit.bytes.saturating_sub(pages(limit.source) * page));
    limits.into_iter().map(left).min_by_key(|(_, left)| *left)
}

fn read_text(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// A cgroup with a memory limit.
struct Cgroup {
    directory: PathBuf,
    limit: u64,
    is_v2: bool,
}

impl Cgroup {
    /// The bytes that its processes use and that the kernel cannot reclaim.
    fn used(&self, read: impl Fn(&Path) -> Option<String>) -> u64 {
        let names = if self.is_v2 { USED_V2 } else { USED_V1 };
        let stat = read(&self.directory.join("memory.stat")).unwrap_or_default();
        let lines = stat.lines().filter_map(|line| line.split_once(' '));
        lines.filter(|it| names.contains(&it.0)).filter_map(|it| it.1.parse::<u64>().ok()).sum()
    }
}

/// This process's cgroup and its ancestors, as far as they limit memory, in either version of the hierarchy.
fn cgroups(read: impl Fn(&Path) -> Option<String>) -> Vec<Cgroup> {
    let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    let mounts = read(Path::new("/proc/self/mountinfo")).unwrap_or_default();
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
        let limited = |directory: &Path| {
            let limit = if is_v2 {
                read(&directory.join("memory.max"))?.trim().parse().ok()
            } else {
                // It includes the ancestors that are not visible.
                let stat = read(&directory.join("memory.stat"))?;
                let name = "hierarchical_memory_limit ";
                stat.lines().find_map(|it| it.strip_prefix(name)?.parse().ok())
            };
            let limit = limit.filter(|bytes| *bytes < UNLIMITED)?;
            Some(Cgroup { directory: directory.to_owned(), limit, is_v2 })
        };
        let visible = own.ancestors().take_while(|it| it.starts_with(point));
        Some(visible.filter_map(limited).collect::<Vec<_>>())
    };
    mounts.lines().filter_map(of_mount).flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "35 24 0:30 / /sys/fs/cgroup rw shared:9 - cgroup2 cgroup2 rw,nsdelegate\n";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let all = cgroups(|path| match path.to_str()? {
            "/proc/self/cgroup" => Some(groups.to_owned()),
            "/proc/self/mountinfo" => Some(mounts.to_owned()),
            _ => {
                let name = path.strip_prefix("/sys/fs/cgroup").ok()?;
                files.iter().find(|it| Path::new(it.0) == name).map(|it| it.1.to_owned())
            }
        });
        all.into_iter().map(|it| it.limit).min()
    }

    #[test]
    fn the_page_cache_of_a_cgroup_does_not_count_as_used() {
        let used = |is_v2, stat: &str| {
            Cgroup { directory: PathBuf::new(), limit: 0, is_v2 }.used(|_| Some(stat.to_owned()))
        };
        assert_eq!(used(true, "anon 100\nfile 5020\nsock 3\nshmem 20\nanon_thp 50\n"), 123);
        assert_eq!(used(false, "rss 7\ntotal_cache 5020\ntotal_rss 100\ntotal_shmem 20\n"), 120);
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
