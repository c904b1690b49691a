//! Commands that replace certificates, authorities and revocation lists: what a client sends is kept until
//! it says `commit`, and then the running configuration gets it as by a reload.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use haproxy_cfg::Memory;
use haproxy_cfg::model::bind::{Certificate, OwnTls, PemFile, ServerTls};
use haproxy_cfg::model::section::Peers;
use haproxy_cfg::model::server::{ClientTls, Server};
use haproxy_cfg::model::{Config, Global, Proxy};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use status::proxy::LoadedList;
use x509::{RevocationList, tidy_pem};

use super::command::{Answer, Call};
use crate::state::lock;

/// What a file is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `crt`
    Certificate,
    /// `ca-file`
    Authorities,
    /// `crl-file`
    Revocations,
}

/// Files that are in no line of the configuration, of each [`Kind`].
#[derive(Debug, Default)]
pub(crate) struct Shelves([Shelf; 3]);

#[derive(Debug, Default)]
pub(super) struct Shelf {
    /// Files that clients have brought, and those of lines that clients have removed: they stay when
    /// nobody uses them any more.
    pub(super) unused: BTreeMap<String, Arc<[u8]>>,
    /// The OCSP responses of such certificates.
    pub(super) responses: BTreeMap<String, Option<Arc<[u8]>>>,
    /// `ocsp-update` of certificates whose lines clients have removed.
    pub(super) ocsp_updates: BTreeMap<String, bool>,
    /// What is to replace files (`set`), until `commit` or `abort`. Whoever began one and died holds up nobody who
    /// replaces another file.
    pub(super) drafts: BTreeMap<String, Draft>,
}

#[derive(Debug)]
pub(super) struct Draft {
    pub(super) pem: Arc<[u8]>,
    /// What its authority says of the certificate, if that is new too (`set ssl cert ….ocsp`).
    pub(super) response: Option<Arc<[u8]>>,
}

impl Shelf {
    /// Begins to replace a file, or goes on with that.
    fn draft(&mut self, path: &str, pem: Arc<[u8]>) -> (&mut Draft, &'static str) {
        let done = if self.drafts.contains_key(path) { "updated" } else { "created" };
        let new = || Draft { pem, response: None };
        (self.drafts.entry(path.to_owned()).or_insert_with(new), done)
    }
}

impl Shelves {
    pub(super) fn of(&mut self, kind: Kind) -> &mut Shelf {
        &mut self.0[kind as usize]
    }
}

/// How answers call a file.
struct Words {
    /// `new ssl ca-file`
    command: &'static str,
    plain: &'static str,
    transaction: &'static str,
}

impl Kind {
    /// `certificate`, `CA file` or `CRL file`
    pub(crate) fn name(self) -> &'static str {
        self.words().plain
    }

    fn words(self) -> Words {
        let words = |command, plain, transaction| Words { command, plain, transaction };
        match self {
            Self::Certificate => words("cert", "certificate", "Transaction %d for certificate"),
            Self::Authorities => words("ca-file", "CA file", "transaction %d for CA"),
            Self::Revocations => words("crl-file", "CRL file", "transaction %d for CRL"),
        }
    }

    /// Whether there is such a thing in it.
    fn reads(self, pem: &[u8]) -> bool {
        match self {
            Self::Revocations => CertificateRevocationListDer::pem_slice_iter(pem).next(),
            _ => return CertificateDer::pem_slice_iter(pem).next().is_some_and(|it| it.is_ok()),
        }
        .is_some_and(|it| it.is_ok())
    }
}

fn of_server(tls: &ServerTls, kind: Kind, found: &mut impl FnMut(&str, &Arc<[u8]>)) {
    let mut file = |file: &Option<PemFile>| {
        if let Some(file) = file {
            found(&file.path, &file.pem);
        }
    };
    let own = tls.certificates.iter().filter_map(|it| it.settings.as_ref());
    match kind {
        Kind::Certificate => {
            tls.certificates.iter().for_each(|it| found(&it.path.to_string_lossy(), &it.pem));
        }
        Kind::Authorities => {
            file(&tls.authorities);
            file(&tls.unnamed_authorities);
            own.flat_map(|own| [&own.authorities, &own.unnamed_authorities]).for_each(file);
        }
        Kind::Revocations => {
            file(&tls.revoked);
            own.for_each(|own| file(&own.revoked));
        }
    }
}

