//! The certificates, CA files and CRLs of the running configuration, and their replacement by commands and by ACME.

pub(crate) mod ocsp;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::path::Path;
use std::sync::{Arc, MutexGuard};

use haproxy_cfg::Memory;
use haproxy_cfg::model::bind::{Certificate, CrtListOptions, PemFile, ServerTls};
use haproxy_cfg::model::section::Peers;
use haproxy_cfg::model::server::{ClientTls, Server};
use haproxy_cfg::model::{Config, Global, Proxy};
use proxy_core::state::Process;
use proxy_io::lock::lock;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use status::proxy::LoadedList;
use x509::RevocationList;

use crate::running::Running;

pub(crate) const KINDS: [Kind; 3] = [Kind::Certificate, Kind::CaFile, Kind::CrlFile];

/// The kind of a PEM file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `crt`
    Certificate,
    /// `ca-file`
    CaFile,
    /// `crl-file`
    CrlFile,
}

/// One store for each [`Kind`], with the files that the configuration does not reference.
#[derive(Debug, Default)]
pub(crate) struct PemStores([PemStore; 3]);

#[derive(Debug, Default)]
pub(crate) struct PemStore {
    /// Files that API clients created, or whose configuration lines they removed. They are kept although unused.
    pub(crate) unused: BTreeMap<String, Arc<[u8]>>,
    /// The OCSP responses of such certificates.
    pub(crate) responses: BTreeMap<String, Option<Arc<[u8]>>>,
    /// The `ocsp-update` setting of certificates whose lines API clients removed.
    pub(crate) ocsp_updates: BTreeMap<String, bool>,
    /// Replacements staged by `set`, until `commit` or `abort`. There is one per file, so an abandoned transaction does
    /// not block other files.
    pub(crate) drafts: BTreeMap<String, Draft>,
}

#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) pem: Arc<[u8]>,
    /// The OCSP response, if one was staged too (`set ssl cert ….ocsp`).
    pub(crate) response: Option<Arc<[u8]>>,
}

impl PemStore {
    /// Starts or continues a transaction on a file. Returns its draft and `created` or `updated`.
    pub(crate) fn draft(&mut self, path: &str, pem: Arc<[u8]>) -> (&mut Draft, &'static str) {
        let done = if self.drafts.contains_key(path) { "updated" } else { "created" };
        let new = || Draft { pem, response: None };
        (self.drafts.entry(path.to_owned()).or_insert_with(new), done)
    }
}

impl PemStores {
    /// Locks the stores of the process.
    pub(crate) fn lock(process: &Process) -> MutexGuard<'_, Self> {
        lock(process.extension())
    }

    pub(crate) fn of(&mut self, kind: Kind) -> &mut PemStore {
        &mut self.0[kind as usize]
    }
}

/// How responses refer to a kind of file.
pub(crate) struct Labels {
    /// The keyword in commands, such as `ca-file` in `new ssl ca-file`.
    pub(crate) command: &'static str,
    pub(crate) plain: &'static str,
    pub(crate) transaction: &'static str,
}

impl Kind {
    /// `certificate`, `CA file` or `CRL file`
    pub(crate) fn name(self) -> &'static str {
        self.labels().plain
    }

    pub(crate) fn labels(self) -> Labels {
        let words = |command, plain, transaction| Labels { command, plain, transaction };
        match self {
            Self::Certificate => words("cert", "certificate", "Transaction %d for certificate"),
            Self::CaFile => words("ca-file", "CA file", "transaction %d for CA"),
            Self::CrlFile => words("crl-file", "CRL file", "transaction %d for CRL"),
        }
    }

    /// Whether `pem` contains an object of this kind.
    pub(crate) fn is_present_in(self, pem: &[u8]) -> bool {
        match self {
            Self::CrlFile => CertificateRevocationListDer::pem_slice_iter(pem).next(),
            _ => return CertificateDer::pem_slice_iter(pem).next().is_some_and(|it| it.is_ok()),
        }
        .is_some_and(|it| it.is_ok())
    }
}

