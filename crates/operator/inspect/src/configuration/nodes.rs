//! Assigns the files on the command line to nodes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use findings::files::ReadError;
use keepalived_conf::files::{matches_files, refusal};

use super::texts::Texts;
use crate::services;

/// The files of a node. At least one is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// keepalived.conf
    pub failover: Option<PathBuf>,
    /// haproxy.cfg, or a folder of its parts
    pub proxy: Option<PathBuf>,
    /// The further files and directories of `-f`.
    pub extra_paths: Vec<PathBuf>,
}

/// The nodes and the unreadable paths on the command line.
#[derive(Debug, Default)]
pub struct Found {
    pub nodes: Vec<Node>,
    pub unreadable: Vec<(PathBuf, ReadError)>,
}

/// Groups files and directories into nodes. A directory is a node if it has configuration files, directly or in the
/// layout of `/etc`. Files of the two kinds are paired in order if there are equally many; otherwise each is a node.
/// Without paths, the node is this machine with the files of its services.
pub fn group_by_node(paths: &[PathBuf], texts: &Texts) -> Found {
    let mut found = Found::default();
    if paths.is_empty() {
        let failover = services::failover();
        let mut proxy = of_service(services::proxy()).into_iter();
        let node = Node {
            failover: Some(failover.clone()).filter(|it| it.exists() || matches_files(texts, it)),
            proxy: proxy.next(),
            extra_paths: proxy.collect(),
        };
        // A file with a password is often readable only by root, which is not a configuration error.
        for path in node.failover.iter().chain(&node.proxy) {
            if fs::File::open(path).is_err_and(|it| it.kind() == io::ErrorKind::PermissionDenied) {
                let reason = ReadError::Other("permission denied: use sudo".to_owned());
                found.unreadable.push((path.clone(), reason));
            }
        }
        if !found.unreadable.is_empty() {
            return found;
        }
        match node == Node::default() {
            true => {
                let wanted = [failover].into_iter().chain(services::proxy());
                found.unreadable.extend(wanted.map(|path| (path, ReadError::Missing)));
            }
            false => found.nodes.push(node),
        }
        return found;
    }
    for path in paths {
        let path = match texts.cache_stream(path) {
            Ok(path) => path,
            Err(error) => {
                found.unreadable.push((path.clone(), error));
                continue;
            }
        };
        if let Some(node) = found.nodes.last_mut().filter(|it| continues(it, &path)) {
            node.extra_paths.push(path);
            continue;
        }
        // A file without any word is identified by its name.
        let is_proxy =
            |text: &[u8]| is_haproxy(text).unwrap_or_else(|| path.ends_with("haproxy.cfg"));
        match texts.peek(&path, is_proxy) {
            Ok(true) => found.nodes.push(Node { proxy: Some(path), ..Node::default() }),
            Ok(false) => match refusal(&path).filter(|_| !texts.has(&path)) {
                Some(error) => found.unreadable.push((path, error)),
                None => found.nodes.push(Node { failover: Some(path), ..Node::default() }),
            },
            Err(ReadError::Missing) if matches_files(texts, &path) => {
                found.nodes.push(Node { failover: Some(path), ..Node::default() });
            }
            Err(ReadError::Directory) => match folder(&path) {
                Some(node) => found.nodes.push(node),
                None => found.unreadable.push((path, ReadError::Directory)),
            },
            Err(error) => found.unreadable.push((path, error)),
        }
    }
    join(&mut found.nodes);
    found
}

/// The files of the proxy's service, if any exists. A missing one stays in the list, because the service would not
/// start.
fn of_service(mut files: Vec<PathBuf>) -> Vec<PathBuf> {
    let has_any = files.iter().any(|it| it.exists());
    // Paths with specifiers or variables are expanded by systemd.
    let is_plain = |file: &Path| file.is_absolute() && !file.to_string_lossy().contains(['%', '$']);
    files.retain(|it| {
        it.exists() || has_any && is_plain(it) && matches!(it.try_exists(), Ok(false))
    });
    files
}

/// Whether this is a directory such as `conf.d` that follows its haproxy.cfg on the command line.
fn continues(node: &Node, path: &Path) -> bool {
    node.failover.is_none()
        && node.proxy.as_ref().is_some_and(|it| !it.is_dir())
        && path.extension().is_some_and(|it| it == "d")
        && path.is_dir()
        && folder(path).is_none_or(|it| it.failover.is_none())
}

