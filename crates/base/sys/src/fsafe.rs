//! File access that is safe against other local users. Writes in shared directories (/tmp) never follow symbolic
//! links or reuse another user's file, and reads never block on a FIFO.

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{
    DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _,
    PermissionsExt as _, fchown,
};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat, readlinkat, renameat};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, UnlinkatFlags, fchownat, geteuid, unlinkat};

use crate::acl;

/// Maximum number of names to try.
const ATTEMPTS: usize = 100;
/// Maximum number of links in a path, as in the kernel.
const MAX_LINKS: usize = 40;
/// Flags that open any directory entry, even a symbolic link, and need no permission on it.
const PATH_ONLY: OFlag = OFlag::O_PATH.union(OFlag::O_NOFOLLOW).union(OFlag::O_CLOEXEC);

/// A marker that every PEM-encoded private key contains.
const PRIVATE_KEY: &str = "PRIVATE KEY-----";

static COUNTER: AtomicU32 = AtomicU32::new(0);

/// Replaces `path` atomically: readers see either the old or the new content. The file gets exactly
/// the permission bits `mode`, whatever the umask.
///
/// # Errors
/// The system's error; `path` is unchanged then.
pub fn replace(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    replace_with(path, |new| {
        new.set_permissions(Permissions::from_mode(mode))?;
        new.write_all(contents)
    })
}