fn visit_server_tls(tls: &ServerTls, kind: Kind, found: &mut impl FnMut(&Path, &Arc<[u8]>)) {
    let mut file = |file: &Option<PemFile>| {
        if let Some(file) = file {
            found(Path::new(&*file.path), &file.pem);
        }
    };
    let own = tls.certificates.iter().filter_map(|it| it.settings.as_ref());
    match kind {
        Kind::Certificate => {
            tls.certificates.iter().for_each(|it| found(&it.path, &it.pem));
        }
        Kind::CaFile => {
            file(&tls.ca_file);
            file(&tls.ca_verify_file);
            own.flat_map(|own| [&own.ca_file, &own.ca_verify_file]).for_each(file);
        }
        Kind::CrlFile => {
            file(&tls.crl_file);
            own.for_each(|own| file(&own.crl_file));
        }
    }
}

fn visit_client_tls(tls: &ClientTls, kind: Kind, found: &mut impl FnMut(&Path, &Arc<[u8]>)) {
    let file = match kind {
        Kind::Certificate => {
            if let Some(it) = &tls.certificate {
                found(&it.path, &it.pem);
            }
            return;
        }
        Kind::CaFile => &tls.ca_file,
        Kind::CrlFile => &tls.crl_file,
    };
    if let Some(file) = file {
        found(Path::new(&*file.path), &file.pem);
    }
}

fn visit_proxy(proxy: &Proxy, kind: Kind, found: &mut impl FnMut(&Path, &Arc<[u8]>)) {
    let binds = proxy.binds.iter().filter_map(|bind| bind.tls.as_deref());
    binds.for_each(|tls| visit_server_tls(tls, kind, found));
    let servers = proxy.servers.iter().filter_map(|server| server.tls.as_deref());
    servers.for_each(|tls| visit_client_tls(tls, kind, found));
}

fn visit_peers(section: &Peers, kind: Kind, found: &mut impl FnMut(&Path, &Arc<[u8]>)) {
    let binds = section.binds.iter().filter_map(|bind| bind.tls.as_deref());
    binds.for_each(|tls| visit_server_tls(tls, kind, found));
    let peers = section.peers.iter().filter_map(|peer| peer.tls.as_deref());
    peers.for_each(|tls| visit_client_tls(tls, kind, found));
}

/// Whether API clients know this file as `name`. This is cheap enough to repeat for thousands of certificates.
pub(crate) fn is_named(path: &Path, name: &str) -> bool {
    path.as_os_str() == name || !name.is_ascii() && path.to_string_lossy() == name
}

/// Files that the configuration uses.
pub(crate) fn used(config: &Config, kind: Kind) -> BTreeMap<String, Arc<[u8]>> {
    let mut all = BTreeMap::new();
    visit_config(config, kind, |path, pem| {
        all.insert(path.to_string_lossy().into_owned(), Arc::clone(pem));
    });
    all
}

/// One of the files that the configuration uses.
pub(crate) fn find_used(config: &Config, kind: Kind, name: &str) -> Option<Arc<[u8]>> {
    let mut found = None;
    visit_config(config, kind, |path, pem| {
        if is_named(path, name) {
            found = Some(Arc::clone(pem));
        }
    });
    found
}

