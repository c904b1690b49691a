//! Looks up files, users and groups on the running system.

use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use sys::caps::{Capability, has};

use super::{AclEntries, FileSystem, Kind, Metadata, RealSystem, UserEntry};

impl FileSystem for RealSystem {
    fn lstat(&self, path: &Path) -> io::Result<Metadata> {
        let metadata = std::fs::symlink_metadata(path)?;
        let kind = if metadata.is_symlink() {
            Kind::Link(std::fs::read_link(path)?)
        } else if metadata.is_dir() {
            Kind::Directory
        } else if metadata.is_file() {
            Kind::File
        } else {
            Kind::Other
        };
        let listed = metadata.is_dir().then(|| sys::acl::executors(path).ok());
        let (users, groups) = listed.flatten().unwrap_or_default();
        let is_program = metadata.is_file() && metadata.mode() & 0o111 != 0;
        Ok(Metadata {
            kind,
            uid: metadata.uid(),
            gid: metadata.gid(),
            mode: metadata.mode() & 0o7777,
            listed: AclEntries { users, groups },
            is_bare_text: is_program && head(path).is_some_and(|head| is_bare_text(&head)),
        })
    }

    fn user(&self, name: &str) -> io::Result<Option<UserEntry>> {
        // A directory service that fails and one without this user are hard to distinguish: both
        // are common for names that do not exist.
        let by_name = nix::unistd::User::from_name(name).ok().flatten();
        let Some(user) = by_name.or_else(|| {
            let uid = name.parse().ok()?;
            nix::unistd::User::from_uid(nix::unistd::Uid::from_raw(uid)).ok().flatten()
        }) else {
            return Ok(None);
        };
        let gid = user.gid.as_raw();
        let groups = std::ffi::CString::new(user.name)
            .ok()
            .filter(|_| self.memberships)
            .and_then(|name| nix::unistd::getgrouplist(&name, user.gid).ok())
            .unwrap_or_default();
        Ok(Some(UserEntry {
            uid: user.uid.as_raw(),
            gid,
            groups: groups.into_iter().map(nix::unistd::Gid::as_raw).collect(),
        }))
    }

    fn group(&self, name: &str) -> io::Result<Option<u32>> {
        let by_name = nix::unistd::Group::from_name(name).ok().flatten();
        Ok(by_name.map(|group| group.gid.as_raw()).or_else(|| name.parse().ok()))
    }

    fn own_ids(&self) -> (u32, u32) {
        (nix::unistd::geteuid().as_raw(), nix::unistd::getegid().as_raw())
    }

    fn keeps_user(&self) -> bool {
        // A process without `CAP_NET_ADMIN` is not the daemon, and only checks its configuration.
        has(Capability::NetAdmin) && !(has(Capability::Setuid) && has(Capability::Setgid))
    }

    fn current_dir(&self) -> PathBuf {
        std::env::current_dir().unwrap_or_else(|_| PathBuf::from("/"))
    }

    fn search_path(&self) -> Vec<PathBuf> {
        match std::env::var_os("PATH") {
            Some(path) if !path.is_empty() => std::env::split_paths(&path).collect(),
            _ => ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"]
                .map(PathBuf::from)
                .to_vec(),
        }
    }
}

/// As much of a program as the kernel reads to find its interpreter.
pub fn head(program: &Path) -> Option<Vec<u8>> {
    const FIRST_LINE: u64 = 256;
    let mut head = Vec::new();
    sys::fsafe::open(program).ok()?.take(FIRST_LINE).read_to_end(&mut head).ok()?;
    Some(head)
}

/// Whether a program with this [`head`] is a text that names no interpreter.
pub fn is_bare_text(head: &[u8]) -> bool {
    !head.starts_with(b"#!") && !head.contains(&0)
}
