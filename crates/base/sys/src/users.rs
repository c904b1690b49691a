//! Users and groups by name or number.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use nix::unistd::{Gid, Group, Uid, User};

/// A user of the system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserEntry {
    /// Login name.
    pub name: String,
    pub uid: u32,
    /// Primary group.
    pub gid: u32,
}

/// Looks up a user by name or, if there is no such name, by number.
///
/// # Errors
/// The user database cannot be read.
pub fn user(name: &str) -> io::Result<Option<UserEntry>> {
    let mut found = User::from_name(name)?;
    if let (None, Ok(uid)) = (&found, name.parse()) {
        found = User::from_uid(Uid::from_raw(uid))?;
    }
    Ok(found.map(|user| UserEntry {
        name: user.name,
        uid: user.uid.as_raw(),
        gid: user.gid.as_raw(),
    }))
}

/// Looks up a group's id by name or, if there is no such name, by number.
///
/// # Errors
/// The group database cannot be read.
pub fn group(name: &str) -> io::Result<Option<u32>> {
    let mut found = Group::from_name(name)?;
    if let (None, Ok(gid)) = (&found, name.parse()) {
        found = Group::from_gid(Gid::from_raw(gid))?;
    }
    Ok(found.map(|group| group.gid.as_raw()))
}

/// User and group id of a user of this machine. Directory services are not queried, because they may hang.
pub fn local_ids(name: &str) -> Option<(u32, u32)> {
    let table = crate::fsafe::text_or_empty("/etc/passwd");
    table.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next()? == name).then_some(())?;
        Some((fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?))
    })
}

/// Describes the user of a process: `root`, or `alice as root` after `sudo`. Directory services are not queried,
/// because they may hang.
pub fn describe_process_user(pid: u32, uid: u32) -> String {
    if pid == 1 {
        return "the service manager".to_owned();
    }
    let login = std::fs::read_to_string(format!("/proc/{pid}/loginuid")).unwrap_or_default();
    let table = crate::fsafe::text_or_empty("/etc/passwd");
    describe(&table, login.trim().parse().ok(), uid)
}

/// `login`: the login uid, if there is one.
fn describe(table: &str, login: Option<u32>, uid: u32) -> String {
    let name = |uid: u32| {
        let of = |line: &str| {
            let mut fields = line.split(':');
            let name = fields.next()?.to_owned();
            (fields.nth(1)?.parse() == Ok(uid)).then_some(name)
        };
        table.lines().find_map(of).unwrap_or_else(|| format!("user {uid}"))
    };
    match login.filter(|login| *login != u32::MAX && *login != uid) {
        Some(login) => format!("{} as {}", name(login), name(uid)),
        None => name(uid),
    }
}

/// The effective user and group id of this process.
pub fn own_ids() -> (u32, u32) {
    (Uid::effective().as_raw(), Gid::effective().as_raw())
}

/// Changes the root and working directory of the process. First loads what the C library would load lazily: the time
/// zone and the password hash methods.
///
/// # Errors
/// The directory does not exist, or not permitted.
pub fn change_root(directory: &Path) -> io::Result<()> {
    crate::logging::time::prepare();
    crate::crypt::load();
    crate::null::keep();
    nix::unistd::chroot(directory)?;
    Ok(nix::unistd::chdir("/")?)
}

/// Like [`change_root`], into a new directory that is removed at once, so that nothing can be created in it.
///
/// # Errors
/// No temporary directory can be created, or not permitted.
pub fn change_to_empty_root() -> io::Result<()> {
    let directory = nix::unistd::mkdtemp(&std::env::temp_dir().join("standfast.XXXXXX"))?;
    std::env::set_current_dir(&directory)?;
    fs::remove_dir(&directory)?;
    // After a change of user, lookups should fail with ENOENT, not EACCES.
    fs::set_permissions(".", Permissions::from_mode(0o555))?;
    change_root(Path::new("."))
}

