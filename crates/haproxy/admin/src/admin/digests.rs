//! Digests of what the proxy uses now, for the comparison with other nodes and with the files on disk.
//!
//! They are computed on the watchers' thread, which yields often because it also serves `track_proxy`. Each is kept
//! until its source changes.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::{Arc, Weak};

use control::drift::{Digest, DigestOptions, Item, ItemKind, ProxyDigests};
use findings::source::SourceMap;
use haproxy_cfg::model::Config;
use manifest::{Kind, Purpose};
use proxy_core::state::Generation;
use sample::pattern::Reference;
use sample::pattern::file::{self, Layout};
use sha2::{Digest as _, Sha256};
use sorting::Arrange as _;
use tokio::sync::Mutex;
use tokio::task::coop::consume_budget;

use crate::certificates::{KINDS, used};

/// The keywords of `global` that only name the node.
const NAMING: [&str; 4] = ["localpeer", "node", "description", "log-send-hostname"];
/// The keywords of `peers` that have addresses. Each node may list itself differently.
const MEMBERS: [&str; 3] = ["bind", "peer", "server"];

/// The latest digests. An extension of the process.
#[derive(Default)]
struct Cache {
    /// With the node's own words, and whether passwords were left out.
    sections: Cached<SourceMap, (Vec<String>, bool, Vec<Item>)>,
    texts: Cached<SourceMap, Vec<Item>>,
    /// Each with whether ACME renews it.
    certificates: Cached<Config, Vec<(Item, bool)>>,
    /// By the address of the list, with its number of changes.
    lists: HashMap<usize, Cached<Reference, (u64, Option<Digest>)>>,
}

/// A value that was computed from a source, which it does not keep alive.
struct Cached<S, T>(Weak<S>, T);

impl<S, T: Default> Default for Cached<S, T> {
    fn default() -> Self {
        Self(Weak::new(), T::default())
    }
}

impl<S, T> Cached<S, T> {
    fn is_of(&self, source: &Arc<S>) -> bool {
        self.0.as_ptr() == Arc::as_ptr(source)
    }
}

/// What is compared with other nodes. The items are left out if their total is `known`.
pub(super) async fn for_nodes(
    generation: &Generation,
    options: &DigestOptions,
    known: &[Digest],
) -> ProxyDigests {
    let (config, own) = (&generation.config, own_words(options));
    let mut cache = generation.process.extension::<Mutex<Cache>>().lock().await;
    let (last_own, last_without, _) = &cache.sections.1;
    if !cache.sections.is_of(&config.sources)
        || (last_own, *last_without) != (&own, options.without_passwords)
    {
        let items = sections(texts(config), &own, options.without_passwords).await;
        let value = (own, options.without_passwords, items);
        cache.sections = Cached(Arc::downgrade(&config.sources), value);
    }
    let mut items = cache.sections.1.2.clone();
    for (item, is_renewed) in cache.certificates(config).await {
        items.push(Item { digest: item.digest.filter(|_| !is_renewed), ..item.clone() });
    }
    items.extend(cache.lists(config).await);
    items.extend(other_files(config));
    let total = Digest(proxy_select::hash::digest(&items));
    if known.contains(&total) {
        items.clear();
    }
    ProxyDigests { total, items }
}

/// The configuration files, certificates and lists in use, with digests that [`of_file`] computes too.
pub(super) async fn contents(generation: &Generation) -> Vec<Item> {
    let config = &generation.config;
    let mut cache = generation.process.extension::<Mutex<Cache>>().lock().await;
    if !cache.texts.is_of(&config.sources) {
        let mut items = Vec::new();
        for (path, text) in texts(config) {
            let mut hash = Sha256::new();
            for line in text.lines() {
                add_line(&mut hash, &haproxy_cfg::written_words(line, false));
                consume_budget().await;
            }
            items.push(item(ItemKind::File, path.to_string_lossy(), Some(finish(hash))));
        }
        cache.texts = Cached(Arc::downgrade(&config.sources), items);
    }
    let mut items = cache.texts.1.clone();
    items.extend(cache.certificates(config).await.iter().map(|(item, _)| item.clone()));
    items.extend(cache.lists(config).await);
    items
}

