//! The certificates, CA files and CRLs of the running configuration, and their replacement by commands and by ACME.

pub(crate) mod ocsp;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, MutexGuard};

use control::proxy::LoadedList;
use haproxy_cfg::Memory;
use haproxy_cfg::model::bind::{Bind, Certificate, PemFile, ServerTls};
use haproxy_cfg::model::certificates::{Selection, StoredCertificate};
use haproxy_cfg::model::server::{ClientTls, Server};
use haproxy_cfg::model::{Config, Global, Proxy};
use proxy_core::state::Process;
use proxy_io::lock::lock;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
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

/// Calls `found` for each use of the files of one kind, or only of the one with this name.
struct Visitor<'a, F> {
    kind: Kind,
    name: Option<&'a str>,
    found: F,
}

impl<F: FnMut(&str, &Arc<[u8]>)> Visitor<'_, F> {
    fn config(&mut self, config: &Config) {
        let defaults = match self.kind {
            Kind::Certificate => None,
            Kind::CaFile => Some(&config.default_files.ca_files),
            Kind::CrlFile => Some(&config.default_files.crl_files),
        };
        defaults.into_iter().flatten().for_each(|(path, pem)| self.file(path, pem));
        self.lines(config);
    }

    /// All `bind`, `server` and `peer` lines.
    fn lines(&mut self, config: &Config) {
        for section in &config.peers {
            self.binds(&section.binds);
            section
                .peers
                .iter()
                .filter_map(|it| it.tls.as_deref())
                .for_each(|tls| self.client(tls));
        }
        config.forwards.iter().for_each(|section| self.binds(&section.binds));
        let rings = config.rings.iter().flat_map(|ring| &ring.servers);
        rings.filter_map(|it| it.tls.as_deref()).for_each(|tls| self.client(tls));
        config.proxies.iter().for_each(|proxy| self.proxy(proxy));
    }

    fn proxy(&mut self, proxy: &Proxy) {
        self.binds(&proxy.binds);
        proxy.server_lines().filter_map(|it| it.tls.as_deref()).for_each(|tls| self.client(tls));
    }

    fn binds(&mut self, binds: &[Bind]) {
        for tls in binds.iter().filter_map(|bind| bind.tls.as_deref()) {
            if self.kind == Kind::Certificate {
                let selected =
                    tls.certificates.select(self.name.map_or(Selection::All, Selection::Named));
                selected.into_iter().for_each(|(_, it)| self.certificate(it));
                continue;
            }
            self.trust([&tls.ca_file, &tls.ca_verify_file], &tls.crl_file);
            let lines = tls.certificates.select(Selection::WithOptions);
            for own in lines.into_iter().filter_map(|(_, it)| it.settings.as_ref()) {
                self.trust([&own.ca_file, &own.ca_verify_file], &own.crl_file);
            }
        }
    }

    fn client(&mut self, tls: &ClientTls) {
        match self.kind {
            Kind::Certificate => tls.certificate.iter().for_each(|it| self.certificate(it)),
            _ => self.trust([&tls.ca_file, &None], &tls.crl_file),
        }
    }

    fn certificate(&mut self, certificate: &Certificate) {
        self.file(&certificate.path.to_string_lossy(), &certificate.pem);
    }

    fn trust(&mut self, ca_files: [&Option<PemFile>; 2], crl_file: &Option<PemFile>) {
        let files = if self.kind == Kind::CaFile { ca_files } else { [crl_file, &None] };
        files.into_iter().flatten().for_each(|file| self.file(&file.path, &file.pem));
    }

    fn file(&mut self, path: &str, pem: &Arc<[u8]>) {
        if self.name.is_none_or(|name| name == path) {
            (self.found)(path, pem);
        }
    }
}

/// Files that the configuration uses.
pub(crate) fn used(config: &Config, kind: Kind) -> BTreeMap<String, Arc<[u8]>> {
    let mut all = BTreeMap::new();
    let found = |path: &str, pem: &Arc<[u8]>| drop(all.insert(path.to_owned(), Arc::clone(pem)));
    Visitor { kind, name: None, found }.config(config);
    all
}

/// One of the files that the configuration uses.
pub(crate) fn find_used(config: &Config, kind: Kind, name: &str) -> Option<Arc<[u8]>> {
    let mut last = None;
    let found = |_: &str, pem: &Arc<[u8]>| last = Some(Arc::clone(pem));
    Visitor { kind, name: Some(name), found }.config(config);
    last
}

