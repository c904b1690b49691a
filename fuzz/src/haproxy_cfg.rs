//! The `haproxy.cfg` parser: nothing panics or hangs, every finding renders, and the result is
//! deterministic.
//!
//! NUL bytes split the input into `haproxy.cfg` and the files `1`, `2` and `3` that it may name
//! (maps, lists, error pages).

use std::path::PathBuf;

use findings::render;
use haproxy_cfg::{Loaded, Memory, Options, load, outages};

pub fn run(data: &[u8]) {
    let mut files = Memory::new().with_user("u", 7).with_variable("V", "a b");
    for (index, text) in data.split(|&byte| byte == 0).take(4).enumerate() {
        files = match index {
            0 => files.with("haproxy.cfg", text),
            _ => files.with(index.to_string(), text),
        };
    }
    let options = Options::default();
    let read = || load(&[PathBuf::from("haproxy.cfg")], &options, &files);
    let loaded = read();
    for finding in &loaded.findings {
        let shown = render::text(finding, &loaded.sources, render::Style::default());
        assert!(!shown.is_empty());
    }
    if let Some(config) = &loaded.config {
        let _ = outages::find(config, &files);
    }
    let summary = |loaded: &Loaded| (loaded.lines(1), loaded.verdict());
    assert_eq!(summary(&read()), summary(&loaded));
}