/// Changes user and group permanently, without supplementary groups. No error if they are already set, or if a non-root
/// process is asked to become root: a container may run as another user while the file still says `user root`.
///
/// # Errors
/// Not permitted.
pub fn become_ids(uid: Option<u32>, gid: Option<u32>) -> io::Result<()> {
    let (own_uid, own_gid) = own_ids();
    let [uid, gid] = [uid, gid].map(|id| id.filter(|id| own_uid == 0 || *id != 0));
    if let Some(gid) = gid.filter(|gid| own_uid == 0 || *gid != own_gid) {
        match nix::unistd::setgroups(&[]) {
            // Root in a container without capabilities, whose ids do not change.
            Err(_) if gid == own_gid && uid.is_none_or(|uid| uid == own_uid) => {}
            cleared => cleared?,
        }
        let gid = Gid::from_raw(gid);
        nix::unistd::setresgid(gid, gid, gid)?;
    }
    if let Some(uid) = uid.filter(|uid| *uid != own_uid) {
        let uid = Uid::from_raw(uid);
        nix::unistd::setresuid(uid, uid, uid)?;
    }
    Ok(())
}

/// As [`become_ids`], but root gets `real` as its real and saved user id. File access depends on `uid`; the permission
/// to signal this process or change its limits depends on `real`.
///
/// # Errors
/// Not permitted.
pub fn become_ids_with_real_uid(uid: u32, gid: u32, real: u32) -> io::Result<()> {
    become_ids(None, Some(gid))?;
    let real = Uid::from_raw(real);
    if Uid::effective().is_root() && nix::unistd::setresuid(real, Uid::from_raw(uid), real).is_ok()
    {
        return Ok(());
    }
    // A container may not have that id.
    become_ids(Some(uid), None)
}

/// The host name, as printed by `uname -n`.
pub fn host_name() -> String {
    nix::unistd::gethostname()
        .map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_else(|_| "localhost".to_owned())
}

/// The host name with its domain, as printed by `hostname -f`. It may wait for name servers.
pub fn canonical_host_name() -> Option<String> {
    let short = std::ffi::CString::new(host_name()).ok()?;
    // SAFETY: a struct of integers, and of pointers that may be null.
    let mut hints: libc::addrinfo = unsafe { std::mem::zeroed() };
    hints.ai_flags = libc::AI_CANONNAME;
    let mut found: *mut libc::addrinfo = std::ptr::null_mut();
    // SAFETY: the arguments outlive the call. After a success `found` is a list with at least one entry, whose name
    // is null or a C string. That is copied before the list is freed.
    unsafe {
        if libc::getaddrinfo(short.as_ptr(), std::ptr::null(), &raw const hints, &raw mut found)
            != 0
        {
            return None;
        }
        let name = (*found).ai_canonname;
        let name = (!name.is_null())
            .then(|| std::ffi::CStr::from_ptr(name).to_string_lossy().into_owned());
        libc::freeaddrinfo(found);
        name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_found_by_name_and_by_number() {
        let root = user("root").unwrap().unwrap();
        assert_eq!((root.uid, root.gid), (0, 0));
        assert_eq!(user("0").unwrap(), Some(root));
        assert_eq!(group("root").unwrap(), Some(0));
        assert_eq!(group("0").unwrap(), Some(0));
    }

    #[test]
    fn sudo_shows_the_login_user() {
        let table = "root:x:0:0:root:/root:/bin/sh\nalice:x:1000:1000::/home/alice:/bin/sh\n";
        assert_eq!(describe(table, Some(1000), 0), "alice as root");
        assert_eq!(describe(table, Some(u32::MAX), 0), "root");
        assert_eq!(describe(table, Some(1000), 1000), "alice");
        assert_eq!(describe(table, None, 1234), "user 1234");
        assert_eq!(describe_process_user(1, 0), "the service manager");
    }

    #[test]
    fn a_local_user_has_ids() {
        assert_eq!(local_ids("root"), Some((0, 0)));
        assert_eq!(local_ids("roo"), None);
    }

    #[test]
    fn unknown_users_and_groups_are_not_found() {
        assert_eq!(user("no such user").unwrap(), None);
        assert_eq!(group("no such group").unwrap(), None);
        assert_eq!(user("4294967290").unwrap(), None);
        assert!(user("").unwrap().is_none());
    }
}
