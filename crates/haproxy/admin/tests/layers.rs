//! Keeps the layers inside the proxy's four crates. The compiler keeps those between them.

use std::fs;
use std::path::{Path, PathBuf};

const CRATES: [&str; 4] = ["io", "transport", "core", "admin"];

/// A source file without its comments and tests.
struct Source {
    path: PathBuf,
    /// The top-level module that it belongs to.
    module: String,
    /// How many modules deep it is: 1 for a top-level module.
    depth: usize,
    code: String,
}

fn root(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name).join("src")
}

fn sources(name: &str) -> Vec<Source> {
    let (root, mut found) = (root(name), Vec::new());
    let mut pending = vec![root.clone()];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let relative = path.strip_prefix(&root).unwrap().to_str().unwrap();
        let Some(module) = relative.strip_suffix(".rs") else { continue };
        if matches!(module, "lib" | "fuzzed") || module.ends_with("tests") {
            continue;
        }
        let text = fs::read_to_string(&path).unwrap();
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let code: Vec<_> =
            text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
        found.push(Source {
            module: module.split('/').next().unwrap().to_owned(),
            depth: module.split('/').count(),
            code: code.join("\n"),
            path: path.clone(),
        });
    }
    found
}

/// The modules in the order of the table in `lib.rs`.
fn layers(name: &str) -> Vec<String> {
    let text = fs::read_to_string(root(name).join("lib.rs")).unwrap();
    let rows = text.lines().filter_map(|line| line.strip_prefix("//! | `")?.split('`').next());
    rows.map(str::to_owned).collect()
}

/// The top-level modules that a file names, in `crate::a::…`, in `crate::{a, b}`, or the same through `super::`.
fn imports(source: &Source) -> Vec<&str> {
    let is_word = |it: char| it.is_alphanumeric() || it == '_';
    let upwards = "super::".repeat(source.depth);
    let paths = source.code.split("crate::").skip(1).chain(source.code.split(&upwards).skip(1));
    let mut modules = Vec::new();
    for path in paths {
        match path.strip_prefix('{') {
            Some(list) => modules.extend(list.split('}').next().unwrap().split(|it| !is_word(it))),
            None => modules.extend(path.split(|it| !is_word(it)).next()),
        }
    }
    modules
}

#[test]
fn no_module_imports_one_above_it() {
    for name in CRATES {
        let layers = layers(name);
        let level = |module: &str| layers.iter().position(|it| it == module);
        let mut imported = 0;
        for source in sources(name) {
            let path = source.path.display();
            let own = level(&source.module)
                .unwrap_or_else(|| panic!("{path} is not in the table of lib.rs"));
            for (module, level) in
                imports(&source).into_iter().filter_map(|it| Some((it, level(it)?)))
            {
                assert!(
                    level <= own,
                    "{path} imports `{module}`, which comes later in the table of lib.rs"
                );
                imported += 1;
            }
        }
        assert!(imported > layers.len(), "the imports of {name} were not found");
    }
}

#[test]
fn only_the_session_module_implements_session() {
    let sources = sources("core");
    let mut modules: Vec<_> = sources
        .iter()
        .filter(|it| it.code.contains("impl Session {"))
        .map(|it| &it.module)
        .collect();
    modules.dedup();
    assert!(!modules.is_empty() && modules.iter().all(|it| *it == "session"), "{modules:?}");
}

#[test]
fn the_request_path_names_sockets_of_tokio_only_in_proxy_io() {
    for source in sources("transport").into_iter().chain(sources("core")) {
        assert!(!source.code.contains("tokio::net"), "{}", source.path.display());
    }
}
