//! Reads and copies access control lists, which `setfacl` writes (acl(5)).

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::ffi::{check, check_size};

/// The extended attribute that holds the ACL.
const NAME: &CStr = c"system.posix_acl_access";
/// Size of the version field that precedes the entries.
const HEADER: usize = 4;
/// Size of an entry: tag, permissions, id.
const ENTRY: usize = 8;

const USER: u16 = 0x02;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const EXECUTE: u16 = 1;

/// The ids of the named users and groups to which a file's ACL grants execute (or search) permission. Symbolic links
/// are not followed.
///
/// # Errors
/// Also fails if the file has no ACL.
pub fn executors(path: &Path) -> io::Result<(Vec<u32>, Vec<u32>)> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let list = read(|list| {
        // SAFETY: both strings are NUL-terminated; the pointer and the length describe `list`.
        unsafe {
            libc::lgetxattr(path.as_ptr(), NAME.as_ptr(), list.as_mut_ptr().cast(), list.len())
        }
    })?;
    let entries = list.get(HEADER..).unwrap_or_default().chunks_exact(ENTRY);
    let executing = entries.filter(|it| u16::from_le_bytes([it[2], it[3]]) & EXECUTE != 0);
    let ids = |tag: u16| -> Vec<u32> {
        let tagged = executing.clone().filter(|it| it[..2] == tag.to_le_bytes());
        tagged.map(|it| u32::from_le_bytes([it[4], it[5], it[6], it[7]])).collect()
    };
    // The mask limits the permissions of all named users and groups.
    Ok(if ids(MASK).is_empty() { (Vec::new(), Vec::new()) } else { (ids(USER), ids(GROUP)) })
}

/// Copies the ACL of `old` to `new`. If `old` has none, removes any that `new` inherited from its directory. Copying
/// the mode is not enough: with an ACL, the group bits are the mask, not the group's permissions.
pub(crate) fn copy(old: &File, new: &File) -> io::Result<()> {
    let is_absent =
        |error: &io::Error| matches!(error.raw_os_error(), Some(libc::ENODATA | libc::EOPNOTSUPP));
    match of(old) {
        Ok(list) => set(new, &list),
        Err(error) if is_absent(&error) => {
            // SAFETY: the descriptor is open, and the string is NUL-terminated.
            let removed = check(unsafe { libc::fremovexattr(new.as_raw_fd(), NAME.as_ptr()) });
            removed.err().filter(|error| !is_absent(error)).map_or(Ok(()), Err)
        }
        Err(error) => Err(error),
    }
}

/// The ACL of an open file, in the kernel's encoding.
pub(crate) fn of(file: &File) -> io::Result<Vec<u8>> {
    read(|list| {
        // SAFETY: the descriptor is open, the string is NUL-terminated; the pointer and the length describe `list`.
        unsafe {
            libc::fgetxattr(file.as_raw_fd(), NAME.as_ptr(), list.as_mut_ptr().cast(), list.len())
        }
    })
}

/// Sets the ACL of an open file.
pub(crate) fn set(file: &File, list: &[u8]) -> io::Result<()> {
    // SAFETY: the descriptor is open, the string is NUL-terminated; the pointer and the length describe `list`.
    check(unsafe {
        libc::fsetxattr(file.as_raw_fd(), NAME.as_ptr(), list.as_ptr().cast(), list.len(), 0)
    })
    .map(drop)
}

/// Reads an attribute with a function of the `getxattr` family.
fn read(get: impl Fn(&mut [u8]) -> isize) -> io::Result<Vec<u8>> {
    // With an empty buffer the kernel returns the required size. Most files have no ACL.
    let mut list = vec![0; check_size(get(&mut []))?];
    let length = check_size(get(&mut list))?;
    list.truncate(length);
    Ok(list)
}
