//! TLS settings that `bind` and `server` lines share: versions and certificate files.

pub(crate) mod acme;
pub mod algorithms;
pub(crate) mod certificate_chain;
pub(crate) mod crt_store;
pub(crate) mod passphrase;
pub(crate) mod pem;

use std::collections::{HashMap, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use findings::files::ReadError;
use textfile::NulByte;
use x509::pem::{Unusable, require_certificate, require_key};
use x509::{ocsp, tidy_pem};

use self::acme::AcmeOptions;
use self::algorithms::List;
use self::pem::{first_certificate, lacks_root, readable_certificates, without_damaged_blocks};
use crate::Environment;
use crate::diagnostics::{Consistency, Finding, HaproxyLevel, Usage};
use crate::files::inputs;
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::reference::{Entry, entries};
use crate::keyword::value::{CHOICE, FILE, ON, ON_OFF, PROTOCOLS, put, set};
use crate::keyword::{Keyword, Table, field, ignored_option, option, reason};
use crate::model::Config;
use crate::model::bind::{
    Certificate, CrtListEntry, CrtListOptions, DhParameters, PemFile, Versions,
};
use crate::syntax::lexer::Word;
use crate::syntax::reader::Prefix;

/// A line that can restrict TLS versions, ciphers and curves.
pub(crate) trait HasVersions {
    /// The line's restrictions.
    fn limits(&mut self) -> &mut Versions;
}

/// The versions, ciphers and curves of `ssl-default-bind-…` and `ssl-default-server-…` after each `global` section,
/// with that section's index.
#[derive(Default)]
pub(crate) struct Defaults(Vec<(usize, [Versions; 2])>);

impl Defaults {
    /// Records the values after the `global` section at this index.
    pub(crate) fn record(&mut self, index: usize, context: &Context<'_>) {
        self.0.push((index, [context.bind_tls.versions.clone(), context.server_versions.clone()]));
    }

    /// Activates the values for the section at this index. A later `global` section does not replace a value that
    /// the section already has, but provides those that are still unset.
    pub(crate) fn apply(&self, index: usize, context: &mut Context<'_>) {
        let [.., _, (_, last)] = &self.0[..] else { return };
        let earlier = self.0.iter().rfind(|(at, _)| *at < index).map_or(last, |(_, values)| values);
        let active = [&mut context.bind_tls.versions, &mut context.server_versions];
        for ((active, earlier), last) in active.into_iter().zip(earlier).zip(last) {
            *active = Versions {
                without: last.without,
                security_level: last.security_level,
                ..earlier.clone()
            };
            active.fill(last);
        }
    }
}

/// The version, cipher and curve options that `bind`, `server` and `crt-list` lines share.
pub(crate) const fn limits<T: HasVersions>() -> [Keyword<T>; 7] {
    [
        option("ciphers", "<list>", |context, it, args| {
            set(&mut it.limits().ciphers, List::Ciphers.read(args, &mut context.findings))
        }),
        option("ciphersuites", "<list>", |context, it, args| {
            set(&mut it.limits().suites, List::Suites.read(args, &mut context.findings))
        }),
        option("curves", "<list>", |context, it, args| {
            set(&mut it.limits().curves, List::Curves.read(args, &mut context.findings))
        }),
        option("sigalgs", "<list>", |context, it, args| {
            set(&mut it.limits().signatures, List::Signatures.read(args, &mut context.findings))
        }),
        option("client-sigalgs", "<list>", |context, it, args| {
            set(
                &mut it.limits().client_signatures,
                List::Signatures.read(args, &mut context.findings),
            )
        }),
        option("ssl-min-ver", "<version>", |_, it, args| set(&mut it.limits().min, version(args))),
        option("ssl-max-ver", "<version>", |_, it, args| set(&mut it.limits().max, version(args))),
    ]
}

macro_rules! flags {
    ($($name:literal),+) => {
        [$(option($name, "", |_, it, _| {
            version_flag(it.limits(), $name);
            Ok(())
        })),+]
    };
}

/// The legacy version options, which a `crt-list` does not accept.
pub(crate) const fn versions<T: HasVersions>() -> [Keyword<T>; 10] {
    flags!(
        "no-sslv3",
        "no-tlsv10",
        "no-tlsv11",
        "no-tlsv12",
        "no-tlsv13",
        "force-sslv3",
        "force-tlsv10",
        "force-tlsv11",
        "force-tlsv12",
        "force-tlsv13"
    )
}

impl HasVersions for CrtListOptions {
    fn limits(&mut self) -> &mut Versions {
        &mut self.versions
    }
}

/// Options that a line of a `crt-list` may have for its certificate.
static TABLES: Table<CrtListOptions> = &[OPTIONS, &limits(), &acme::acme_options()];

static OPTIONS: &[Keyword<CrtListOptions>] = &[
    field("alpn", PROTOCOLS, |it| &mut it.alpn),
    option("no-alpn", "", |_, it, _| put(&mut it.alpn, Some(Vec::new()))),
    field("verify", CHOICE, |it| &mut it.verify),
    field("ca-file", FILE, |it| &mut it.ca_file),
    field("crl-file", FILE, |it| &mut it.crl_file),
    option("ecdhe", "<curve>", |context, it, args| {
        set(&mut it.versions.curves, List::Curves.read(args, &mut context.findings))
    }),
    ignored_option("allow-0rtt", "").because(reason::EARLY_DATA),
    field("ca-verify-file", FILE, |it| &mut it.ca_verify_file),
    field("no-ca-names", ON, |it| &mut it.no_ca_names),
    ignored_option("npn", "<protocols>").because(reason::NPN),
    field("ocsp-update", ON_OFF, |it| &mut it.ocsp_update),
];

/// The extensions of a certificate's extra files, which are not certificates themselves.
const EXTRA_EXTENSIONS: &[&str] = &["key", "ocsp", "issuer", "sctl"];

/// `ssl-min-ver` and `ssl-max-ver`: 10 to 13, or 3.
pub(crate) fn version(args: &mut Args<'_>) -> Result<u8, Fault> {
    args.choice(&[("SSLv3", 3), ("TLSv1.0", 10), ("TLSv1.1", 11), ("TLSv1.2", 12), ("TLSv1.3", 13)])
}

/// Applies `no-sslv3`, `no-tlsv10`, `force-tlsv12` or a similar option. Returns `false` for any other word.
pub(crate) fn version_flag(versions: &mut Versions, word: &str) -> bool {
    let number = |text: &str| match text {
        "sslv3" => Some(3),
        "tlsv10" => Some(10),
        "tlsv11" => Some(11),
        "tlsv12" => Some(12),
        "tlsv13" => Some(13),
        _ => None,
    };
    if let Some(version) = word.strip_prefix("force-").and_then(number) {
        versions.min = Some(version);
        versions.max = Some(version);
    } else if let Some(version) = word.strip_prefix("no-").and_then(number) {
        match version {
            12 => versions.without[0] = true,
            13 => versions.without[1] = true,
            // Older versions are enabled only by a minimum or maximum version, which overrides these options.
            _ => {}
        }
    } else {
        return false;
    }
    true
}

/// The warning for an option of a line or of `global` that [`Versions::apply_defaults`] has ignored.
pub(crate) fn ignored_version_flag(line: &Word) -> Finding {
    let message = "'no-tlsv12' and 'no-tlsv13' are ignored when combined with 'ssl-min-ver', 'ssl-max-ver' or 'force-tlsv1x'";
    let finding = Finding::warning(Usage::Arguments, message).at(line.span, "");
    finding.help("use only 'ssl-min-ver' and 'ssl-max-ver', here and in 'global'")
}

/// `h2,http/1.1`
pub(crate) fn protocols(args: &mut Args<'_>) -> Result<Vec<Vec<u8>>, Fault> {
    let word = args.need("a comma-separated list of protocols")?;
    Ok(word.text.split(',').filter(|it| !it.is_empty()).map(|it| it.as_bytes().to_vec()).collect())
}

/// Resolves a path against a base such as `crt-base`. The result is also the file's name in the
/// runtime API, so as in HAProxy, it has two slashes if the base ends with one. A name in a
/// `crt-store` (`@web/site`) has no base.
pub fn resolve_path(base: Option<&PathBuf>, path: &str) -> PathBuf {
    match base {
        Some(base) if !path.starts_with(['/', '@']) => format!("{}/{path}", base.display()).into(),
        _ => PathBuf::from(path),
    }
}

/// The locations of the system's CA bundle on common distributions.
const SYSTEM_BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];