fn visit_config(config: &Config, kind: Kind, mut found: impl FnMut(&Path, &Arc<[u8]>)) {
    let defaults = match kind {
        Kind::Certificate => None,
        Kind::CaFile => Some(&config.default_files.ca_files),
        Kind::CrlFile => Some(&config.default_files.crl_files),
    };
    for (path, pem) in defaults.into_iter().flatten() {
        found(Path::new(&**path), pem);
    }
    config.peers.iter().for_each(|section| visit_peers(section, kind, &mut found));
    let forwards = config.forwards.iter().flat_map(|section| &section.binds);
    forwards
        .filter_map(|bind| bind.tls.as_deref())
        .for_each(|tls| visit_server_tls(tls, kind, &mut found));
    let rings = config.rings.iter().flat_map(|ring| &ring.servers);
    rings
        .filter_map(|it| it.tls.as_deref())
        .for_each(|tls| visit_client_tls(tls, kind, &mut found));
    config.proxies.iter().for_each(|proxy| visit_proxy(proxy, kind, &mut found));
}

/// The revocation lists that a configuration uses.
pub fn revocation_lists(config: &Config) -> Vec<LoadedList> {
    let mut all = Vec::new();
    for (path, pem) in used(config, Kind::CrlFile) {
        for der in x509::blocks(&pem, "X509 CRL") {
            let Some(list) = RevocationList::parse(&der) else { continue };
            let Some(since) = x509::seconds(list.since) else { continue };
            all.push(LoadedList { path: path.as_str().into(), issuer: list.name.plain(), since });
        }
    }
    all
}

/// An in-memory file system for parsing these words from an API client. It holds the loaded CA and CRL files, and the
/// loaded certificates that they may name.
pub(crate) fn memory_files<'a>(
    config: &Config,
    stores: &mut PemStores,
    words: impl Iterator<Item = &'a str>,
) -> Memory {
    let names = words.filter_map(|word| Path::new(word).file_name());
    let names: Vec<_> = names.map(OsStr::as_encoded_bytes).collect();
    let mut named = BTreeMap::new();
    for kind in KINDS {
        let mut found = |path: &Path, pem: &Arc<[u8]>| {
            let bytes = path.as_os_str().as_encoded_bytes();
            let is_named = || !bytes.is_ascii() || names.iter().any(|name| bytes.ends_with(name));
            if kind != Kind::Certificate || is_named() {
                named.insert(path.to_string_lossy().into_owned(), Arc::clone(pem));
            }
        };
        stores.of(kind).unused.iter().for_each(|(path, pem)| found(Path::new(path), pem));
        visit_config(config, kind, &mut found);
    }
    named.into_iter().fold(Memory::new(), |files, (path, pem)| files.with(path, &*pem))
}

/// The current content of a file, whether the configuration uses it or not. [`memory_files`] cannot provide it if the
/// same path is both a certificate and a `ca-file`, because the two are replaced independently.
pub(crate) fn current(
    config: &Config,
    store: &PemStore,
    kind: Kind,
    name: &str,
) -> Option<Arc<[u8]>> {
    find_used(config, kind, name).or_else(|| store.unused.get(name).cloned())
}

/// A `global` section with `crt-base` and `ca-base`, so that paths in an API client's line resolve as in the
/// configuration.
pub(crate) fn base_directives(global: &Global) -> String {
    let all = [("crt-base", &global.crt_base), ("ca-base", &global.ca_base)];
    let lines = all.into_iter().filter_map(|(word, folder)| {
        Some(format!("    {word} '{}'\n", folder.as_ref()?.display()))
    });
    format!("global\n{}", lines.collect::<String>())
}

/// Keeps the TLS files of a server that is being deleted.
pub(crate) fn keep_server_files(server: &Server, stores: &mut PemStores) {
    let Some(tls) = &server.tls else { return };
    for kind in KINDS {
        visit_client_tls(tls, kind, &mut |path, pem| {
            stores.of(kind).unused.insert(path.to_string_lossy().into_owned(), Arc::clone(pem));
        });
    }
}

/// Keeps the files named by the options of a `crt-list` line, because a line is changed by deleting it and adding it
/// again.
pub(crate) fn keep_crt_list_files(line: &Certificate, stores: &mut PemStores) {
    let Some(own) = &line.settings else { return };
    let ca_files = [&own.ca_file, &own.ca_verify_file].map(|it| (Kind::CaFile, it));
    for (kind, file) in ca_files.into_iter().chain([(Kind::CrlFile, &own.crl_file)]) {
        let file = file.iter().map(|it| (it.path.to_string(), Arc::clone(&it.pem)));
        stores.of(kind).unused.extend(file);
    }
}