fn of_client(tls: &ClientTls, kind: Kind, found: &mut impl FnMut(&str, &Arc<[u8]>)) {
    let file = match kind {
        Kind::Certificate => {
            if let Some(it) = &tls.certificate {
                found(&it.path.to_string_lossy(), &it.pem);
            }
            return;
        }
        Kind::Authorities => &tls.authorities,
        Kind::Revocations => &tls.revoked,
    };
    if let Some(file) = file {
        found(&file.path, &file.pem);
    }
}

fn of_proxy(proxy: &Proxy, kind: Kind, found: &mut impl FnMut(&str, &Arc<[u8]>)) {
    let binds = proxy.binds.iter().filter_map(|bind| bind.tls.as_deref());
    binds.for_each(|tls| of_server(tls, kind, found));
    let servers = proxy.servers.iter().filter_map(|server| server.tls.as_deref());
    servers.for_each(|tls| of_client(tls, kind, found));
}

fn of_peers(section: &Peers, kind: Kind, found: &mut impl FnMut(&str, &Arc<[u8]>)) {
    let binds = section.binds.iter().filter_map(|bind| bind.tls.as_deref());
    binds.for_each(|tls| of_server(tls, kind, found));
    let peers = section.peers.iter().filter_map(|peer| peer.tls.as_deref());
    peers.for_each(|tls| of_client(tls, kind, found));
}

/// Files that the configuration uses.
pub(crate) fn used(config: &Config, kind: Kind) -> BTreeMap<String, Arc<[u8]>> {
    let mut all = BTreeMap::new();
    let mut found = |path: &str, pem: &Arc<[u8]>| {
        all.insert(path.to_owned(), Arc::clone(pem));
    };
    let defaults = match kind {
        Kind::Certificate => None,
        Kind::Authorities => Some(&config.default_files.authorities),
        Kind::Revocations => Some(&config.default_files.revoked),
    };
    for (path, pem) in defaults.into_iter().flatten() {
        found(path, pem);
    }
    config.peers.iter().for_each(|section| of_peers(section, kind, &mut found));
    let forwards = config.forwards.iter().flat_map(|section| &section.binds);
    forwards
        .filter_map(|bind| bind.tls.as_deref())
        .for_each(|tls| of_server(tls, kind, &mut found));
    let rings = config.rings.iter().flat_map(|ring| &ring.servers);
    rings.filter_map(|it| it.tls.as_deref()).for_each(|tls| of_client(tls, kind, &mut found));
    config.proxies.iter().for_each(|proxy| of_proxy(proxy, kind, &mut found));
    all
}

/// The revocation lists that a configuration uses.
pub fn revocation_lists(config: &Config) -> Vec<LoadedList> {
    let mut all = Vec::new();
    for (path, pem) in used(config, Kind::Revocations) {
        for der in x509::blocks(&pem, "X509 CRL") {
            let Some(list) = RevocationList::parse(&der) else { continue };
            let Some(since) = x509::seconds(list.since) else { continue };
            all.push(LoadedList { path: path.as_str().into(), issuer: list.name.plain(), since });
        }
    }
    all
}

pub(crate) const KINDS: [Kind; 3] = [Kind::Certificate, Kind::Authorities, Kind::Revocations];

/// A place to read a line of a client in: it finds the files that are known here, and no others.
pub(super) fn library(config: &Config, shelves: &mut Shelves) -> Memory {
    let mut library = Memory::new();
    for kind in KINDS {
        let unused = shelves.of(kind).unused.clone();
        for (path, pem) in unused.into_iter().chain(used(config, kind)) {
            library = library.with(path, &*pem);
        }
    }
    library
}

/// What a certificate holds now. [`library`] does not tell it where the same file is a `ca-file` too: each of the two
/// is replaced by itself.
pub(super) fn current(config: &Config, shelves: &mut Shelves, path: &str) -> Option<Arc<[u8]>> {
    let pem = used(config, Kind::Certificate).remove(path);
    pem.or_else(|| shelves.of(Kind::Certificate).unused.get(path).cloned())
}