/// Like [`replace`], and returns only when the new file would survive a loss of power.
///
/// # Errors
/// The system's error; `path` is complete then, with the old or the new content.
pub fn replace_durably(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    replace_with(path, |new| {
        new.set_permissions(Permissions::from_mode(mode))?;
        new.write_all(contents)?;
        new.sync_all()
    })?;
    let directory = path.parent().filter(|it| !it.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Replaces a file atomically by one with the same owner, mode and access control list. A loss of power leaves the
/// old one or the new one.
///
/// # Errors
/// The system's error; `path` is unchanged then.
pub fn rewrite(path: &Path, contents: &[u8]) -> io::Result<()> {
    let old = File::open(path)?;
    let old_metadata = old.metadata()?;
    replace_with(path, |new| {
        fchown(&*new, Some(old_metadata.uid()), Some(old_metadata.gid()))?;
        acl::copy(&old, new)?;
        new.set_permissions(old_metadata.permissions())?;
        new.write_all(contents)?;
        new.sync_all()
    })
}

/// `fill` sets the new file's permissions and writes its content.
fn replace_with(path: &Path, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<()> {
    let (temporary, mut file) = create_beside(path)?;
    let result = fill(&mut file).and_then(|()| std::fs::rename(&temporary, path));
    if result.is_err() {
        let _ = std::fs::remove_file(&temporary);
    }
    result
}

/// Atomically replaces a file with one that contains a private key: a crash leaves the old or the new file. The owner
/// is preserved. The mode and ACL are preserved only if the old file had a key, because otherwise they were not chosen
/// for a secret: then only the owner has access. An administrator's symbolic links are followed.
///
/// If this process may not assign the file to root or its group, it stays the owner, since root can read the file
/// anyway. If the group changes, only the owner has access.
///
/// # Errors
/// The system's error; `PermissionDenied` if another user's link points into a directory that this user does not own.
pub fn replace_key(path: &Path, contents: &[u8]) -> io::Result<()> {
    let (directory, name) = locate(path)?;
    let mut temporary = OsString::from(".");
    temporary.extend([&*name, ".new".as_ref()]);
    let open = |name: &OsStr, flags: OFlag| {
        let flags = flags | OFlag::O_NOFOLLOW | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        openat(&directory, name, flags, Mode::S_IRUSR | Mode::S_IWUSR).map(File::from)
    };
    let write = || {
        let mut new =
            open(&temporary, OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_DSYNC)?;
        if let Ok(old) = open(&name, OFlag::O_RDONLY | OFlag::O_NONBLOCK) {
            let old_metadata = old.metadata()?;
            let ids = [Some(old_metadata.uid()), Some(old_metadata.gid())];
            if fchown(&new, ids[0], ids[1]).is_err() {
                let [uid, gid] = ids.map(|id| id.filter(|id| *id != 0));
                fchown(&new, uid, gid)?;
            }
            let had_key = io::read_to_string(&old).is_ok_and(|it| it.contains(PRIVATE_KEY));
            if had_key
                && new.metadata()?.gid() == old_metadata.gid()
                && acl::copy(&old, &new).is_ok()
            {
                new.set_permissions(Permissions::from_mode(old_metadata.mode() & 0o777))?;
            }
        }
        new.write_all(contents)?;
        Ok(renameat(&directory, &*temporary, &directory, &*name)?)
    };
    let remove = || {
        let _ = unlinkat(&directory, &*temporary, UnlinkatFlags::NoRemoveDir);
    };
    // A crashed attempt may have left the temporary file.
    remove();
    write().inspect_err(|_| remove())
}

/// Writes a configuration file atomically and durably, through an administrator's links. An existing file is replaced
/// as by [`rewrite`], and a new one gets `mode`. Content with a private key is written by [`replace_key`].
///
/// # Errors
/// Those of [`replace_key`].
pub fn install(path: &Path, contents: &[u8], mode: u32) -> io::Result<()> {
    let (directory, name) = locate(path)?;
    let proc_path = PathBuf::from(format!("/proc/self/fd/{}/.", directory.as_raw_fd()));
    let target = proc_path.join(name);
    let marker = PRIVATE_KEY.as_bytes();
    if contents.windows(marker.len()).any(|it| it == marker) {
        replace_key(path, contents)?;
    } else if target.try_exists()? {
        rewrite(&target, contents)?;
    } else {
        replace_with(&target, |new| {
            new.set_permissions(Permissions::from_mode(mode))?;
            new.write_all(contents)?;
            new.sync_all()
        })?;
    }
    File::open(proc_path)?.sync_all()
}

/// Checks that [`install`] can write files of these sizes, by creating them under other names and removing them. A
/// directory that does not exist yet is represented by its nearest ancestor.
///
/// # Errors
/// The first path that cannot be written, with the system's error.
pub fn check_space<'a>(
    files: impl IntoIterator<Item = (&'a Path, usize)>,
) -> Result<(), (&'a Path, io::Error)> {
    let mut created = Vec::new();
    let mut create = |path: &Path, size: usize| {
        let first_new = path.ancestors().find(|it| it.parent().is_some_and(Path::exists));
        let (directory, name) = locate(first_new.unwrap_or(path))?;
        let directory = std::fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd()))?;
        let (temporary, mut file) = create_beside(&directory.join(name))?;
        created.push(temporary);
        io::copy(&mut io::Read::take(io::repeat(0), size as u64), &mut file).map(drop)
    };
    let result =
        files.into_iter().try_for_each(|(path, size)| create(path, size).map_err(|it| (path, it)));
    for temporary in created {
        let _ = std::fs::remove_file(temporary);
    }
    result
}

/// Resolves a path to its directory and file name. Each step starts from an open directory, so that a component cannot
/// be swapped after it was checked.
fn locate(path: &Path) -> io::Result<(File, OsString)> {
    let steps = |path: &Path| path.iter().rev().map(OsString::from).collect::<Vec<_>>();
    let mut directory = File::from(nix::fcntl::open(
        if path.has_root() { "/" } else { "." },
        PATH_ONLY,
        Mode::empty(),
    )?);
    let (mut remaining, mut link_owners) = (steps(path), Vec::new());
    while let Some(name) = remaining.pop() {
        let open_entry = |flags| openat(&directory, &*name, flags, Mode::empty()).map(File::from);
        // An automounter mounts a directory only if it is opened with `O_DIRECTORY`.
        let found = open_entry(PATH_ONLY | OFlag::O_DIRECTORY).or_else(|_| open_entry(PATH_ONLY));
        let link = found.as_ref().ok().and_then(|it| Some((readlinkat(it, "").ok()?, it)));
        match link {
            Some(_) if link_owners.len() == MAX_LINKS => return Err(Errno::ELOOP.into()),
            Some((target, link)) => {
                link_owners.push(link.metadata()?.uid());
                remaining.extend(steps(Path::new(&target)));
            }
            None if !remaining.is_empty() => directory = found?,
            None => {
                let trusted = [0, geteuid().as_raw(), directory.metadata()?.uid()];
                let Some(user) = link_owners.iter().find(|it| !trusted.contains(it)) else {
                    return Ok((directory, name));
                };
                let message = format!(
                    "a symbolic link owned by user {user} points to another user's directory"
                );
                return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
            }
        }
    }
    Err(io::ErrorKind::InvalidInput.into())
}

/// Sets the given mode, owner and group of a unix socket's file. The owner of its directory may have replaced it with a
/// link. The mode is set even if changing the owner fails.
///
/// # Errors
/// The system's error; `InvalidInput` if it is not a socket.
pub fn set_socket_access(
    path: &Path,
    mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
) -> io::Result<()> {
    let file = File::from(nix::fcntl::open(path, PATH_ONLY, Mode::empty())?);
    if !file.metadata()?.file_type().is_socket() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            "its file was replaced by another process",
        ));
    }
    let owned = match (uid.map(Uid::from_raw), gid.map(Gid::from_raw)) {
        (None, None) => Ok(()),
        (uid, gid) => fchownat(&file, "", uid, gid, AtFlags::AT_EMPTY_PATH),
    };
    if let Some(mode) = mode {
        // `fchmod` rejects an `O_PATH` descriptor. Without /proc, fall back to the path.
        let proc_path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let target = if proc_path.exists() { &proc_path } else { path };
        std::fs::set_permissions(target, Permissions::from_mode(mode))?;
    }
    Ok(owned?)
}