/// The digests that a proxy may have for a file with this text, if it uses the file as `kind`.
pub(super) fn of_file(kind: ItemKind, text: &[u8]) -> Vec<Digest> {
    let lines = sample::raw::hide(text);
    match kind {
        ItemKind::Certificate => vec![of_pem(text)],
        ItemKind::Map => Vec::from([Layout::Map, Layout::Whole, Layout::Part].map(|layout| {
            let mut hash = ListHash::default();
            file::lines(&lines, layout).for_each(|it| hash.add(it.key(), it.value()));
            hash.finish()
        })),
        _ => {
            let mut hash = Sha256::new();
            lines
                .lines()
                .for_each(|it| add_line(&mut hash, &haproxy_cfg::written_words(it, false)));
            vec![finish(hash)]
        }
    }
}

fn is_system_ca(name: &str) -> bool {
    name == "@system-ca" || haproxy_cfg::is_system_ca(Path::new(name))
}

impl Cache {
    async fn certificates(&mut self, config: &Arc<Config>) -> &[(Item, bool)] {
        if !self.certificates.is_of(config) {
            let (renewed, mut items) = (renewed(config), Vec::new());
            // The system's CAs come from the distribution.
            let files = KINDS.into_iter().flat_map(|kind| used(config, kind));
            for (path, pem) in files.filter(|(path, _)| !is_system_ca(path)) {
                let is_renewed = renewed.contains(Path::new(&path));
                items.push((item(ItemKind::Certificate, path, Some(of_pem(&pem))), is_renewed));
                consume_budget().await;
            }
            self.certificates = Cached(Arc::downgrade(config), items);
        }
        &self.certificates.1
    }

    async fn lists(&mut self, config: &Config) -> Vec<Item> {
        let (mut before, mut items) = (std::mem::take(&mut self.lists), Vec::new());
        for list in &*config.lists {
            let Some(path) = &list.file else { continue };
            let (key, changes) = (Arc::as_ptr(list).addr(), list.changes());
            let digest = match before.remove(&key) {
                _ if list.is_dynamic() => None,
                Some(Cached(_, (known, digest))) if known == changes => digest,
                _ => Some(of_list(list).await),
            };
            self.lists.insert(key, Cached(Arc::downgrade(list), (changes, digest)));
            items.push(item(ItemKind::Map, path, digest));
        }
        items
    }
}

fn item(kind: ItemKind, name: impl Into<String>, digest: Option<Digest>) -> Item {
    Item { kind, name: name.into(), digest, neutral: None }
}

fn finish(hash: Sha256) -> Digest {
    Digest::of(&hash.finalize())
}

fn add_line(hash: &mut Sha256, words: &[impl AsRef<str>]) {
    for (index, word) in words.iter().enumerate() {
        hash.update(word.as_ref());
        hash.update(if index + 1 == words.len() { "\n" } else { "\0" });
    }
}

/// The paths and texts of the configuration files.
fn texts(config: &Config) -> Vec<(&Path, &str)> {
    // The sources also have the maps and other files for which there are findings.
    let is_configuration = |path: &Path| {
        let input = config.inputs.manifest.get(&config.inputs.directory.join(path));
        input.is_none_or(|it| it.kind == Kind::Configuration)
    };
    let files = config.sources.files().filter(|(_, it)| is_configuration(it.path()));
    files.map(|(_, it)| (it.path(), it.text())).collect()
}

/// The files that are compared byte for byte.
fn other_files(config: &Config) -> impl Iterator<Item = Item> {
    let entries = config.inputs.manifest.entries().iter();
    entries.filter(|it| !it.directory && it.counts_for(Purpose::OtherNodes)).filter_map(|it| {
        // Nodes may run in different directories.
        let name = it.path.strip_prefix(&config.inputs.directory).unwrap_or(&it.path);
        let digest = Digest::try_from(it.digest.as_ref()?.get(..16)?.to_owned()).ok()?;
        Some(item(ItemKind::File, name.to_string_lossy(), Some(digest)))
    })
}

/// The addresses and names of this node, longest first.
fn own_words(options: &DigestOptions) -> Vec<String> {
    let shared: HashSet<_> = options.virtual_ips.iter().collect();
    let addresses = proxy_transport::listen::assigned().into_iter().flatten();
    let addresses = addresses.filter(|it| !it.is_loopback() && !shared.contains(it));
    let host = sys::users::host_name();
    let names = [host.split('.').next().unwrap_or_default(), &host, &options.name];
    let mut words: Vec<_> =
        addresses.map(|it| it.to_string()).chain(names.map(Into::into)).collect();
    words.retain(|it| !it.is_empty());
    words.arrange_by(|a, b| b.len().cmp(&a.len()).then(a.cmp(b)));
    words.dedup();
    words
}