/// What stands before such a line, so that it means the same files as in the configuration.
pub(super) fn bases(global: &Global) -> String {
    let all = [("crt-base", &global.certificate_folder), ("ca-base", &global.authority_folder)];
    let lines = all.into_iter().filter_map(|(word, folder)| {
        Some(format!("    {word} '{}'\n", folder.as_ref()?.display()))
    });
    format!("global\n{}", lines.collect::<String>())
}

/// The files of a server outlive it.
pub(super) fn keep(server: &Server, shelves: &mut Shelves) {
    let Some(tls) = &server.tls else { return };
    for kind in KINDS {
        of_client(tls, kind, &mut |path, pem| {
            shelves.of(kind).unused.insert(path.to_owned(), Arc::clone(pem));
        });
    }
}

/// So do those that the options of a line of a `crt-list` name: to change a line, one deletes it and adds it again.
pub(super) fn keep_named(line: &Certificate, shelves: &mut Shelves) {
    let Some(own) = &line.settings else { return };
    let authorities =
        [&own.authorities, &own.unnamed_authorities].map(|it| (Kind::Authorities, it));
    for (kind, file) in authorities.into_iter().chain([(Kind::Revocations, &own.revoked)]) {
        let file = file.iter().map(|it| (it.path.to_string(), Arc::clone(&it.pem)));
        shelves.of(kind).unused.extend(file);
    }
}

/// Gives all lines that name a file another content. Returns how many there are.
fn replace(config: &mut Config, kind: Kind, path: &str, pem: &Arc<[u8]>) -> usize {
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
    let listening = |tls: &mut ServerTls| {
        match kind {
            Kind::Certificate => {
                let named =
                    tls.certificates.iter_mut().filter(|it| it.path.to_string_lossy() == path);
                named.map(Arc::make_mut).for_each(certificate);
            }
            Kind::Authorities => {
                file(&mut tls.authorities);
                file(&mut tls.unnamed_authorities);
            }
            Kind::Revocations => file(&mut tls.revoked),
        }
        let names_it = |own: &OwnTls| {
            let named = [&own.authorities, &own.unnamed_authorities, &own.revoked];
            named.into_iter().flatten().any(|file| *file.path == *path)
        };
        let lines =
            tls.certificates.iter_mut().filter(|it| it.settings.as_deref().is_some_and(names_it));
        for own in lines.filter_map(|it| Arc::make_mut(it).settings.as_mut()) {
            match kind {
                Kind::Certificate => {}
                Kind::Authorities => {
                    let own = Arc::make_mut(own);
                    file(&mut own.authorities);
                    file(&mut own.unnamed_authorities);
                }
                Kind::Revocations => file(&mut Arc::make_mut(own).revoked),
            }
        }
    };
    let calling = |tls: &mut ClientTls| match kind {
        Kind::Certificate => tls.certificate.iter_mut().for_each(certificate),
        Kind::Authorities => file(&mut tls.authorities),
        Kind::Revocations => file(&mut tls.revoked),
    };
    let default = match kind {
        Kind::Certificate => None,
        Kind::Authorities => config.default_files.authorities.get_mut(path),
        Kind::Revocations => config.default_files.revoked.get_mut(path),
    };
    if let Some(default) = default {
        *default = Arc::clone(pem);
    }
    let mut count = 0;
    for proxy in &mut config.proxies {
        let before = count;
        of_proxy(proxy, kind, &mut |found, _| count += usize::from(found == path));
        if count == before {
            continue;
        }
        let proxy = Arc::make_mut(proxy);
        proxy.binds.iter_mut().filter_map(|bind| bind.tls.as_deref_mut()).for_each(listening);
        let servers = proxy.servers.iter_mut().filter(|server| server.tls.is_some());
        servers.filter_map(|server| Arc::make_mut(server).tls.as_deref_mut()).for_each(calling);
    }
    for section in &mut config.peers {
        of_peers(section, kind, &mut |found, _| count += usize::from(found == path));
        section.binds.iter_mut().filter_map(|bind| bind.tls.as_deref_mut()).for_each(listening);
        section.peers.iter_mut().filter_map(|peer| peer.tls.as_deref_mut()).for_each(calling);
    }
    let forwards = config.forwards.iter_mut().flat_map(|section| &mut section.binds);
    for tls in forwards.filter_map(|bind| bind.tls.as_deref_mut()) {
        of_server(tls, kind, &mut |found, _| count += usize::from(found == path));
        listening(tls);
    }
    let rings = config.rings.iter_mut().flat_map(|ring| &mut ring.servers);
    for tls in rings.filter_map(|server| server.tls.as_deref_mut()) {
        of_client(tls, kind, &mut |found, _| count += usize::from(found == path));
        calling(tls);
    }
    count
}

