//! Checks the layers of the workspace: the order of the folders, and of the modules inside a crate.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Each folder, and the folders that its crates may import besides their own. Tests may import any crate.
const FOLDERS: [(&str, &[&str]); 7] = [
    ("protocols", &[]),
    ("base", &["protocols"]),
    ("keepalived", &["protocols", "base"]),
    ("haproxy", &["protocols", "base"]),
    ("operator", &["protocols", "base", "keepalived", "haproxy"]),
    ("standfast", &["protocols", "base", "keepalived", "haproxy", "operator"]),
    ("dev", &["protocols", "base", "keepalived", "haproxy", "operator"]),
];

/// The crates whose `lib.rs` lists the modules from the lowest to the highest.
const LAYERED: [&str; 15] = [
    "base/control",
    "base/journal",
    "base/process",
    "base/tls",
    "keepalived/failover",
    "keepalived/supervisor",
    "haproxy/io",
    "haproxy/transport",
    "haproxy/core",
    "haproxy/admin",
    "haproxy/master",
    "operator/console",
    "operator/inspect",
    "operator/apply",
    "operator/cli",
];

/// A source file without its comments and tests.
struct Source {
    path: PathBuf,
    /// The top-level module that it belongs to.
    module: String,
    /// How many modules deep it is: 1 for a top-level module.
    depth: usize,
    code: String,
}

fn crates() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn root(name: &str) -> PathBuf {
    crates().join(name).join("src")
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
        if matches!(module, "lib" | "fuzzed" | "docs") || module.ends_with("tests") {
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

/// The module of each type that `lib.rs` exports, so that `crate::Type` hides no cycle.
fn exported(name: &str) -> BTreeMap<String, String> {
    let text = fs::read_to_string(root(name).join("lib.rs")).unwrap();
    let mut all = BTreeMap::new();
    for statement in text.split("pub use ").skip(1).filter_map(|it| it.split(';').next()) {
        let words = statement.split(|it| !is_word(it));
        let mut words = words.filter(|it| !matches!(*it, "" | "crate" | "self"));
        let module = words.next().unwrap();
        let types = words.filter(|it| it.starts_with(char::is_uppercase));
        all.extend(types.map(|it| (it.to_owned(), module.to_owned())));
    }
    all
}

fn is_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The top-level modules that a file names, in `crate::a::…`, in `crate::{a, b}`, or the same through `super::`.
fn imports(source: &Source) -> Vec<&str> {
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
fn no_crate_imports_a_later_folder_or_the_other_half() {
    let workspace = fs::read_to_string(crates().join("../Cargo.toml")).unwrap();
    let mut paths: BTreeMap<&str, &str> = workspace
        .lines()
        .filter_map(|it| Some((it.split(' ').next()?, it.split("path = \"crates/").nth(1)?)))
        .map(|(name, rest)| (name, rest.split('"').next().unwrap()))
        .collect();
    paths.insert("standfast", "standfast");
    let folder = |path: &'_ str| path.split('/').next().unwrap().to_owned();
    let mut imported = 0;
    for path in paths.values() {
        let own = folder(path);
        let (_, allowed) = FOLDERS.iter().find(|it| it.0 == own).expect("one of the folders");
        let manifest = fs::read_to_string(crates().join(path).join("Cargo.toml")).unwrap();
        let section = manifest.lines().skip_while(|it| *it != "[dependencies]").skip(1);
        for line in section.take_while(|it| !it.starts_with('[')) {
            let Some(other) = paths.get(line.split(['.', ' ']).next().unwrap()) else { continue };
            let target = folder(other);
            assert!(target == own || allowed.contains(&&*target), "{path} imports {other}");
            imported += 1;
        }
    }
    assert!(imported > paths.len(), "the dependencies were not found");
}

#[test]
fn no_module_imports_one_above_it() {
    for name in LAYERED {
        let (layers, exported) = (layers(name), exported(name));
        let level = |name: &str| {
            let module = exported.get(name).map_or(name, String::as_str);
            layers.iter().position(|it| it == module)
        };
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
        assert!(imported > 0, "the imports of {name} were not found");
    }
}

#[test]
fn only_the_session_module_implements_session() {
    let sources = sources("haproxy/core");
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
    for source in ["haproxy/transport", "haproxy/core"].into_iter().flat_map(sources) {
        assert!(!source.code.contains("tokio::net"), "{}", source.path.display());
    }
}
