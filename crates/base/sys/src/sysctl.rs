//! Kernel settings in /proc/sys, for the current network namespace.
//!
//! A key is the path in /proc/sys: `net/ipv4/conf/eth0.100/arp_ignore`. The dotted form is
//! ambiguous, because interface names may contain dots.

use std::io;
use std::path::{Path, PathBuf};

const ROOT: &str = "/proc/sys";

/// Reads a setting, without surrounding white space.
///
/// # Errors
/// `NotFound` if the kernel or the interface does not have it; `InvalidInput` for a key outside of
/// /proc/sys.
pub fn read(key: &str) -> io::Result<String> {
    Ok(std::fs::read_to_string(path(key)?)?.trim().to_owned())
}

/// Changes a setting and returns the previous value. Writes only if it differs.
///
/// # Errors
/// As [`read`]; `PermissionDenied` or `ReadOnlyFilesystem` in most containers.
pub fn swap(key: &str, value: &str) -> io::Result<String> {
    let old = read(key)?;
    if old != value {
        write(key, value)?;
    }
    Ok(old)
}

/// Writes a setting, whatever it is now.
///
/// # Errors
/// As [`swap`].
pub fn write(key: &str, value: &str) -> io::Result<()> {
    std::fs::write(path(key)?, value)
}

fn path(key: &str) -> io::Result<PathBuf> {
    let is_valid = |part: &str| !matches!(part, "" | "." | "..") && !part.contains('\0');
    if key.split('/').all(is_valid) {
        Ok(Path::new(ROOT).join(key))
    } else {
        Err(io::Error::from(io::ErrorKind::InvalidInput))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_is_read_and_not_rewritten_if_unchanged() {
        let ttl = read("net/ipv4/ip_default_ttl").unwrap();
        assert!(ttl.parse::<u8>().is_ok());
        assert_eq!(swap("net/ipv4/ip_default_ttl", &ttl).unwrap(), ttl);
        let missing = read("net/ipv4/conf/no-such-device/arp_ignore").unwrap_err();
        assert_eq!(missing.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn keys_cannot_escape_proc_sys() {
        for key in ["", "/etc/passwd", "net/../../self/comm", "net//ipv4", "net/./ipv4", "net/"] {
            assert_eq!(read(key).unwrap_err().kind(), io::ErrorKind::InvalidInput, "{key}");
        }
    }
}