/// The directory to which administrators add CAs without rebuilding the bundle. HAProxy reads only this directory.
const SYSTEM_FOLDER: &str = "/etc/ssl/certs";

/// The file name that means the system's trusted CAs.
const SYSTEM: &str = "@system-ca";

/// Whether a `ca-file` at this path is part of the system's trust store.
pub fn is_system_ca(path: &Path) -> bool {
    path.starts_with(SYSTEM_FOLDER) || SYSTEM_BUNDLES.iter().any(|it| path == Path::new(it))
}

/// The system's trusted CAs, as PEM.
pub fn system_cas(environment: &dyn Environment) -> Option<Vec<u8>> {
    // `update-ca-certificates` concatenates any files that it is given, even binary ones.
    let read = |path: &Path| {
        let text = textfile::decode(&environment.read(path).ok()?);
        Some(tidy_pem(&text.unwrap_or_else(NulByte::into_bytes)))
    };
    // A running process stores the CAs under the name `@system-ca`.
    let named = || read(environment.variable("SSL_CERT_FILE")?.as_ref());
    if let Some(all) = read(SYSTEM.as_ref()).or_else(named) {
        return Some(all);
    }
    let bundle = SYSTEM_BUNDLES.into_iter().find_map(|path| read(path.as_ref()));
    let mut all = readable_certificates(&bundle.unwrap_or_default());
    let bare = |pem: &str| x509::verify::certificates(pem.as_bytes()).unwrap_or_default();
    let in_bundle: HashSet<_> = bare(&all).into_iter().collect();
    let (mut marked, mut seen) = (String::new(), HashSet::new());
    let entries = environment.folder(Path::new(SYSTEM_FOLDER)).unwrap_or_default();
    for pem in entries.iter().filter(|entry| is_ca_entry(entry)).filter_map(|entry| read(entry)) {
        let pem = String::from_utf8_lossy(&pem);
        let Some(first) = first_certificate(&pem) else { continue };
        let Some(der) = bare(first).pop().filter(|der| seen.insert(der.clone())) else { continue };
        // The first copy of a certificate wins. So one with trust settings, which may reject it,
        // must precede the bundle.
        if first.starts_with("-----BEGIN TRUSTED ") {
            marked.extend([first, "\n"]);
        } else if !in_bundle.contains(&der) {
            all.extend(["\n", first, "\n"]);
        }
    }
    let all = marked + &all;
    (!all.is_empty()).then(|| all.into_bytes())
}

