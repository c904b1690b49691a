//! Keeps the user's scripts from affecting the real machine. They run in the lab, often as root on
//! a production node, and are notified of MASTER and FAULT states. This guards against accidents,
//! not against malice.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::{fs, io};

use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};

use crate::host::merge_users;
use crate::namespace::bind_mount;
use crate::sandbox::{FILES, rootless};
use crate::{LabError, Namespace};

/// Where a machine stores its changes to the system's directories.
const CHANGES: &str = "/run/changes";
/// The size is limited because it is RAM of the real machine, and appending to a log copies the whole file.
const TMPFS_OPTIONS: &str = "mode=0755,size=64m";
/// Directories without an overlay: the kernel's, and those that are already private.
const NO_OVERLAY: [&str; 7] = ["/dev", "/etc", "/proc", "/run", "/sys", "/tmp", "/var/lib"];
/// Exceptions below those directories. A host has the system's `/etc` and `/var/lib` in `/run/host`.
const EXTRA_OVERLAYS: [&str; 3] = ["/dev/shm", "/run/host/etc", "/run/host/var/lib"];

/// Makes the system's files read-only for this thread and everything that it starts from now on.
pub fn protect_system() -> Result<(), LabError> {
    let failed = |what: &str, source| LabError::Io { what: format!("protect {what}"), source };
    // The outer process shares our mounts, and still has to remove its pid file.
    unshare(CloneFlags::CLONE_NEWNS).map_err(|errno| failed("the system", errno.into()))?;
    for (target, kept_flags) in
        mounts("thread-self").map_err(|error| failed("the system", error))?
    {
        if target.starts_with(FILES) || target.starts_with("/proc") {
            continue;
        }
        match make_read_only(&target, kept_flags) {
            // A mount that is hidden or inaccessible for us is so for scripts too.
            Ok(()) | Err(Errno::ENOENT | Errno::EINVAL | Errno::EACCES | Errno::ESTALE) => {}
            Err(errno) => return Err(failed(&target.to_string_lossy(), errno.into())),
        }
    }
    // `/dev/log` is usually a link into /run. A message in the real syslog could page an operator.
    let log = Path::new("/dev/log");
    if log.symlink_metadata().is_ok_and(|it| it.file_type().is_socket()) {
        bind_mount(Path::new("/dev/null"), log)?;
    }
    Ok(())
}

impl Namespace {
    /// Gives a host its own hostname, System V IPC objects, and overlays on the system's files.
    pub(crate) fn confine(&self) -> Result<(), LabError> {
        let has_one_user = rootless();
        self.run(move || {
            unshare(CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC)?;
            if has_one_user {
                merge_users()?;
            }
            mount_overlays()
        })
        .map_err(|source| LabError::Io { what: format!("confine {}", self.name()), source })?;
        self.is_confined.store(true, Ordering::Relaxed);
        self.protect_kernel()
    }

    /// Makes all sysctls but the network's read-only on a confined host. Needed after each boot, which mounts a new
    /// `/proc`.
    pub(crate) fn protect_kernel(&self) -> Result<(), LabError> {
        if !self.is_confined.load(Ordering::Relaxed) || rootless() {
            return Ok(());
        }
        self.run(|| {
            let network = Path::new("/proc/sys/net");
            bind_mount(network, network)?;
            let shared = ["/proc/sys", "/proc/irq", "/proc/sysrq-trigger"].map(Path::new);
            shared.into_iter().filter(|it| it.exists()).try_for_each(|path| {
                bind_mount(path, path)?;
                make_read_only(path, MsFlags::empty()).map_err(|errno| LabError::Io {
                    what: format!("protect {}", path.display()),
                    source: errno.into(),
                })
            })
        })
    }
}

