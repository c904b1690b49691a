//! Assigns the files on the command line to nodes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use findings::files::ReadError;
use keepalived_conf::files::{matches_files, refusal};

use super::texts::Texts;
use crate::services;

/// The files of a node: one of them at least.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Node {
    /// keepalived.conf
    pub failover: Option<PathBuf>,
    /// haproxy.cfg, or a folder of its parts
    pub proxy: Option<PathBuf>,
    /// What the service reads behind it.
    pub more: Vec<PathBuf>,
}

/// What was found on the command line.
#[derive(Debug, Default)]
pub struct Found {
    pub nodes: Vec<Node>,
    pub unreadable: Vec<(PathBuf, ReadError)>,
}

/// Sorts files and folders. A folder is a node if both kinds are in it, or are where `/etc` has them. Of
/// files the first of one kind belongs to the first of the other, and so on, if there are as many of each;
/// otherwise each stands alone. Without any it is this machine with the files of its services.
pub fn sort(paths: &[PathBuf], texts: &Texts) -> Found {
    let mut found = Found::default();
    if paths.is_empty() {
        let failover = services::failover();
        let mut proxy = of_service(services::proxy()).into_iter();
        let node = Node {
            failover: Some(failover.clone()).filter(|it| it.exists() || matches_files(texts, it)),
            proxy: proxy.next(),
            more: proxy.collect(),
        };
        // A file that holds a password is often for root alone. That is no error in it.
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
        let path = match texts.take_in(path) {
            Ok(path) => path,
            Err(error) => {
                found.unreadable.push((path.clone(), error));
                continue;
            }
        };
        if let Some(node) = found.nodes.last_mut().filter(|it| continues(it, &path)) {
            node.more.push(path);
            continue;
        }
        // Of a file without a word only the name tells.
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

/// The files of the proxy's service, if it has any. One that is gone stays among them: the service would not start.
fn of_service(mut files: Vec<PathBuf>) -> Vec<PathBuf> {
    let has_any = files.iter().any(|it| it.exists());
    // Only systemd knows what the others stand for.
    let is_plain = |file: &Path| file.is_absolute() && !file.to_string_lossy().contains(['%', '$']);
    files.retain(|it| {
        it.exists() || has_any && is_plain(it) && matches!(it.try_exists(), Ok(false))
    });
    files
}

/// Whether this is a folder such as `conf.d`, named behind the haproxy.cfg that it continues.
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

/// Puts together what was given apart.
fn join(nodes: &mut Vec<Node>) {
    let is_whole = |it: &Node| it.failover.is_some() && it.proxy.is_some();
    let count =
        |kind: fn(&Node) -> bool| nodes.iter().filter(|it| !is_whole(it) && kind(it)).count();
    if count(|it| it.failover.is_some()) != count(|it| it.proxy.is_some()) {
        return;
    }
    let proxies: Vec<Node> = nodes.iter().filter(|it| it.failover.is_none()).cloned().collect();
    nodes.retain(|it| it.failover.is_some());
    let lacking = nodes.iter_mut().filter(|it| it.proxy.is_none());
    for (node, proxy) in lacking.zip(proxies) {
        (node.proxy, node.more) = (proxy.proxy, proxy.more);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Files are written as they would be given, with the kind that their text has.
    fn sorted(files: &[&str]) -> Vec<(Option<String>, Option<String>)> {
        let root = tempfile::tempdir().unwrap();
        let paths: Vec<PathBuf> = files.iter().map(|name| root.path().join(name)).collect();
        for path in &paths {
            let is_proxy = path.extension().is_some_and(|it| it == "cfg");
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let text = if is_proxy { "# x\n\nglobal\n" } else { "global_defs {\n}\n" };
            fs::write(path, text).unwrap();
        }
        let found = sort(&paths, &Texts::default());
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
    fn the_first_of_one_kind_belongs_to_the_first_of_the_other() {
        assert_eq!(sorted(&["a.conf"]), [pair("a.conf", "")]);
        assert_eq!(sorted(&["h.cfg", "a.conf"]), [pair("a.conf", "h.cfg")]);
        let two = ["1/h.cfg", "1/k.conf", "2/h.cfg", "2/k.conf"];
        assert_eq!(sorted(&two), [pair("1/k.conf", "1/h.cfg"), pair("2/k.conf", "2/h.cfg")]);
        let apart = [pair("a.conf", ""), pair("", "h.cfg"), pair("b.conf", "")];
        assert_eq!(sorted(&["a.conf", "h.cfg", "b.conf"]), apart);
    }

    #[test]
    fn a_folder_is_a_node() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("etc/haproxy")).unwrap();
        fs::create_dir_all(at("etc/keepalived")).unwrap();
        fs::write(at("etc/haproxy/haproxy.cfg"), "global\n").unwrap();
        let sorted = |name: &str| sort(&[at(name)], &Texts::default());
        assert_eq!(sorted("etc/haproxy").nodes[0].proxy, Some(at("etc/haproxy")));
        assert_eq!(sorted("etc/keepalived").unreadable.len(), 1);
        fs::write(at("etc/keepalived/keepalived.conf"), "").unwrap();
        let node = sorted("etc").nodes.remove(0);
        assert_eq!(node.failover, Some(at("etc/keepalived/keepalived.conf")));
        assert_eq!(node.proxy, Some(at("etc/haproxy/haproxy.cfg")));
    }
}