pub(crate) fn system(context: &Context<'_>) -> Option<PemFile> {
    let _kind = context.overlay.reading(inputs::Kind::System);
    let pem = system_cas(context.environment)?;
    Some(PemFile { path: SYSTEM.into(), pem: pem.into() })
}

/// Loads a `ca-file` or `crl-file`. Lines that name the same file share its content.
pub(crate) fn ca_file(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<PemFile, Fault> {
    let word = args.need("a file path")?;
    let path = resolve_path(context.ca_base.as_ref(), &word.text);
    if let Some(known) = context.ca_files.get(&path) {
        return Ok(known.clone());
    }
    let found = read_ca_file(context, word, &path)?;
    context.ca_files.insert(path, found.clone());
    Ok(found)
}

fn read_ca_file(context: &mut Context<'_>, word: &Word, path: &Path) -> Result<PemFile, Fault> {
    if word.text == SYSTEM {
        return system(context).ok_or_else(|| {
            let mut fault = bad(word, "this host has no system CA bundle");
            fault.help.push("install the ca-certificates package, or specify a file".to_owned());
            fault
        });
    }
    let _kind = context.overlay.reading(inputs::Kind::Trust);
    let pem = match context.environment.folder(path) {
        Some(entries) => {
            let entries = entries.into_iter().filter(|entry| is_ca_entry(entry));
            let mut all = pem::found_files(context, word, entries)?;
            all.iter_mut().for_each(|pem| pem.push(b'\n'));
            all.concat()
        }
        None => pem::named_file(context, word, path)?,
    };
    Ok(PemFile { path: path.to_string_lossy().into(), pem: pem.into() })
}

/// Warns once if a line's CA files contain no root CA. HAProxy gives no warning, and every handshake fails.
pub(crate) fn check_root_ca(context: &mut Context<'_>, line: &Word, files: &[Option<&PemFile>]) {
    let paths: Vec<&str> = files.iter().flatten().map(|it| &*it.path).collect();
    let paths = paths.join("' and '");
    let texts: Vec<&[u8]> = files.iter().flatten().map(|it| &*it.pem).collect();
    if context.checked_ca_files.insert(paths.clone()) && lacks_root(&texts.join(&b'\n')) {
        let message =
            format!("no root CA in '{paths}': intermediate CAs alone cannot verify a certificate");
        let finding = Finding::warning(Consistency::Certificate, message).at(line.span, "");
        let help = "add the root CA, which trusts everything issued under it, or mark an intermediate as trusted with 'openssl x509 -addtrust'";
        context.findings.push(finding.class(HaproxyLevel::Notice).help(help));
    }
}

/// Whether an entry of a CA directory is loaded. The rule is that of c_rehash.
pub(crate) fn is_ca_entry(entry: &Path) -> bool {
    let extension = entry.extension().unwrap_or_default();
    !is_hidden(entry) && ["pem", "crt", "cer", "crl"].iter().any(|it| extension == *it)
}

/// Whether a directory entry is hidden, and therefore skipped.
pub(crate) fn is_hidden(entry: &Path) -> bool {
    entry.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

/// `ssl-dh-param-file`
pub(crate) fn dh_file(context: &Context<'_>, args: &mut Args<'_>) -> Result<PemFile, Fault> {
    let word = args.need("a file path")?;
    let pem = pem::named_file(context, word, word.text.as_ref())?;
    if !DhParameters::are_in(&pem) {
        return Err(bad(word, format!("unable to load DH parameters from file '{}'", word.text)));
    }
    Ok(PemFile { path: word.text.as_str().into(), pem: pem.into() })
}

/// `ca-sign-file`: a certificate with its key, which may be in a separate file.
pub(crate) fn issuer(context: &mut Context<'_>, word: &Word) -> Result<PemFile, Fault> {
    let path = resolve_path(context.ca_base.as_ref(), &word.text);
    let found = certificate(context, word, (&path, KeyFile::Default), &[])?;
    let found = found.into_iter().next().ok_or_else(|| bad(word, "no certificate was found"))?;
    Ok(PemFile { path: found.path.to_string_lossy().into(), pem: found.pem })
}

/// `crt`: a file, or a directory of files.
pub(crate) fn certificates(
    context: &mut Context<'_>,
    word: &Word,
    names: &[String],
    acme: &AcmeOptions,
) -> Result<Vec<Certificate>, Fault> {
    let _kind = context.overlay.reading(inputs::Kind::Certificate);
    let mut found = all_certificates(context, word, names, acme)?;
    if context.extras.issuers {
        let extra = found.iter().map(|it| context.extras.extra_file(&it.path, "issuer"));
        let extra: Vec<_> = extra.collect();
        let issuers = pem::found_files(context, word, extra)?;
        context.issuers.extend(issuers.into_iter().map(Arc::from));
    }
    if !context.extras.responses {
        return Ok(found);
    }
    let _kind = context.overlay.reading(inputs::Kind::Ocsp);
    // A `crt-store` may have named another file.
    for certificate in found.iter_mut().filter(|it| it.ocsp_response.is_none()) {
        let extra = context.extras.extra_file(&certificate.path, "ocsp");
        let response = context.environment.read(&extra).ok().filter(|der| !der.is_empty());
        let problem =
            response.as_ref().and_then(|der| ocsp_problem(context, &certificate.pem, der));
        if let Some(problem) = problem {
            let message =
                format!("OCSP response '{}' {problem}, so it is not stapled", extra.display());
            let finding = Finding::warning(Consistency::Certificate, message);
            context.findings.push(finding.at(word.span, ""));
        }
        certificate.ocsp_response = response.map(Into::into);
    }
    Ok(found)
}

/// The reason why clients would reject the certificate with this OCSP response, if any.
fn ocsp_problem(context: &Context<'_>, pem: &[u8], response: &[u8]) -> Option<&'static str> {
    let Some(response) = ocsp::Response::parse(response) else { return Some("cannot be read") };
    let own = x509::from_pem(pem)?;
    if !response.is_for(&x509::Certificate::parse(&own)?) {
        return Some("is for another certificate");
    }
    let now = context.environment.seconds()?;
    let is_current = response.staple_period().is_some_and(|period| period.contains(&now));
    (!is_current).then_some("is expired or not valid yet")
}

fn all_certificates(
    context: &mut Context<'_>,
    word: &Word,
    names: &[String],
    acme: &AcmeOptions,
) -> Result<Vec<Certificate>, Fault> {
    let path = resolve_path(context.crt_base.as_ref(), &word.text);
    if let Some((mut stored, file)) = crt_store::find(context, word, &path)? {
        if stored.iter().any(lacks_key) {
            // This fails, and lists the files in which the key is expected.
            return certificate(context, word, (&file, KeyFile::Default), names);
        }
        if let [Certificate { managed: None, path: name, .. }] = &stored[..] {
            stored = acme::load_or_manage(context, word, (name.clone(), &file), acme, |_| {
                Ok(stored.clone())
            })?;
        }
        // A line that names the file gets that name in the runtime API, and the OCSP response next to the file.
        if let [Certificate { managed: None, path: name, .. }] = &mut stored[..]
            && name.to_string_lossy().starts_with('@')
            && !word.text.starts_with('@')
        {
            *name = file;
        }
        let here = |it| Certificate { names: names.to_vec(), span: word.span, ..it };
        return Ok(stored.into_iter().map(here).collect());
    }
    let Some(entries) = context.environment.folder(&path) else {
        let read = |context: &mut Context<'_>| {
            certificate(context, word, (&path, KeyFile::Default), names)
        };
        let mut found = acme::load_or_manage(context, word, (path.clone(), &path), acme, read)?;
        found.iter_mut().for_each(|it| it.names = names.to_vec());
        return Ok(found);
    };
    if acme.ca.is_some() {
        let message = format!("'acme' has no effect for the directory '{}'", path.display());
        let finding = Finding::warning(Usage::Arguments, message).at(word.span, "");
        context.findings.push(finding.help("specify a file; it does not have to exist yet"));
    }
    let mut list = Vec::new();
    let folder = list_name(&path);
    for name in entries.iter().filter_map(|entry| entry.file_name()) {
        // The name in the runtime API has a single slash here, however many the line has.
        let entry = PathBuf::from(format!("{folder}/{}", name.display()));
        if !is_certificate(context, &entry) {
            continue;
        }
        match crt_store::of_entry(context, &entry).filter(|it| !lacks_key(it)) {
            Some(it) => {
                list.push(Certificate {
                    path: entry,
                    names: names.to_vec(),
                    span: word.span,
                    ..it
                });
            }
            None => list.extend(certificate(context, word, (&entry, KeyFile::Default), names)?),
        }
    }
    let listed = CrtListEntry { list: folder, line: 0, options: String::new() };
    let listed = Some(Arc::new(listed));
    list.iter_mut().for_each(|it| it.list_entry.clone_from(&listed));
    Ok(list)
}

/// Whether an entry of a certificate directory has the name of a certificate.
pub(crate) fn is_certificate_entry(entry: &Path) -> bool {
    let extension = entry.extension().unwrap_or_default();
    !is_hidden(entry) && !EXTRA_EXTENSIONS.iter().any(|it| extension == *it)
}

/// Whether an entry of a certificate directory is loaded.
fn is_certificate(context: &Context<'_>, entry: &Path) -> bool {
    let extension = entry.extension().unwrap_or_default().to_string_lossy();
    let has_one = || context.environment.text(entry).is_ok_and(|it| x509::from_pem(&it).is_some());
    is_certificate_entry(entry)
        && !context.overlay.is_folder(entry)
        // A `.dh` file may contain only Diffie-Hellman parameters.
        && (extension != "dh" || has_one())
}

/// A directory's name in the runtime API, which can add certificates to it as to a `crt-list`.
pub(crate) fn list_name(folder: &Path) -> Arc<str> {
    folder.to_string_lossy().trim_end_matches('/').into()
}

/// Whether a stored certificate came without a private key, so that it can only verify JWTs.
fn lacks_key(certificate: &Certificate) -> bool {
    certificate.managed.is_none() && require_key(&certificate.pem).is_err()
}

/// Where the private key is if the certificate's file has none.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyFile<'a> {
    /// Next to the certificate, or in `key-base`.
    Default,
    /// In this file, or else as for [`Self::Default`].
    Named(&'a Path),
    /// As for [`Self::Default`], but the key may be missing.
    Optional,
}

/// Loads one certificate file with its key.
pub(crate) fn certificate(
    context: &mut Context<'_>,
    word: &Word,
    (path, key): (&Path, KeyFile<'_>),
    names: &[String],
) -> Result<Vec<Certificate>, Fault> {
    let with = |extension: &str| {
        let mut longer = path.as_os_str().to_owned();
        longer.push(extension);
        PathBuf::from(longer)
    };
    let file = context.overlay.resolve(path);
    let _kind = context.overlay.reading(inputs::Kind::Certificate);
    context.certificate_files.insert(file.clone());
    let pem = match context.environment.read(path) {
        Ok(bytes) => ::tls::pem::read(&bytes).map_err(|cause| unloadable(word, path, &cause))?,
        Err(error) => {
            // Try a bundle: certificates with several key types under one name.
            let mut bundle = Vec::new();
            for path in [".rsa", ".ecdsa", ".dsa"].map(with) {
                if context.extras.bundles && context.environment.read(&path).is_ok() {
                    bundle.extend(certificate(context, word, (&path, KeyFile::Default), names)?);
                }
            }
            if !bundle.is_empty() {
                return Ok(bundle);
            }
            let reason = match error {
                ReadError::Missing => "No such file or directory".to_owned(),
                other => other.to_string(),
            };
            let path = path.display();
            return Err(bad(
                word,
                format!("unable to stat SSL certificate from file '{path}' : {reason}"),
            ));
        }
    };
    require_certificate(&pem).map_err(|cause| unloadable(word, path, &cause))?;
    let mut pem = decrypt_key(context, word, path, pem)?;
    if require_key(&pem).is_err() {
        pem.push(b'\n');
        pem.extend(separate_key(context, word, path, key)?);
    }
    if let Some(rest) = without_damaged_blocks(&pem) {
        let path = path.display();
        let message = format!("a block in '{path}' cannot be read: the chain may be incomplete");
        let mut finding = Finding::warning(Consistency::Certificate, message).at(word.span, "");
        finding.class = HaproxyLevel::Notice;
        context.findings.push(finding);
        pem = rest.into_bytes();
    }
    context.findings.extend(validity_warning(context, word, path, &pem));
    context.issuers.extend(context.extras.skipped_issuers(&pem));
    let loaded =
        Certificate::new(path.to_owned(), file, context.extras.complete(pem).into(), word.span);
    Ok(vec![Certificate { names: names.to_vec(), ..loaded }])
}

/// Decrypts the private key in the PEM text of a file, if it is encrypted.
fn decrypt_key(
    context: &mut Context<'_>,
    word: &Word,
    path: &Path,
    pem: Vec<u8>,
) -> Result<Vec<u8>, Fault> {
    let environment = context.environment;
    let result =
        context.passphrases.decrypt(pem, path, |command| environment.passphrase(command, path));
    result.map_err(|message| bad(word, message))
}

/// The error for an unusable certificate file. It starts with HAProxy's text, which tools match on.
fn unloadable(word: &Word, path: &Path, cause: &Unusable) -> Fault {
    let (file, cause) = (path.display(), cause.describe(path));
    bad(word, format!("unable to load SSL certificate from PEM file '{file}' : {cause}"))
}

/// Loads the key of a certificate whose file has none: from `key`, from a file next to it, or from `key-base`.
fn separate_key(
    context: &mut Context<'_>,
    word: &Word,
    path: &Path,
    key: KeyFile<'_>,
) -> Result<Vec<u8>, Fault> {
    let _kind = context.overlay.reading(inputs::Kind::Key);
    let extra = context.extras.extra_file(path, "key");
    let named = path.with_extension("key");
    let based = context.key_base.as_ref().and_then(|base| Some(base.join(named.file_name()?)));
    let defaults = [Some(&*extra), based.as_deref()].into_iter().flatten();
    let mut message = format!("no private key in '{}'", path.display());
    let given = if let KeyFile::Named(file) = key { Some(file) } else { None };
    let uses_defaults = context.extras.keys;
    for file in given.into_iter().chain(defaults.filter(|_| uses_defaults)) {
        if context.environment.read(file) == Err(ReadError::Missing) {
            message += &format!(", nor in '{}'", file.display());
            continue;
        }
        let pem = pem::named_file(context, word, file)?;
        let pem = decrypt_key(context, word, file, pem)?;
        require_key(&pem).map_err(|cause| bad(word, cause.describe(file)))?;
        return Ok(pem);
    }
    if key == KeyFile::Optional {
        return Ok(Vec::new());
    }
    let mut fault = bad(word, message);
    if context.environment.read(&named).is_ok() {
        let named = named.display();
        fault.help.push(format!("add 'ssl-load-extra-del-ext' to 'global' to load '{named}'"));
    }
    Err(fault)
}

/// The warning for a certificate that is expired or not valid yet. HAProxy has no such warning.
fn validity_warning(
    context: &Context<'_>,
    word: &Word,
    path: &Path,
    pem: &[u8],
) -> Option<Finding> {
    let der = x509::from_pem(pem)?;
    let certificate = x509::Certificate::parse(&der)?;
    let now = context.environment.seconds()?;
    let [from, until] = [certificate.not_before, certificate.not_after].map(x509::seconds);
    let text = if until.is_some_and(|until| until < now) {
        "is expired"
    } else if from.is_some_and(|from| from > now) {
        "is not valid yet"
    } else {
        return None;
    };
    let message = format!("certificate '{}' {text}: clients will refuse it", path.display());
    let mut finding = Finding::warning(Consistency::Certificate, message).at(word.span, "");
    finding.class = HaproxyLevel::Notice;
    Some(finding)
}

/// Loads a `crt-list`. Each line has a file, options in brackets, and SNI filters.
pub(crate) fn crt_list(context: &mut Context<'_>, word: &Word) -> Result<Vec<Certificate>, Fault> {
    let _kind = context.overlay.reading(inputs::Kind::CrtList);
    let text = context.environment.lines(word.text.as_ref());
    let text =
        text.map_err(|error| bad(word, format!("error opening file '{}' : {error}", word.text)))?;
    crate::files::side_files::check_crt_list(
        context.overlay,
        &word.text,
        &sample::raw::hide(&text),
    );
    let mut list = Vec::new();
    for (number, line) in (1..).zip(String::from_utf8_lossy(&text).lines()) {
        let line = line.split_whitespace().collect::<Vec<_>>().join(" ");
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let with_location =
            |what: &str| format!("'crt-list' : parsing [{}:{number}]: {what}", word.text);
        // As in HAProxy, `#` starts no comment here. Otherwise an SNI filter after it would lose
        // its certificate and the line's `verify`.
        if line.contains(" #") {
            let message = with_location(
                "'#' does not start a comment here: it and the rest of the line are read as SNI filters",
            );
            let finding = Finding::warning(Usage::Arguments, message).class(HaproxyLevel::Notice);
            context
                .findings
                .push(finding.at(word.span, "").help("put comments on their own lines"));
        }
        let (path, options, rest) = match line.split_once('[') {
            Some((path, options)) => {
                let (options, rest) = options.split_once(']').unwrap_or((options, ""));
                (path.trim_end(), options, rest)
            }
            None => line.split_once(' ').map_or((&*line, "", ""), |(path, rest)| (path, "", rest)),
        };
        // Options that were mistaken for SNI filters would admit clients without a certificate.
        if path.is_empty() || rest.contains(['[', ']']) {
            return Err(bad(
                word,
                with_location(
                    "expected a file, optional settings in one pair of brackets, and SNI filters",
                ),
            ));
        }
        let (path, early) = path.split_once(' ').unwrap_or((path, ""));
        if !early.is_empty() {
            let message = with_location(&format!(
                "SNI filters between the file and the options are ignored: {early}"
            ));
            context.findings.push(Finding::warning(Usage::Arguments, message).at(word.span, ""));
        }
        let words: Vec<_> = options.split_whitespace().map(|part| word.with_text(part)).collect();
        let names: Vec<String> = rest.split_whitespace().map(str::to_lowercase).collect();
        let found = list_line(context, (word, number), &word.with_text(path), &words, &names);
        list.extend(found.map_err(|mut fault| {
            fault.message = with_location(&fault.message);
            fault
        })?);
    }
    Ok(list)
}

/// `ssl-f-use crt <file> [<option>…]`: adds a line to the implicit `crt-list` of all `bind … ssl`
/// lines of the frontend.
pub(crate) fn ssl_f_use(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<(), Fault> {
    let (mut file, mut options) = (None, Vec::new());
    while let Some(word) = args.word() {
        match word.text.as_str() {
            "crt" => file = Some(args.need("a certificate file")?),
            _ => options.push(word.clone()),
        }
    }
    let file = file.ok_or_else(|| args.missing("'crt' with a file"))?;
    let list = file.with_text(format!("@{}", context.name));
    let last = context.certificates.first().and_then(|it| it.list_entry.as_ref());
    let line = last.map_or(1, |last| last.line + 1);
    let found = list_line(context, (&list, line), file, &options, &[])?;
    // As in HAProxy 3.2, the last line provides the default certificate.
    context.certificates.splice(..0, found);
    Ok(())
}

/// Loads a certificate whose line has options of a `crt-store`. Returns the remaining options.
fn load_parts(context: &mut Context<'_>, file: &Word, words: &[Word]) -> Result<Vec<Word>, Fault> {
    let (mut files, mut options) = (Vec::new(), Vec::new());
    let mut args = Args::new("load", file.span, words, Prefix::None);
    while let Some(word) = args.word() {
        match word.text.as_str() {
            "key" | "ocsp" | "issuer" | "sctl" | "jwt" | "generate-dummy" | "keytype" | "bits" => {
                files.extend([word.clone(), args.need("a value")?.clone()]);
            }
            _ => options.push(word.clone()),
        }
    }
    if !files.is_empty() {
        files.extend([file.with_text("crt"), file.clone()]);
        crt_store::unnamed(context, &mut Args::new("load", file.span, &files, Prefix::None))?;
    }
    Ok(options)
}

/// The certificates of one line of a list, each with the line's options.
fn list_line(
    context: &mut Context<'_>,
    (list, line): (&Word, u32),
    file: &Word,
    options: &[Word],
    names: &[String],
) -> Result<Vec<Certificate>, Fault> {
    let options = &load_parts(context, file, options)?;
    let settings = match options.is_empty() {
        true => None,
        false => {
            let mut own = CrtListOptions::default();
            let mut args = Args::new("crt-list", list.span, options, Prefix::None);
            let what = format!("'crt-list {}'", list.text);
            crate::keyword::options(TABLES, &what, context, &mut own, &mut args)?;
            Some(Arc::new(own))
        }
    };
    let acme =
        settings.as_ref().map(|own: &Arc<CrtListOptions>| own.acme.clone()).unwrap_or_default();
    let found = certificates(context, file, names, &acme)?;
    let options: Vec<_> = options.iter().map(|word| word.text.as_str()).collect();
    let listed = CrtListEntry { list: list.text.as_str().into(), line, options: options.join(" ") };
    let listed = Some(Arc::new(listed));
    let is_default = names.iter().any(|name| name == "*")
        && context.has_changed(crate::Change::StarIsDefault, list.span);
    let complete = |it: Certificate| Certificate {
        settings: settings.clone(),
        list_entry: listed.clone(),
        is_default,
        ocsp_update: settings.as_ref().and_then(|own| own.ocsp_update).or(it.ocsp_update),
        ..it
    };
    Ok(found.into_iter().map(complete).collect())
}

/// Reports lines that disagree on the `ocsp-update` of a certificate, which has only one OCSP response.
pub(crate) fn check_ocsp_updates(context: &mut Context<'_>, config: &Config) {
    let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    let all = binds.filter_map(|bind| bind.tls.as_ref()).flat_map(|tls| &tls.certificates);
    let mut seen: HashMap<&Path, &Certificate> = HashMap::new();
    for line in all {
        let first = *seen.entry(&line.path).or_insert(line);
        if let Some(message) = first.ocsp_update_conflict(line, config) {
            let finding = Finding::error(Consistency::Certificate, message).at(line.span, "");
            let help = "use the same setting on all lines, or set it once in a crt-store";
            context.findings.push(finding.also(first.span, "first used here").help(help));
        }
    }
}

/// The options of a `crt-list` line, for the reference.
pub(crate) fn reference() -> Vec<Entry> {
    entries(TABLES, Some(CrtListOptions::default()), &[])
}