/// `new ssl cert` and its siblings
pub(super) fn new(call: &mut Call<'_>, kind: Kind) -> Answer {
    let name = call.word(0).to_owned();
    let Words { command, plain, .. } = kind.words();
    if name.is_empty() {
        return Err(format!("'new ssl {command}' expects a filename\n"));
    }
    let mut shelves = lock(&call.world.process.pem_files);
    let shelf = shelves.of(kind);
    if shelf.unused.contains_key(&name) || used(&call.world.config, kind).contains_key(&name) {
        let plain = if kind == Kind::Certificate { "Certificate" } else { plain };
        return Err(format!("{plain} '{name}' already exists!\n"));
    }
    let said = match kind {
        Kind::Certificate => format!("New empty certificate store '{name}'!\n"),
        _ => format!("New {plain} created '{name}'!\n"),
    };
    shelf.unused.insert(name, Arc::from([]));
    Ok(said)
}

/// `set ssl cert` and its siblings. A part may come alone, by the name of its certificate with `.key`, `.ocsp` or
/// `.issuer` behind it or in place of its ending.
pub(super) fn set(call: &mut Call<'_>, kind: Kind) -> Answer {
    let name = call.word(0).to_owned();
    let Words { command, plain, transaction } = kind.words();
    let Some(payload) = call.payload.filter(|_| !name.is_empty()) else {
        let what = if kind == Kind::Certificate { "a certificate" } else { "CAs" };
        return Err(format!("'set ssl {command} expects a filename and {what} as a payload\n"));
    };
    let fails = |why: &str| Err(format!("{why}\nCan't update {name}!\n"));
    let mut shelves = lock(&call.world.process.pem_files);
    let shelf = shelves.of(kind);
    let known = used(&call.world.config, kind);
    let find = |name: &str| known.get(name).or_else(|| shelf.unused.get(name)).cloned();
    let beside = || {
        let (stem, part) = name.rsplit_once('.').filter(|_| kind == Kind::Certificate)?;
        let mut paths = known.keys().chain(shelf.unused.keys()).map(String::as_str);
        let path = match find(stem) {
            Some(_) => stem,
            None => paths.find(|path| Path::new(path).with_extension("") == *stem)?,
        };
        matches!(part, "key" | "ocsp" | "issuer").then_some((path.to_owned(), find(path)?, part))
    };
    let whole = find(&name).map(|pem| (name.clone(), pem, ""));
    let Some((path, before, part)) = whole.or_else(beside) else {
        return fails(&format!(
            "Can't replace a {plain} which is not referenced by the configuration!"
        ));
    };
    let mut response = None;
    let pem = &tidy_pem(payload.as_bytes())[..];
    let before = shelf.drafts.get(&path).map_or(before, |draft| Arc::clone(&draft.pem));
    let new: Vec<u8> = if part == "ocsp" {
        response = super::ocsp::read(payload);
        if response.is_none() {
            return fails("Unable to parse OCSP response.");
        }
        before.to_vec()
    } else if part == "issuer" {
        // It counts only for what it has signed, so it need not wait for `commit`.
        call.world.process.stapling.add_issuer(pem.into());
        before.to_vec()
    } else if part == "key" {
        if PrivateKeyDer::from_pem_slice(pem).is_err() {
            return fails(&format!(
                "unable to load private key from file '{name}'.\nCan't load the payload"
            ));
        }
        [&without_keys(&before), pem].concat()
    } else if !kind.reads(pem) {
        return fails(&match kind {
            Kind::Certificate => {
                format!("unable to load certificate from file '{name}'.\nCan't load the payload")
            }
            _ => "Invalid payload".to_owned(),
        });
    } else if kind == Kind::Certificate {
        let extras = &call.world.config.global.tls.extras;
        extras.skipped(pem).into_iter().for_each(|it| call.world.process.stapling.add_issuer(it));
        extras.complete(pem.to_vec())
    } else {
        pem.to_vec()
    };
    let (draft, done) = shelf.draft(&path, before);
    draft.pem = new.into();
    draft.response = response.or(draft.response.take());
    Ok(format!("{} {path}!\n", transaction.replace("%d", done)))
}