/// Whether this is a haproxy.cfg: its first word starts a section. `None`: it has no word, or is not text.
pub fn is_haproxy(bytes: &[u8]) -> Option<bool> {
    let text = textfile::decode(bytes).ok()?;
    let text = String::from_utf8_lossy(&text);
    let mut lines = text.lines().map(str::trim_start);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with(['#', '!']));
    let word = first?.split_whitespace().next()?;
    Some(haproxy_cfg::starts_section(word) || word.starts_with('.'))
}

fn folder(path: &Path) -> Option<Node> {
    let find =
        |names: [&str; 2]| names.map(|name| path.join(name)).into_iter().find(|it| it.is_file());
    let failover = find(["keepalived.conf", "keepalived/keepalived.conf"]);
    let parts = || {
        let files = fs::read_dir(path).into_iter().flatten().flatten();
        files.map(|it| it.path()).any(|file| haproxy_cfg::is_read_from_folder(&file))
    };
    let proxy = match failover {
        // Its parts are read as one configuration.
        None if parts() => Some(path.to_owned()),
        _ => find(["haproxy.cfg", "haproxy/haproxy.cfg"]),
    };
    let node = Node { failover, proxy, ..Node::default() };
    (node != Node::default()).then_some(node)
}

/// Pairs the keepalived.conf and haproxy.cfg files that were given separately.
fn join(nodes: &mut Vec<Node>) {
    let is_complete = |it: &Node| it.failover.is_some() && it.proxy.is_some();
    let count =
        |kind: fn(&Node) -> bool| nodes.iter().filter(|it| !is_complete(it) && kind(it)).count();
    if count(|it| it.failover.is_some()) != count(|it| it.proxy.is_some()) {
        return;
    }
    let proxies: Vec<Node> = nodes.iter().filter(|it| it.failover.is_none()).cloned().collect();
    nodes.retain(|it| it.failover.is_some());
    let lacking = nodes.iter_mut().filter(|it| it.proxy.is_none());
    for (node, proxy) in lacking.zip(proxies) {
        (node.proxy, node.extra_paths) = (proxy.proxy, proxy.extra_paths);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Writes files whose content matches their extension, and groups them.
    fn sorted(files: &[&str]) -> Vec<(Option<String>, Option<String>)> {
        let root = tempfile::tempdir().unwrap();
        let paths: Vec<PathBuf> = files.iter().map(|name| root.path().join(name)).collect();
        for path in &paths {
            let is_proxy = path.extension().is_some_and(|it| it == "cfg");
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let text = if is_proxy { "# x\n\nglobal\n" } else { "global_defs {\n}\n" };
            fs::write(path, text).unwrap();
        }
        let found = group_by_node(&paths, &Texts::default());
        assert!(found.unreadable.is_empty());
        let name = |path: Option<PathBuf>| {
            Some(path?.strip_prefix(root.path()).unwrap().display().to_string())
        };
        found.nodes.into_iter().map(|it| (name(it.failover), name(it.proxy))).collect()
    }

    fn pair(a: &str, b: &str) -> (Option<String>, Option<String>) {
        let some = |name: &str| Some(name.to_owned()).filter(|it| !it.is_empty());
        (some(a), some(b))
    }

    #[test]
    fn files_of_both_kinds_are_paired_in_order() {
        assert_eq!(sorted(&["a.conf"]), [pair("a.conf", "")]);
        assert_eq!(sorted(&["h.cfg", "a.conf"]), [pair("a.conf", "h.cfg")]);
        let two = ["1/h.cfg", "1/k.conf", "2/h.cfg", "2/k.conf"];
        assert_eq!(sorted(&two), [pair("1/k.conf", "1/h.cfg"), pair("2/k.conf", "2/h.cfg")]);
        let separate = [pair("a.conf", ""), pair("", "h.cfg"), pair("b.conf", "")];
        assert_eq!(sorted(&["a.conf", "h.cfg", "b.conf"]), separate);
    }

    #[test]
    fn a_folder_is_a_node() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("etc/haproxy")).unwrap();
        fs::create_dir_all(at("etc/keepalived")).unwrap();
        fs::write(at("etc/haproxy/haproxy.cfg"), "global\n").unwrap();
        let sorted = |name: &str| group_by_node(&[at(name)], &Texts::default());
        assert_eq!(sorted("etc/haproxy").nodes[0].proxy, Some(at("etc/haproxy")));
        assert_eq!(sorted("etc/keepalived").unreadable.len(), 1);
        fs::write(at("etc/keepalived/keepalived.conf"), "").unwrap();
        let node = sorted("etc").nodes.remove(0);
        assert_eq!(node.failover, Some(at("etc/keepalived/keepalived.conf")));
        assert_eq!(node.proxy, Some(at("etc/haproxy/haproxy.cfg")));
    }
}