/// Creates a directory with this mode, regardless of the umask. An existing entry is left unchanged.
pub fn make_directory(path: &Path, mode: u32) -> io::Result<()> {
    match DirBuilder::new().mode(mode).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        made => made?,
    }
    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
    let made = OpenOptions::new().read(true).custom_flags(flags.bits()).open(path)?;
    made.set_permissions(Permissions::from_mode(mode))
}

/// Creates the missing directories above a file, each with this mode.
pub fn make_parents(file: &Path, mode: u32) -> io::Result<()> {
    match file.parent().filter(|it| !it.as_os_str().is_empty() && !it.exists()) {
        Some(directory) => {
            make_parents(directory, mode)?;
            make_directory(directory, mode)
        }
        None => Ok(()),
    }
}

/// Creates a missing directory so that all users can reach the sockets in it, regardless of the umask.
pub fn make_public_directory(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    make_directory(path, 0o755)
}

/// Sets the umask of this process: permission bits that new files do not get.
pub fn set_umask(mask: u32) {
    umask(Mode::from_bits_truncate(mask));
}

/// Opens a regular file for appending, and creates it with permission bits `mode` if needed.
///
/// # Errors
/// The system's error; `InvalidInput` if it is not a regular file.
pub fn append(path: &Path, mode: u32) -> io::Result<File> {
    append_with(path, mode, 0)
}

/// The flag of `open` that makes each write synchronous. It replaces `fsync`, for which the kernel kills a process
/// whose unit has `SystemCallFilter=~@sync`, as HAProxy's own unit suggests.
const WRITE_THROUGH: i32 = OFlag::O_DSYNC.bits();

/// As [`append`], but written data survives a power failure.
///
/// # Errors
/// As [`append`].
pub fn append_durably(path: &Path, mode: u32) -> io::Result<File> {
    append_with(path, mode, WRITE_THROUGH)
}

fn append_with(path: &Path, mode: u32, more: i32) -> io::Result<File> {
    let flags = (OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_NOCTTY).bits() | more;
    let mut options = OpenOptions::new();
    let file = options.append(true).create(true).mode(mode).custom_flags(flags).open(path)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::from(io::ErrorKind::InvalidInput))
    }
}

/// Creates an empty file for writing. An existing link, FIFO or file is replaced, so that neither its owner nor its
/// mode is kept. A file that cannot be removed, such as a mounted one, is truncated.
pub fn create(path: &Path) -> io::Result<File> {
    if path.symlink_metadata().is_ok_and(|it| it.is_symlink() || it.file_type().is_fifo()) {
        std::fs::remove_file(path)?;
    } else if path.is_file() {
        let _ = std::fs::remove_file(path);
    }
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o644);
    options.custom_flags((OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK).bits()).open(path)
}

/// Opens a regular file for reading. Links are followed, because the administrator chose the path. Unlike
/// [`File::open`], it does not block on a FIFO without a writer.
///
/// # Errors
/// The system's error; `InvalidInput` if it is not a regular file.
pub fn open(path: &Path) -> io::Result<File> {
    let flags = (OFlag::O_NONBLOCK | OFlag::O_NOCTTY).bits();
    let file = OpenOptions::new().read(true).custom_flags(flags).open(path)?;
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"))
    }
}

/// The whole content of a regular file; see [`open`].
///
/// # Errors
/// Those of [`open`] and of [`textfile::read_file`].
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    textfile::read_file(&open(path)?)
}

/// The text of a regular file; see [`textfile::decode`].
///
/// # Errors
/// Those of [`read`]; `InvalidData` if it contains a NUL byte.
pub fn read_text(path: &Path) -> io::Result<Vec<u8>> {
    Ok(textfile::decode(&read(path)?)?)
}

/// The text of a file that people edit, such as `/etc/hosts`; empty if it cannot be read. Bytes that are not valid
/// UTF-8 are replaced: one comment in Latin-1 must not hide all other lines.
pub fn text_or_empty(path: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&read(path.as_ref()).unwrap_or_default()).into_owned()
}

