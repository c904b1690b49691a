//! Reads access control lists, which `setfacl` writes (acl(5)).

use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use crate::ffi::check_size;

/// The version that stands before the entries.
const HEADER: usize = 4;
/// Tag, permissions, id.
const ENTRY: usize = 8;

const USER: u16 = 0x02;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const EXECUTE: u16 = 1;

/// The ids of the users, and of the groups, that the list of a file names and lets execute or enter it. A link is
/// not followed.
///
/// # Errors
/// The system's, also if there is no list.
pub fn executors(path: &Path) -> io::Result<(Vec<u32>, Vec<u32>)> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let name = c"system.posix_acl_access";
    let read = |list: &mut [u8]| {
        // SAFETY: both strings end with a zero; the pointer and the length describe `list`.
        check_size(unsafe {
            libc::lgetxattr(path.as_ptr(), name.as_ptr(), list.as_mut_ptr().cast(), list.len())
        })
    };
    // Without room the kernel says how much it needs. Mostly there is no list.
    let mut list = vec![0_u8; read(&mut [])?];
    let length = read(&mut list)?;
    let entries = list.get(HEADER..length).unwrap_or_default().chunks_exact(ENTRY);
    let executing = entries.filter(|it| u16::from_le_bytes([it[2], it[3]]) & EXECUTE != 0);
    let ids = |tag: u16| -> Vec<u32> {
        let tagged = executing.clone().filter(|it| it[..2] == tag.to_le_bytes());
        tagged.map(|it| u32::from_le_bytes([it[4], it[5], it[6], it[7]])).collect()
    };
    // What the mask lacks, nobody gets who is named.
    Ok(if ids(MASK).is_empty() { (Vec::new(), Vec::new()) } else { (ids(USER), ids(GROUP)) })
}
