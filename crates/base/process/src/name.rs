//! The name under which the program was invoked. Operators who run several daemons often give each its own symlink,
//! such as `haproxy-internal`, so that `pidof` and `killall` can distinguish them.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::LazyLock;

/// The name of a proxy that does not serve.
const STARTING: &str = "standfast-start";

/// `argv[0]` as it was at the start.
pub fn path() -> &'static OsStr {
    static PATH: LazyLock<OsString> =
        LazyLock::new(|| std::env::args_os().next().unwrap_or_default());
    &PATH
}

/// The file name of [`path`].
pub fn name() -> String {
    Path::new(path()).file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Hides the process from `killall`, `pgrep` and `pidof`, because health checks take the name as proof that it serves.
pub fn hide() {
    sys::process::set_first_argument(&path().as_bytes().to_ascii_uppercase());
    sys::process::set_name(STARTING);
}

/// Restores the name after [`hide`].
pub fn show() {
    // Set the argument first: process trackers reread it when the name changes.
    sys::process::set_first_argument(path().as_bytes());
    sys::process::set_name(&name());
}

/// The program that a name imitates: `haproxy` or `keepalived`, whichever comes first in it.
pub fn original(name: &str) -> Option<&'static str> {
    let positions = ["haproxy", "keepalived"].map(|it| Some((name.find(it)?, it)));
    positions.into_iter().flatten().min().map(|(_, original)| original)
}
