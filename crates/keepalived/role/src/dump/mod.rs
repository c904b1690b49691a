//! Keepalived's dump files. Exporters and scripts parse them, so labels, keys and their order are
//! Keepalived's (2.2.7, plus additions of 2.4).

use std::path::{Path, PathBuf};

/// Appends a line. Writing to a String cannot fail.
macro_rules! put {
    ($out:expr, $($arg:tt)*) => {{ let _ = writeln!($out, $($arg)*); }};
}

mod check_data;
mod data;
mod global;
mod json;
mod stats;

pub use check_data::check_data;
pub use data::data;
pub use global::{GlobalLines, log_dump};
pub use json::{ProcessDump, json, json_v2};
pub use stats::stats;

/// An address as in the dump files: followed by `set` while it is in the kernel.
fn address_text(item: &control::snapshot::Item) -> String {
    if item.set { format!("{} set", item.text) } else { item.text.clone() }
}

const fn yes(yes: bool) -> &'static str {
    if yes { "yes" } else { "no" }
}

const fn enabled(yes: bool) -> &'static str {
    if yes { "enabled" } else { "disabled" }
}

/// The path of a dump file: its configured one, or `name` in `directory`, possibly with the
/// daemon's instance name (`data_use_instance`).
pub fn path(
    directory: &Path,
    configured: Option<&Path>,
    name: &str,
    instance: Option<&str>,
) -> PathBuf {
    if let Some(configured) = configured {
        return configured.to_owned();
    }
    match (instance, name.split_once('.')) {
        (Some(instance), Some((stem, extension))) => {
            directory.join(format!("{stem}.{instance}.{extension}"))
        }
        _ => directory.join(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dump_paths_match_keepalived() {
        let at = |configured: Option<&str>, instance| {
            path(Path::new("/tmp"), configured.map(Path::new), "keepalived.json", instance)
        };
        assert_eq!(at(None, None), Path::new("/tmp/keepalived.json"));
        assert_eq!(at(Some("/run/x"), Some("a")), Path::new("/run/x"));
        assert_eq!(at(None, Some("a")), Path::new("/tmp/keepalived.a.json"));
    }
}
