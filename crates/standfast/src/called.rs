//! The name by which the program was called. Who runs several daemons often gives each a link of its own, such as
//! `haproxy-internal`, so that `pidof` and `killall` tell them apart.

use std::path::Path;

/// That name, without folders.
pub(crate) fn name() -> String {
    let path = std::env::args_os().next().unwrap_or_default();
    Path::new(&path).file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The program that a name stands for: the first one that it mentions.
pub(crate) fn original(name: &str) -> Option<&'static str> {
    let places = ["haproxy", "keepalived"].map(|it| Some((name.find(it)?, it)));
    places.into_iter().flatten().min().map(|(_, original)| original)
}