/// Mounts overlays on the system's directories. Read-only mounts are not enough: a check could not write its log, and
/// sockets and FIFOs would still reach their real listeners.
fn mount_overlays() -> io::Result<()> {
    fs::create_dir(CHANGES)?;
    mount(Some("changes"), CHANGES, Some("tmpfs"), MsFlags::MS_NOSUID, Some(TMPFS_OPTIONS))?;
    // Our thread is not in the host's /proc.
    let mounts = mounts("1")?;
    // An overlay would hide the mounts below it.
    let has_mounts =
        |folder: &Path| mounts.iter().any(|(it, _)| it != folder && it.starts_with(folder));
    let split = |it: PathBuf| if has_mounts(&it) { folders_in(&it) } else { vec![it] };
    // Split only two levels deep, because a container host has hundreds of mounts.
    let folders = folders_in(Path::new("/"))
        .into_iter()
        .chain(EXTRA_OVERLAYS.map(PathBuf::from))
        .flat_map(split)
        .flat_map(split)
        .filter(|it| !has_mounts(it));
    for (number, folder) in folders.enumerate() {
        // Keep `noexec`: a script that cannot run on the real machine must not run here.
        let below = mounts.iter().filter(|(it, _)| folder.starts_with(it));
        let nearest = below.max_by_key(|(it, _)| it.as_os_str().len());
        let kept_flags = nearest.map_or(MsFlags::empty(), |(_, kept_flags)| *kept_flags);
        // Where the kernel refuses, the folder stays read-only.
        let _ = mount_overlay(&folder, kept_flags, &format!("{CHANGES}/{number}"));
    }
    Ok(())
}

fn folders_in(parent: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(parent).into_iter().flatten().flatten();
    let folders = entries.filter(|it| it.file_type().is_ok_and(|it| it.is_dir()));
    folders.map(|it| it.path()).filter(|it| !NO_OVERLAY.map(Path::new).contains(&&**it)).collect()
}

fn mount_overlay(folder: &Path, kept_flags: MsFlags, changes: &str) -> io::Result<()> {
    // These characters are special in mount options.
    let lower = folder.to_str().filter(|it| !it.contains([',', ':', '\\']));
    let lower = lower.ok_or(io::ErrorKind::InvalidInput)?;
    let (upper, work) = (format!("{changes}/upper"), format!("{changes}/work"));
    fs::create_dir_all(&upper)?;
    fs::create_dir(&work)?;
    let real = fs::metadata(folder)?;
    fs::set_permissions(&upper, real.permissions())?;
    // Without root there is only one user.
    let _ = chown(&upper, Some(real.uid()), Some(real.gid()));
    let layers = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    Ok(mount(Some("changes"), folder, Some("overlay"), kept_flags, Some(layers.as_str()))?)
}

fn make_read_only(target: &Path, kept_flags: MsFlags) -> nix::Result<()> {
    let none: Option<&str> = None;
    let flags = MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | kept_flags;
    mount(none, target, none, flags, none)
}

/// The mounts of a process, each with the flags that the kernel refuses to drop without root.
fn mounts(process: &str) -> io::Result<Vec<(PathBuf, MsFlags)>> {
    let parse_line = |line: &[u8]| {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let [_, target, _, options, ..] = fields[..] else { return None };
        let kept_flags = options.split(|byte| *byte == b',').filter_map(|option| match option {
            b"nosuid" => Some(MsFlags::MS_NOSUID),
            b"nodev" => Some(MsFlags::MS_NODEV),
            b"noexec" => Some(MsFlags::MS_NOEXEC),
            _ => None,
        });
        Some((unescaped(target), kept_flags.collect()))
    };
    let list = fs::read(format!("/proc/{process}/mounts"))?;
    Ok(list.split(|byte| *byte == b'\n').filter_map(parse_line).collect())
}

/// Decodes a path from `/proc/PID/mounts`, where a space is `\040`.
fn unescaped(field: &[u8]) -> PathBuf {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next().unwrap_or_default().to_vec();
    for (digits, rest) in parts.filter_map(|part| part.split_at_checked(3)) {
        path.push(digits.iter().fold(0, |byte, digit| (byte << 3) | (digit & 7)));
        path.extend(rest);
    }
    OsString::from_vec(path).into()
}