/// All loaded files, whether the configuration uses them or not.
pub(crate) fn loaded(config: &Config, store: &PemStore, kind: Kind) -> BTreeMap<String, Arc<[u8]>> {
    let mut all = store.unused.clone();
    if kind == Kind::Certificate {
        let stored = config.stored_certificates.iter();
        all.extend(stored.map(|(name, it)| (name.to_string(), Arc::clone(&it.certificate.pem))));
    }
    all.extend(used(config, kind));
    all
}

/// The entry of [`Config::stored_certificates`] for a file.
pub(crate) fn find_stored<'a>(
    config: &'a Config,
    kind: Kind,
    name: &str,
) -> Option<&'a StoredCertificate> {
    config.stored_certificates.get(name).filter(|_| kind == Kind::Certificate)
}

/// Changes the entry of [`Config::stored_certificates`] with this name, if there is one.
pub(crate) fn change_stored(
    config: &mut Config,
    name: &str,
    change: impl FnOnce(&mut Certificate),
) {
    let Some(stored) = config.stored_certificates.get(name) else { return };
    let mut certificate = Certificate::clone(&stored.certificate);
    change(&mut certificate);
    if certificate != *stored.certificate {
        let new = StoredCertificate::new(certificate, stored.jwt.is_some());
        Arc::make_mut(&mut config.stored_certificates).insert(name.into(), new);
    }
}

/// The revocation lists that a configuration uses.
pub fn revocation_lists(config: &Config) -> Vec<LoadedList> {
    let mut all = Vec::new();
    for (path, pem) in used(config, Kind::CrlFile) {
        for der in x509::blocks(&pem, "X509 CRL") {
            let Some(list) = RevocationList::parse(&der) else { continue };
            let Some(since) = x509::seconds(list.since) else { continue };
            all.push(LoadedList {
                path: path.as_str().into(),
                issuer: list.name.canonical(),
                since,
            });
        }
    }
    all
}

/// An in-memory file system for parsing these words from an API client. It holds the loaded CA and CRL files, and the
/// loaded certificates that they name.
pub(crate) fn memory_files<'a>(
    config: &Config,
    stores: &mut PemStores,
    words: impl Iterator<Item = &'a str>,
) -> Memory {
    let mut files = Memory::new();
    for word in words {
        let path = haproxy_cfg::resolve_path(config.global.crt_base.as_ref(), word);
        let (kind, name) = (Kind::Certificate, path.to_string_lossy());
        if let Some(pem) = current(config, stores.of(kind), kind, &name) {
            files = files.with(&path, &*pem);
        }
    }
    for kind in [Kind::CaFile, Kind::CrlFile] {
        let unused = stores.of(kind).unused.clone();
        for (path, pem) in unused.into_iter().chain(used(config, kind)) {
            files = files.with(path, &*pem);
        }
    }
    files
}