/// A new file in the same directory, readable only by us.
fn create_beside(path: &Path) -> io::Result<(PathBuf, File)> {
    let name = path.file_name().ok_or(io::Error::from(io::ErrorKind::InvalidInput))?;
    for _ in 0..ATTEMPTS {
        let number = COUNTER.fetch_add(1, Ordering::Relaxed);
        let mut hidden = OsString::from(".");
        hidden.push(name);
        hidden.push(format!(".{}.{number}", std::process::id()));
        let temporary = path.with_file_name(hidden);
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600).custom_flags(OFlag::O_NOFOLLOW.bits());
        match options.open(&temporary) {
            Ok(file) => return Ok((temporary, file)),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::Error::from(io::ErrorKind::AlreadyExists))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_directory_gets_the_exact_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("new");
        for mode in [0o777, 0o700] {
            make_directory(&path, mode).unwrap();
            assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o777);
        }
    }

    #[test]
    fn public_directory_is_created_with_its_parents() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("a/b");
        make_public_directory(&path).unwrap();
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o755);
    }

    #[test]
    fn latin_1_line_does_not_hide_other_lines() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("hosts");
        assert_eq!(text_or_empty(&path), "");
        std::fs::write(&path, b"# f\xfcr\n203.0.113.5 web1\n").unwrap();
        assert_eq!(text_or_empty(&path).lines().last(), Some("203.0.113.5 web1"));
    }

    #[test]
    fn a_link_is_replaced_and_its_target_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let (victim, path) = (directory.path().join("victim"), directory.path().join("data"));
        std::fs::write(&victim, "precious").unwrap();
        std::os::unix::fs::symlink(&victim, &path).unwrap();
        replace(&path, b"dump", 0o600).unwrap();
        assert_eq!(std::fs::read_to_string(&victim).unwrap(), "precious");
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "dump");
        let metadata = path.symlink_metadata().unwrap();
        assert!(metadata.is_file());
        assert_eq!(metadata.permissions().mode() & 0o7777, 0o600);
    }

    /// The ACL is that of `setfacl -m u:ID:r` on a private file. Copying only the mode would let the group read it.
    #[test]
    fn access_control_list_is_preserved() {
        let directory = tempfile::tempdir().unwrap();
        let (path, key) = (directory.path().join("key"), b"-----BEGIN PRIVATE KEY-----");
        let (user, none) = (geteuid().as_raw(), u32::MAX);
        let mut list = 2_u32.to_le_bytes().to_vec();
        for (tag, bits, id) in
            [(1, 6, none), (2, 4, user), (4, 0, none), (16, 4, none), (32, 0, none)]
        {
            list.extend([u16::to_le_bytes(tag), u16::to_le_bytes(bits)].concat());
            list.extend(id.to_le_bytes());
        }
        for write in [rewrite, replace_key] {
            std::fs::write(&path, key).unwrap();
            acl::set(&File::open(&path).unwrap(), &list).unwrap();
            write(&path, b"new").unwrap();
            assert_eq!(std::fs::read(&path).unwrap(), b"new");
            assert_eq!(acl::of(&File::open(&path).unwrap()).unwrap(), list);
        }
    }

    #[test]
    fn socket_mode_is_not_set_through_a_link() {
        let directory = tempfile::tempdir().unwrap();
        let (socket, link) = (directory.path().join("socket"), directory.path().join("link"));
        std::os::unix::net::UnixListener::bind(&socket).unwrap();
        set_socket_access(&socket, Some(0o640), Some(geteuid().as_raw()), None).unwrap();
        std::os::unix::fs::symlink(&socket, &link).unwrap();
        assert!(set_socket_access(&link, Some(0o666), None, None).is_err());
        assert_eq!(socket.metadata().unwrap().mode() & 0o777, 0o640);
    }

    #[test]
    fn failure_leaves_the_old_content_and_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("data");
        // A directory cannot be replaced by a file.
        std::fs::create_dir(&path).unwrap();
        assert!(replace(&path, b"new", 0o644).is_err());
        assert!(path.is_dir());
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
        assert!(replace(Path::new("/"), b"", 0o600).is_err());
    }

    #[test]
    fn append_rejects_links_and_fifos() {
        let directory = tempfile::tempdir().unwrap();
        let (target, link) = (directory.path().join("target"), directory.path().join("link"));
        append(&target, 0o600).unwrap().write_all(b"one").unwrap();
        append(&target, 0o600).unwrap().write_all(b"two").unwrap();
        assert_eq!(std::fs::read_to_string(&target).unwrap(), "onetwo");
        std::os::unix::fs::symlink(&target, &link).unwrap();
        assert!(append(&link, 0o600).is_err());
        let fifo = directory.path().join("fifo");
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
        assert!(append(&fifo, 0o600).is_err());
        assert!(read(&fifo).is_err(), "reading must not wait for a writer");
        assert_eq!(read(&link).unwrap(), b"onetwo");
    }
}