/// `add ssl ca-file`: as `set`, but the authorities of the draft stay, or without one those of the file.
pub(super) fn add_authorities(call: &mut Call<'_>) -> Answer {
    let (kind, name) = (Kind::Authorities, call.word(0));
    let Some(more) = call.payload.filter(|more| kind.reads(&tidy_pem(more.as_bytes()))) else {
        // It says what is wrong.
        return set(call, kind);
    };
    let before = {
        let mut shelves = lock(&call.world.process.pem_files);
        let shelf = shelves.of(kind);
        let known = used(&call.world.config, kind);
        let drafted = shelf.drafts.get(name).map(|draft| &draft.pem);
        drafted.or(known.get(name)).or(shelf.unused.get(name)).cloned().unwrap_or_default()
    };
    let all = format!("{}\n{more}", String::from_utf8_lossy(&before));
    let (words, proxy, world) = (call.words, call.proxy, Arc::clone(&call.world));
    set(&mut Call { words, payload: Some(&all), session: call.session, proxy, world }, kind)
}

/// The certificates of a file.
fn without_keys(pem: &[u8]) -> Vec<u8> {
    let text = String::from_utf8_lossy(pem);
    let mut kept = String::new();
    let mut inside = false;
    for line in text.lines() {
        inside |= line.starts_with("-----BEGIN") && line.ends_with("PRIVATE KEY-----");
        if !inside {
            kept.push_str(line);
            kept.push('\n');
        }
        inside &= !line.starts_with("-----END");
    }
    kept.into_bytes()
}

/// `commit ssl cert` and its siblings
pub(super) fn commit(call: &mut Call<'_>, kind: Kind) -> Answer {
    let name = call.word(0).to_owned();
    if name.is_empty() {
        return Err(format!("'commit ssl {} expects a filename\n", kind.words().command));
    }
    let fails = |why: &str| Err(format!("{why}\nCan't commit {name}!\n"));
    let mut shelves = lock(&call.world.process.pem_files);
    let shelf = shelves.of(kind);
    let Some(Draft { pem, response }) = shelf.drafts.get(&name) else {
        return fails(&match shelf.drafts.keys().next() {
            None => "No ongoing transaction! !".to_owned(),
            Some(other) => format!(
                "The ongoing transaction is about '{other}' but you are trying to set '{name}'"
            ),
        });
    };
    if kind == Kind::Certificate {
        if PrivateKeyDer::from_pem_slice(pem).is_err() {
            return fails("The transaction must contain at least a certificate and a private key!");
        }
        if crate::tls::check_pair(pem).is_err() {
            return fails(&format!(
                "inconsistencies between private key and certificate loaded '{name}'."
            ));
        }
    }
    let mut count = 0;
    if used(&call.world.config, kind).contains_key(&name) {
        let changed = call.proxy.amend(&mut |config| {
            count = replace(config, kind, &name, pem);
            if kind == Kind::Certificate {
                // A response that still fits the certificate gives way only to another one that does.
                let is_it = |it: &Certificate| {
                    let serves = |der: &[u8]| super::ocsp::serves(der, it);
                    it.path.to_string_lossy() == name
                        && (response.as_deref().is_some_and(serves)
                            || !it.response.as_deref().is_some_and(serves))
                };
                super::ocsp::replace(config, response.as_ref(), is_it);
            }
        });
        if let Err(error) = changed {
            return fails(&error);
        }
    }
    if let Some(unused) = shelf.unused.get_mut(&name) {
        *unused = Arc::clone(pem);
        shelf.responses.insert(name.clone(), response.clone());
    }
    shelf.drafts.remove(&name);
    Ok(format!("Committing {name}{}\nSuccess!\n", ".".repeat(count)))
}

