//! Drops capabilities.
//!
//! The bounding set is not changed, so a script started as root has the same capabilities as under Keepalived. Only
//! our own code (and any exploit of it) loses them. Where a script cannot gain more than this process has, they are
//! only disabled.

use std::io;

use crate::ffi::check;

/// _LINUX_CAPABILITY_VERSION_3: two words per set.
const VERSION: u32 = 0x2008_0522;

/// A capability that a part of the program needs, with the kernel's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u32)]
pub enum Capability {
    /// Create files for other owners (a FIFO's).
    Chown = 0,
    /// Read and write files whatever their permissions (files of other users that are tracked).
    DacOverride = 1,
    /// Set permissions of files of other owners.
    Fowner = 3,
    /// Signal scripts that run as other users.
    Kill = 5,
    /// Start scripts as another group.
    Setgid = 6,
    /// Start scripts as another user.
    Setuid = 7,
    /// Listen on ports below 1024.
    NetBindService = 10,
    /// Addresses, routes, rules, interfaces, netfilter, larger socket buffers.
    NetAdmin = 12,
    /// Raw and packet sockets.
    NetRaw = 13,
    /// Lock memory.
    IpcLock = 14,
    /// Load kernel modules (ip_vs).
    SysModule = 16,
    /// Change the root of the file system.
    SysChroot = 18,
    /// Read files in /proc of other users' processes.
    SysPtrace = 19,
    /// Change the network namespace.
    SysAdmin = 21,
    /// Real-time scheduling.
    SysNice = 23,
    /// Raise hard limits.
    SysResource = 24,
}

/// The capability sets of the calling thread, one bit per capability.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sets {
    effective: u64,
    permitted: u64,
    inheritable: u64,
}

#[repr(C)]
struct Header {
    version: u32,
    pid: i32,
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Word {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

/// Drops all other capabilities; missing ones are not gained. Applies to the calling thread and
/// those that it starts later: call this before starting any.
///
/// # Errors
/// Cannot fail for valid arguments.
pub fn keep_only(kept: &[Capability]) -> io::Result<()> {
    let permitted = read()?.permitted & mask(kept);
    write(Sets { effective: permitted, permitted, inheritable: 0 })?;
    // SAFETY: no pointers. Kernels before 4.3 have no ambient set, and nothing to clear.
    unsafe { libc::prctl(libc::PR_CAP_AMBIENT, libc::PR_CAP_AMBIENT_CLEAR_ALL, 0, 0, 0) };
    Ok(())
}

/// As [`keep_only`], for a process that starts scripts. Scripts do not regain capabilities if this process is not root
/// or has `no_new_privs`. In those cases the other capabilities stay permitted, but are not effective.
///
/// # Errors
/// Cannot fail for valid arguments.
pub fn use_only(used: &[Capability]) -> io::Result<()> {
    let is_root = crate::users::own_ids().0 == 0;
    if is_root && !nix::sys::prctl::get_no_new_privs()? {
        return keep_only(used);
    }
    let sets = read()?;
    // Ambient capabilities last as long as they are inheritable. Root needs none.
    let inheritable = if is_root { 0 } else { sets.inheritable };
    write(Sets { effective: sets.permitted & mask(used), inheritable, ..sets })
}

fn mask(capabilities: &[Capability]) -> u64 {
    capabilities.iter().fold(0, |mask, capability| mask | 1 << *capability as u32)
}

/// Runs `change`, which switches this process from root to another user, and keeps only these capabilities. Call this
/// before starting threads.
///
/// # Errors
/// Those of `change`.
pub fn keep_across_user_change(
    kept: &[Capability],
    change: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    // SAFETY: no pointers. The flag applies to this thread until it executes another program.
    check(unsafe { libc::prctl(libc::PR_SET_KEEPCAPS, 1, 0, 0, 0) })?;
    change()?;
    keep_only(kept)
}

/// Sets `no_new_privs`: programs no longer gain privileges through setuid bits or file capabilities. Applies to the
/// calling thread and all that it starts later: call this before starting any.
///
/// # Errors
/// A seccomp filter forbids it.
pub fn set_no_new_privs() -> io::Result<()> {
    Ok(nix::sys::prctl::set_no_new_privs()?)
}

/// Whether the calling thread has a capability.
pub fn has(capability: Capability) -> bool {
    read().is_ok_and(|sets| sets.effective & 1 << capability as u32 != 0)
}

fn read() -> io::Result<Sets> {
    let header = Header { version: VERSION, pid: 0 };
    let mut words = [Word::default(); 2];
    // SAFETY: version 3 has two words; both pointers are to live locals. 0 is the calling thread.
    let result = unsafe { libc::syscall(libc::SYS_capget, &raw const header, words.as_mut_ptr()) };
    check(if result < 0 { -1 } else { 0 })?;
    let join = |select: fn(&Word) -> u32| {
        u64::from(select(&words[0])) | u64::from(select(&words[1])) << 32
    };
    Ok(Sets {
        effective: join(|word| word.effective),
        permitted: join(|word| word.permitted),
        inheritable: join(|word| word.inheritable),
    })
}

fn write(sets: Sets) -> io::Result<()> {
    let header = Header { version: VERSION, pid: 0 };
    let words = [0, 32].map(|shift| Word {
        effective: (sets.effective >> shift) as u32,
        permitted: (sets.permitted >> shift) as u32,
        inheritable: (sets.inheritable >> shift) as u32,
    });
    // SAFETY: as in `read`; the kernel only reads.
    let result = unsafe { libc::syscall(libc::SYS_capset, &raw const header, words.as_ptr()) };
    check(if result < 0 { -1 } else { 0 })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn dropped_capabilities_cannot_be_regained() {
        // Capabilities are per thread.
        thread::spawn(|| {
            let before = read().unwrap();
            keep_only(&[Capability::NetAdmin, Capability::SysResource]).unwrap();
            let after = read().unwrap();
            let both = 1 << 12 | 1 << 24;
            assert_eq!(after.permitted, before.permitted & both);
            assert_eq!((after.effective, after.inheritable), (after.permitted, 0));
            assert_eq!(has(Capability::NetAdmin), before.permitted & 1 << 12 != 0);
            assert!(!has(Capability::NetRaw));
            let socket = crate::arp::FrameSocket::open();
            assert_eq!(socket.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
            // A dropped capability cannot be regained.
            let _ = keep_only(&[Capability::NetRaw, Capability::NetAdmin]);
            assert!(!has(Capability::NetRaw));
        })
        .join()
        .unwrap();
    }

    #[test]
    fn capability_numbers_match_the_kernel() {
        let kernel = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = kernel.lines().find_map(|line| line.strip_prefix("CapEff:\t")).unwrap();
        let effective = u64::from_str_radix(line, 16).unwrap();
        for capability in [Capability::Chown, Capability::NetRaw, Capability::SysResource] {
            assert_eq!(has(capability), effective & 1 << capability as u32 != 0);
        }
    }
}
