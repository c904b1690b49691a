//! Optional programs for scenarios: Apache and MariaDB. `tools/deps lab` unpacks Debian's packages
//! next to the build. Nothing is installed, and only lab machines see them.

use std::env;
use std::path::PathBuf;

use crate::{LabError, rootless};

/// The directory of the unpacked packages, if it exists: `$STANDFAST_LAB_PACKAGES`, or `lab-packages` in the target
/// directory of the running program.
#[must_use]
pub fn folder() -> Option<PathBuf> {
    let named = env::var_os("STANDFAST_LAB_PACKAGES").map(PathBuf::from);
    named.or_else(|| in_target_directory("lab-packages"))
}

/// A folder that `tools/deps` has made in the target directory of the running program.
#[must_use]
pub fn in_target_directory(name: &str) -> Option<PathBuf> {
    // target/release/standfast and target/debug/deps/scenarios-…
    let program = env::current_exe().ok()?;
    program.ancestors().skip(2).take(2).map(|it| it.join(name)).find(|it| it.is_dir())
}

/// Finds a program such as `usr/sbin/apache2` in the packages, or else in the system. Fails without root, because these
/// programs run as their own users.
pub fn program(path: &str) -> Result<PathBuf, LabError> {
    if rootless() {
        return Err(LabError::NeedsRoot);
    }
    let fetched = folder().map(|it| it.join(path));
    let installed = PathBuf::from("/").join(path);
    fetched
        .into_iter()
        .chain([installed])
        .find(|it| it.is_file())
        .ok_or_else(|| LabError::NoPackage(format!("/{path}")))
}