/// Replaces the content of a file in all lines that reference it. Returns the number of references.
pub(crate) fn replace(config: &mut Config, kind: Kind, path: &str, pem: &Arc<[u8]>) -> usize {
    let file = |file: &mut Option<PemFile>| {
        if let Some(file) = file.as_mut().filter(|file| *file.path == *path) {
            file.pem = Arc::clone(pem);
        }
    };
    let certificate = |it: &mut Certificate| {
        if is_named(&it.path, path) {
            it.pem = Arc::clone(pem);
        }
    };
    let replace_in_bind = |tls: &mut ServerTls| {
        match kind {
            Kind::Certificate => {
                let named = tls.certificates.iter_mut().filter(|it| is_named(&it.path, path));
                return named.map(Arc::make_mut).for_each(certificate);
            }
            Kind::CaFile => {
                file(&mut tls.ca_file);
                file(&mut tls.ca_verify_file);
            }
            Kind::CrlFile => file(&mut tls.crl_file),
        }
        let names_it = |own: &CrtListOptions| {
            let named = [&own.ca_file, &own.ca_verify_file, &own.crl_file];
            named.into_iter().flatten().any(|file| *file.path == *path)
        };
        let lines =
            tls.certificates.iter_mut().filter(|it| it.settings.as_deref().is_some_and(names_it));
        for own in lines.filter_map(|it| Arc::make_mut(it).settings.as_mut()) {
            match kind {
                Kind::Certificate => {}
                Kind::CaFile => {
                    let own = Arc::make_mut(own);
                    file(&mut own.ca_file);
                    file(&mut own.ca_verify_file);
                }
                Kind::CrlFile => file(&mut Arc::make_mut(own).crl_file),
            }
        }
    };
    let replace_in_server = |tls: &mut ClientTls| match kind {
        Kind::Certificate => tls.certificate.iter_mut().for_each(certificate),
        Kind::CaFile => file(&mut tls.ca_file),
        Kind::CrlFile => file(&mut tls.crl_file),
    };
    let default = match kind {
        Kind::Certificate => None,
        Kind::CaFile => config.default_files.ca_files.get_mut(path),
        Kind::CrlFile => config.default_files.crl_files.get_mut(path),
    };
    if let Some(default) = default {
        *default = Arc::clone(pem);
    }
    let mut count = 0;
    for proxy in &mut config.proxies {
        let before = count;
        visit_proxy(proxy, kind, &mut |found, _| count += usize::from(is_named(found, path)));
        if count == before {
            continue;
        }
        let proxy = Arc::make_mut(proxy);
        proxy.binds.iter_mut().filter_map(|bind| bind.tls.as_deref_mut()).for_each(replace_in_bind);
        let servers = proxy.servers.iter_mut().filter(|server| server.tls.is_some());
        servers
            .filter_map(|server| Arc::make_mut(server).tls.as_deref_mut())
            .for_each(replace_in_server);
    }
    for section in &mut config.peers {
        visit_peers(section, kind, &mut |found, _| count += usize::from(is_named(found, path)));
        section
            .binds
            .iter_mut()
            .filter_map(|bind| bind.tls.as_deref_mut())
            .for_each(replace_in_bind);
        section
            .peers
            .iter_mut()
            .filter_map(|peer| peer.tls.as_deref_mut())
            .for_each(replace_in_server);
    }
    let forwards = config.forwards.iter_mut().flat_map(|section| &mut section.binds);
    for tls in forwards.filter_map(|bind| bind.tls.as_deref_mut()) {
        visit_server_tls(tls, kind, &mut |found, _| count += usize::from(is_named(found, path)));
        replace_in_bind(tls);
    }
    let rings = config.rings.iter_mut().flat_map(|ring| &mut ring.servers);
    for tls in rings.filter_map(|server| server.tls.as_deref_mut()) {
        visit_client_tls(tls, kind, &mut |found, _| count += usize::from(is_named(found, path)));
        replace_in_server(tls);
    }
    count
}