/// A word with a placeholder for each own address or name that is not part of a longer one.
fn without_own(word: &str, own: &[String]) -> String {
    let mut word = word.to_owned();
    for own in own {
        let starts: Vec<_> = word.match_indices(own.as_str()).map(|(start, _)| start).collect();
        for start in starts.into_iter().rev() {
            let end = start + own.len();
            if !word[..start].ends_with(char::is_alphanumeric)
                && !word[end..].starts_with(char::is_alphanumeric)
            {
                word.replace_range(start..end, "\x01");
            }
        }
    }
    word
}

/// The sections as written, without comments and spacing.
async fn sections(texts: Vec<(&Path, &str)>, own: &[String], without_passwords: bool) -> Vec<Item> {
    let (mut items, mut defaults) = (Vec::new(), 0_u32);
    let mut close = |name: String, [written, neutral]: [Sha256; 2]| {
        let (digest, neutral) = (finish(written), finish(neutral));
        let neutral = (neutral != digest).then_some(neutral);
        if digest != finish(Sha256::new()) {
            items.push(Item { neutral, ..item(ItemKind::Section, name, Some(digest)) });
        }
    };
    let (mut name, mut kind) = ("the lines before the first section".to_owned(), "");
    let mut hashes = <[Sha256; 2]>::default();
    for line in texts.iter().flat_map(|(_, text)| text.lines()) {
        consume_budget().await;
        let words = haproxy_cfg::written_words(line, without_passwords);
        let Some(&keyword) = words.first() else { continue };
        if haproxy_cfg::starts_section(keyword) {
            close(name, std::mem::take(&mut hashes));
            (name, kind) = (words[..words.len().min(2)].join(" "), keyword);
            defaults += u32::from(kind == "defaults");
            if name == "defaults" && defaults > 1 {
                name = format!("defaults #{defaults}");
            }
            // The order of sections matters only in which `defaults` a proxy follows.
            if matches!(kind, "frontend" | "backend" | "listen") {
                hashes.iter_mut().for_each(|hash| hash.update(defaults.to_be_bytes()));
            }
        }
        add_line(&mut hashes[0], &words);
        if !(kind == "global" && NAMING.contains(&keyword)
            || kind == "peers" && MEMBERS.contains(&keyword))
        {
            add_line(
                &mut hashes[1],
                &words.iter().map(|it| without_own(it, own)).collect::<Vec<_>>(),
            );
        }
    }
    close(name, hashes);
    items
}

/// The paths of the certificates that each node obtains for itself by ACME.
fn renewed(config: &Config) -> HashSet<&Path> {
    let files: HashSet<&Path> = config.managed.iter().map(|it| it.file.as_path()).collect();
    let binds = config.proxies.iter().flat_map(|it| &it.binds).filter_map(|it| it.tls.as_ref());
    let renewed = binds.flat_map(|it| &it.certificates).filter(|it| {
        let file = config.other_paths.get(&it.file).unwrap_or(&it.file);
        it.managed.is_some() || files.contains(file.as_path())
    });
    let paths: Vec<_> = renewed.map(|it| it.path.as_path()).collect();
    files.into_iter().chain(paths).collect()
}

/// Of the certificates and CRLs in a file. Private keys are left out.
fn of_pem(pem: &[u8]) -> Digest {
    let blocks = ["CERTIFICATE", "X509 CRL"].into_iter().flat_map(|label| x509::blocks(pem, label));
    finish(blocks.fold(Sha256::new(), Sha256::chain_update))
}

async fn of_list(list: &Reference) -> Digest {
    let mut hash = ListHash::default();
    for entry in list.entries() {
        hash.add(&entry.key, entry.value().as_deref());
        consume_budget().await;
    }
    hash.finish()
}

/// The digest of a list. The order counts in a map, where the first match wins, and not in an ACL.
#[derive(Default)]
struct ListHash {
    map: Sha256,
    patterns: u64,
}

impl ListHash {
    fn add(&mut self, key: &str, value: Option<&str>) {
        match value {
            Some(value) => add_line(&mut self.map, &[key, value]),
            None => self.patterns = self.patterns.wrapping_add(Digest::of(&Sha256::digest(key)).0),
        }
    }

    fn finish(self) -> Digest {
        finish(self.map.chain_update(self.patterns.to_be_bytes()))
    }
}

#[cfg(test)]
mod tests;