/// Gives all lines whose certificate an authority makes for this file the new one.
///
/// # Errors
/// It cannot be used.
pub(crate) fn install(proxy: &dyn super::Running, file: &Path, pem: &str) -> Result<(), String> {
    let pem = Arc::from(pem.as_bytes());
    // A line that was removed may come back.
    let world = proxy.world();
    let mut shelves = lock(&world.process.pem_files);
    let shelf = shelves.of(Kind::Certificate);
    for managed in world.config.managed.iter().filter(|it| it.file == file) {
        let name = managed.name.to_string_lossy();
        if let Some(kept) = shelf.unused.get_mut(&*name) {
            *kept = Arc::clone(&pem);
            shelf.responses.remove(&*name);
        }
    }
    drop(shelves);
    proxy.amend(&mut |config| {
        // Lines may have several names for it: by a `crt-store`, or with a slash more.
        let name = |it: &Certificate| it.path.to_string_lossy().into_owned();
        let names: BTreeSet<_> = crate::acme::in_use(config, file).map(name).collect();
        for name in &names {
            replace(config, Kind::Certificate, name, &pem);
        }
        // What the authority said of the old one does not fit the new one.
        super::ocsp::replace(config, None, |it| names.contains(&name(it)));
    })
}

/// `abort ssl cert` and its siblings
pub(super) fn abort(call: &mut Call<'_>, kind: Kind) -> Answer {
    let name = call.word(0);
    if name.is_empty() {
        return Err(format!("'abort ssl {}' expects a filename\n", kind.words().command));
    }
    let mut shelves = lock(&call.world.process.pem_files);
    let shelf = shelves.of(kind);
    match (shelf.drafts.remove(name), shelf.drafts.keys().next()) {
        (Some(_), _) => Ok(format!("Transaction aborted for certificate '{name}'!\n")),
        (None, None) => Err("No ongoing transaction!\n".to_owned()),
        (None, Some(other)) => Err(format!(
            "The ongoing transaction is about '{other}' but you are trying to abort a transaction for '{name}'\n"
        )),
    }
}

/// `del ssl cert` and its siblings
pub(super) fn delete(call: &mut Call<'_>, kind: Kind) -> Answer {
    let name = call.word(0);
    let Words { command, plain, .. } = kind.words();
    if name.is_empty() {
        let article = if kind == Kind::Certificate { "certificate" } else { plain };
        return Err(format!("'del ssl {command}' expects a {article} name\n"));
    }
    let mut shelves = lock(&call.world.process.pem_files);
    if used(&call.world.config, kind).contains_key(name) {
        let what = format!("{plain} '{name}' in use, can't be deleted!");
        return Err(format!("Can't remove the {plain}: {what}\n\n"));
    }
    shelves.of(kind).responses.remove(name);
    shelves.of(kind).ocsp_updates.remove(name);
    match shelves.of(kind).unused.remove(name) {
        Some(_) if kind == Kind::Certificate => Ok(format!("Certificate '{name}' deleted!\n")),
        Some(_) => Ok(format!("{plain} '{name}' deleted!\n")),
        None => Err(format!("Can't remove the {plain}: {plain} '{name}' doesn't exist!\n\n")),
    }
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::Options;

    use super::*;

    #[test]
    fn an_order_copies_only_the_certificate_that_it_changes() {
        let pem = "-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n";
        let here =
            Memory::new().with("/a", pem).with("/b", pem).with("/list", "/a\n/b [alpn h2]\n");
        let here = here.with("/cfg", "frontend f\n bind :443 ssl crt-list /list\n");
        let old = haproxy_cfg::load(&["/cfg".into()], &Options::default(), &here).config.unwrap();
        let mut new = old.clone();
        replace(&mut new, Kind::Certificate, "/a", &Arc::from(*b"new"));
        crate::api::ocsp::replace(&mut new, None, |it| it.path == Path::new("/a"));
        let [old, new] =
            [&old, &new].map(|it| &it.proxies[0].binds[0].tls.as_ref().unwrap().certificates);
        assert!(old[0] != new[0] && Arc::ptr_eq(&old[1], &new[1]));
    }
}