/// The current content of a file, whether the configuration uses it or not. [`memory_files`] cannot provide it if the
/// same path is both a certificate and a `ca-file`, because the two are replaced independently.
pub(crate) fn current(
    config: &Config,
    store: &PemStore,
    kind: Kind,
    name: &str,
) -> Option<Arc<[u8]>> {
    let stored = || Some(Arc::clone(&find_stored(config, kind, name)?.certificate.pem));
    find_used(config, kind, name).or_else(stored).or_else(|| store.unused.get(name).cloned())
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
        let unused = &mut stores.of(kind).unused;
        let found =
            |path: &str, pem: &Arc<[u8]>| drop(unused.insert(path.to_owned(), Arc::clone(pem)));
        Visitor { kind, name: None, found }.client(tls);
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
        if it.path.to_string_lossy() == path {
            it.pem = Arc::clone(pem);
        }
    };
    let replace_in_options = |line: &Certificate| {
        let old = line.settings.as_deref()?;
        let mut named = [&old.ca_file, &old.ca_verify_file, &old.crl_file].into_iter().flatten();
        let mut own = named.any(|file| *file.path == *path).then(|| old.clone())?;
        match kind {
            Kind::CrlFile => file(&mut own.crl_file),
            _ => [&mut own.ca_file, &mut own.ca_verify_file].into_iter().for_each(file),
        }
        Some(Certificate { settings: Some(Arc::new(own)), ..line.clone() })
    };
    let replace_in_bind = |tls: &mut ServerTls| {
        match kind {
            Kind::Certificate => {
                let new =
                    |old: &Certificate| Some(Certificate { pem: Arc::clone(pem), ..old.clone() });
                return tls.certificates.replace(Selection::Named(path), new);
            }
            Kind::CaFile => [&mut tls.ca_file, &mut tls.ca_verify_file].into_iter().for_each(file),
            Kind::CrlFile => file(&mut tls.crl_file),
        }
        tls.certificates.replace(Selection::WithOptions, replace_in_options);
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
    if kind == Kind::Certificate {
        change_stored(config, path, |it| it.pem = Arc::clone(pem));
    }
    let mut count = 0;
    Visitor { kind, name: Some(path), found: |_: &str, _: &Arc<[u8]>| count += 1 }.lines(config);
    for proxy in &mut config.proxies {
        let mut is_used = false;
        Visitor { kind, name: Some(path), found: |_: &str, _: &Arc<[u8]>| is_used = true }
            .proxy(proxy);
        if !is_used {
            continue;
        }
        let proxy = Arc::make_mut(proxy);
        proxy.binds.iter_mut().filter_map(|bind| bind.tls.as_deref_mut()).for_each(replace_in_bind);
        let servers = proxy
            .servers
            .iter_mut()
            .chain(&mut proxy.server_templates)
            .filter(|server| server.tls.is_some());
        servers
            .filter_map(|server| Arc::make_mut(server).tls.as_deref_mut())
            .for_each(replace_in_server);
    }
    for section in &mut config.peers {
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
        replace_in_bind(tls);
    }
    let rings = config.rings.iter_mut().flat_map(|ring| &mut ring.servers);
    for tls in rings.filter_map(|server| server.tls.as_deref_mut()) {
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
        let stored = config.stored_certificates.values().map(|it| &*it.certificate);
        let stored = stored.filter(|it| it.managed.as_ref().is_some_and(|own| own.file == file));
        let names: BTreeSet<_> = in_use(config, file).chain(stored).map(name).collect();
        for name in &names {
            replace(config, Kind::Certificate, name, &pem);
            // The old OCSP response does not apply to the new certificate.
            ocsp::replace(config, name, None, |_| true);
        }
    })
}

/// The uses of this certificate file on all `bind` and `server` lines, including lines that only name the file or its
/// directory.
pub(crate) fn in_use<'a>(
    config: &'a Config,
    file: &'a Path,
) -> impl Iterator<Item = &'a Certificate> {
    let is_match = move |it: &&Certificate| match &it.managed {
        Some(own) => own.file == file,
        None => it.file == file || config.other_paths.get(&it.file).is_some_and(|it| it == file),
    };
    all_in_use(config).filter(is_match)
}

/// Every use of a certificate on a `bind` or `server` line.
pub(crate) fn all_in_use(config: &Config) -> impl Iterator<Item = &Certificate> {
    let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    let binds = binds.chain(config.peers.iter().flat_map(|section| &section.binds));
    let binds = binds.chain(config.forwards.iter().flat_map(|section| &section.binds));
    let of_binds = binds.filter_map(|bind| bind.tls.as_ref()).flat_map(|tls| &tls.certificates);
    let servers =
        config.proxies.iter().flat_map(|proxy| proxy.server_lines()).map(|it| it.tls.as_deref());
    let peers = config.peers.iter().flat_map(|section| &section.peers).map(|it| it.tls.as_deref());
    let rings = config.rings.iter().flat_map(|ring| &ring.servers).map(|it| it.tls.as_deref());
    let of_servers = servers.chain(peers).chain(rings).filter_map(|tls| tls?.certificate.as_ref());
    of_binds.map(|it| &**it).chain(of_servers)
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
        ocsp::replace(&mut new, "/a", None, |_| true);
        let [old, new] =
            [&old, &new].map(|it| &it.proxies[0].binds[0].tls.as_ref().unwrap().certificates);
        assert!(old[0] != new[0] && Arc::ptr_eq(&old[1], &new[1]));
        let indexes = |selection| Vec::from_iter(new.select(selection).iter().map(|it| it.0));
        assert_eq!([Selection::Named("/a"), Selection::WithOptions].map(indexes), [[0], [1]]);
        assert_eq!(["/list", "/other"].map(|list| new.last_line(list)), [2, 0]);
    }
}
