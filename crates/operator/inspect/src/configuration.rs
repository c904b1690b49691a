//! Loads and checks the configuration files of one or more nodes.
//!
//! | task | module |
//! |---|---|
//! | assigning files to nodes | `nodes` |
//! | reading from files, pipes and standard input; pending fixes | `texts` |
//! | loading and checking keepalived.conf and haproxy.cfg | `files` |
//! | reading haproxy.cfg as a running proxy would | `process` |

mod files;
mod nodes;
mod process;
mod texts;

use std::path::PathBuf;

pub use self::files::{Checked, Scope, check, check_for, check_keepalived_conf};
pub use self::nodes::{Found, Node, group_by_node, is_haproxy};
pub use self::process::Process;
pub use self::texts::{CheckEnvironment, Texts};

/// Loads and checks the named files, or this machine's default ones.
pub fn read(paths: &[PathBuf], scope: &Scope<'_>) -> (Vec<Checked>, Found) {
    read_from(paths, &Texts::default(), scope)
}

/// Like [`read`], with the contents that `texts` keeps in place of those on disk.
pub(crate) fn read_from(
    paths: &[PathBuf],
    texts: &Texts,
    scope: &Scope<'_>,
) -> (Vec<Checked>, Found) {
    let found = nodes::group_by_node(paths, texts);
    (found.nodes.iter().map(|it| files::check(it, texts, scope)).collect(), found)
}