/// Installs a newly issued ACME certificate in all lines that use `file`.
///
/// # Errors
/// The certificate cannot be used.
pub(crate) fn install(proxy: &dyn Running, file: &Path, pem: &str) -> Result<(), String> {
    let pem = Arc::from(pem.as_bytes());
    // A removed line may be added again.
    let generation = proxy.generation();
    let mut stores = PemStores::lock(&generation.process);
    let store = stores.of(Kind::Certificate);
    for managed in generation.config.managed.iter().filter(|it| it.file == file) {
        let name = managed.name.to_string_lossy();
        if let Some(kept) = store.unused.get_mut(&*name) {
            *kept = Arc::clone(&pem);
            store.responses.remove(&*name);
        }
    }
    drop(stores);
    proxy.modify_config(&mut |config| {
        // Lines may refer to the file by several names: through a `crt-store`, or with an extra slash.
        let name = |it: &Certificate| it.path.to_string_lossy().into_owned();
        let names: BTreeSet<_> = in_use(config, file).map(name).collect();
        for name in &names {
            replace(config, Kind::Certificate, name, &pem);
        }
        // The old OCSP response does not apply to the new certificate.
        ocsp::replace(config, None, |it| names.contains(&name(it)));
    })
}

/// The uses of this certificate file on all `bind` and `server` lines, including lines that only name the file or its
/// directory.
pub(crate) fn in_use<'a>(
    config: &'a Config,
    file: &'a Path,
) -> impl Iterator<Item = &'a Certificate> {
    let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    let binds = binds.chain(config.peers.iter().flat_map(|section| &section.binds));
    let binds = binds.chain(config.forwards.iter().flat_map(|section| &section.binds));
    let of_binds = binds.filter_map(|bind| bind.tls.as_ref()).flat_map(|tls| &tls.certificates);
    let servers =
        config.proxies.iter().flat_map(|proxy| &proxy.servers).map(|it| it.tls.as_deref());
    let peers = config.peers.iter().flat_map(|section| &section.peers).map(|it| it.tls.as_deref());
    let rings = config.rings.iter().flat_map(|ring| &ring.servers).map(|it| it.tls.as_deref());
    let of_servers = servers.chain(peers).chain(rings).filter_map(|tls| tls?.certificate.as_ref());
    let is_it = move |it: &&Certificate| match &it.managed {
        Some(own) => own.file == file,
        None => it.file == file || config.other_paths.get(&it.file).is_some_and(|it| it == file),
    };
    of_binds.map(|it| &**it).chain(of_servers).filter(is_it)
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::Options;

    use super::*;

    #[test]
    fn a_command_copies_only_the_certificate_that_it_changes() {
        let pem = "-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n";
        let here =
            Memory::new().with("/a", pem).with("/b", pem).with("/list", "/a\n/b [alpn h2]\n");
        let here = here.with("/cfg", "frontend f\n bind :443 ssl crt-list /list\n");
        let old = haproxy_cfg::load(&["/cfg".into()], &Options::default(), &here).config.unwrap();
        let mut new = old.clone();
        replace(&mut new, Kind::Certificate, "/a", &Arc::from(*b"new"));
        ocsp::replace(&mut new, None, |it| it.path == Path::new("/a"));
        let [old, new] =
            [&old, &new].map(|it| &it.proxies[0].binds[0].tls.as_ref().unwrap().certificates);
        assert!(old[0] != new[0] && Arc::ptr_eq(&old[1], &new[1]));
    }
}
