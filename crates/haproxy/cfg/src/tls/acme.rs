//! `acme` sections, and the keywords that assign a certificate to one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ::acme::key::{ExternalAccount, Mac};
use ::acme::{ChallengeKind, Curve, KeyKind, Subject};
use findings::files::ReadError;

use crate::diagnostics::{Consistency, Finding, Usage};
use crate::files::inputs;
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault, bad, bad_name};
use crate::keyword::context::Context;
use crate::keyword::reference::{Entry, entries};
use crate::keyword::value::{CHOICE, Choice, NAME, ON_OFF, SECONDS, set, text, words};
use crate::keyword::{Keyword, Table, field, ignored, key, option};
use crate::model::Config;
use crate::model::acme::{AcmeCertificate, Ca, ChallengeReady};
use crate::model::bind::{Certificate, CrtListOptions};
use crate::sections::global::socket;
use crate::sections::small_sections::{lines, resolvers};
use crate::syntax::lexer::Word;
use crate::syntax::reader::Section;
use crate::tls::resolve_path;

/// An `acme` section being parsed.
#[derive(Default)]
struct Draft {
    directory: Option<Word>,
    account: Option<String>,
    contact: Option<String>,
    challenge: ChallengeKind,
    ready: Option<ChallengeReady>,
    delay: Option<Duration>,
    dns_timeout: Option<Duration>,
    rsa: bool,
    bits: Option<u32>,
    curve: Option<Curve>,
    map: Option<Arc<sample::pattern::Reference>>,
    profile: Option<String>,
    reuses_key: bool,
    nodes: Vec<SocketAddr>,
    external: (Option<String>, Option<Vec<u8>>, Mac),
}

impl Choice for Curve {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("P-256", Self::P256),
        ("P-384", Self::P384),
        ("P-521", Self::P521),
        ("prime256v1", Self::P256),
        ("secp256r1", Self::P256),
        ("secp384r1", Self::P384),
        ("secp521r1", Self::P521),
    ];
}

impl Choice for ChallengeKind {
    const WORDS: &'static [(&'static str, Self)] = &[
        ("http-01", Self::Http),
        ("HTTP-01", Self::Http),
        ("dns-01", Self::Dns),
        ("DNS-01", Self::Dns),
        ("tls-alpn-01", Self::TlsAlpn),
        ("TLS-ALPN-01", Self::TlsAlpn),
    ];
}

impl Choice for Mac {
    const WORDS: &'static [(&'static str, Self)] =
        &[("HS256", Self::Hs256), ("HS384", Self::Hs384), ("HS512", Self::Hs512)];
}

static SECTION: Table<Draft> = &[&[
    key("directory", "<url>", ANY, |_, it, args| {
        let word = args.need("the URL of the CA's directory")?;
        if !word.text.starts_with("https://") && !word.text.starts_with("http://") {
            return Err(bad(word, format!("'directory' needs a URL (got '{}')", word.text)));
        }
        it.directory = Some(word.clone());
        Ok(())
    }),
    field("account-key", text("<file>", "a file"), |it| &mut it.account),
    field("contact", text("<address>", "an e-mail address"), |it| &mut it.contact),
    field("challenge", CHOICE, |it| &mut it.challenge),
    key("challenge-ready", "cli|dns|delay[,…]|none", ANY, |_, it, args| {
        let word = args.need("'cli', 'dns', 'delay' or 'none'")?;
        let mut ready = ChallengeReady { cli: false, delay: false, dns: false };
        for part in word.text.split(',') {
            match part {
                "cli" => ready.cli = true,
                "delay" => ready.delay = true,
                "dns" => ready.dns = true,
                "none" if word.text == "none" => {}
                _ => {
                    let message =
                        "'challenge-ready' expects 'cli', 'dns' and 'delay', or 'none' alone";
                    return Err(bad(word, message));
                }
            }
        }
        it.ready = Some(ready);
        Ok(())
    }),
    field("dns-delay", SECONDS, |it| &mut it.delay),
    field("dns-timeout", SECONDS, |it| &mut it.dns_timeout),
    field("keytype", words(&[("RSA", true), ("ECDSA", false)]), |it| &mut it.rsa),
    key("bits", "2048|3072|4096|8192", ANY, |_, it, args| set(&mut it.bits, rsa_bits(args))),
    field("curves", CHOICE, |it| &mut it.curve),
    key("map", "<map>", ANY, |context, it, args| {
        let word = args.need("a map")?;
        set(&mut it.map, context.map(word))
    }),
    key("nodes", "<address>[:<port>]…", ANY, |context, it, args| {
        it.nodes.push(socket(context, args, Some(80))?);
        while args.peek().is_some() {
            it.nodes.push(socket(context, args, Some(80))?);
        }
        Ok(())
    }),
    field("profile", NAME, |it| &mut it.profile),
    field("reuse-key", ON_OFF, |it| &mut it.reuses_key),
    key("eab-key-id", "<file>", ANY, |context, it, args| {
        let text = credential(context, args)?;
        it.external.0 = Some(text).filter(|text| !text.is_empty());
        Ok(())
    }),
    key("eab-mac-key", "<file>", ANY, |context, it, args| {
        let span = args.span;
        let text = credential(context, args)?;
        let key = sample::url_base64(text.trim_end_matches('=').as_bytes()).ok_or_else(|| {
            let message = "'eab-mac-key' : the file is not valid base64url";
            Box::new(Finding::error(Usage::Value, message).at(span, ""))
        })?;
        it.external.1 = Some(key).filter(|key| !key.is_empty());
        Ok(())
    }),
    field("eab-mac-alg", CHOICE, |it| &mut it.external.2),
    // These are for tools that read HAProxy's `dpapi` sink.
    ignored(&["provider-name", "acme-vars"], ANY).because("there is no dpapi sink"),
]];

/// The size of an RSA key to generate.
pub(crate) fn rsa_bits(args: &mut Args<'_>) -> Result<u32, Fault> {
    args.choice(&[("2048", 2048), ("3072", 3072), ("4096", 4096), ("8192", 8192)])
}

/// Reads a file with an external account binding credential that the CA issued.
fn credential(context: &Context<'_>, args: &mut Args<'_>) -> Result<String, Fault> {
    let word = args.need("a file")?;
    let _kind = context.overlay.reading(inputs::Kind::Key);
    let text = context.file(word, &word.text)?;
    let text = String::from_utf8_lossy(&text);
    Ok(text.trim().to_owned())
}

/// The PEM text of an account's key file.
fn account_key(path: &Path, bytes: &[u8]) -> Result<Vec<u8>, String> {
    let pem = ::tls::pem::read(bytes).and_then(|pem| x509::pem::require_key(&pem).map(|()| pem));
    let pem = pem.map_err(|cause| format!("account-key : {}", cause.describe(path)))?;
    match ::acme::Key::from_pem(&pem) {
        Ok(_) => Ok(pem),
        Err(error) => Err(format!("account-key '{}' : {error}", path.display())),
    }
}

pub(crate) fn section(section: &Section, context: &mut Context<'_>, config: &mut Config) {
    let [head, name, ..] = &section.head.words[..] else { return };
    let span = head.span.to(name.span);
    let mut draft = Draft::default();
    lines(SECTION, section, context, &mut draft);
    let mut report_error = |code: crate::Code, message: String| {
        context.findings.push(Finding::error(code, message).at(span, ""));
    };
    if config.acme_cas.iter().any(|it| *it.name == *name.text) {
        let message = format!("acme section '{}' already exists", name.text);
        return report_error(Consistency::Duplicate.into(), message);
    }
    let Some(directory) = draft.directory else {
        let message = format!("No directory defined in ACME section '{}'.", name.text);
        return report_error(Usage::Arguments.into(), message);
    };
    let account = draft.account.unwrap_or_else(|| format!("{}.account.key", name.text));
    let account = resolve_path(context.crt_base.as_ref(), &account);
    let _kind = context.overlay.reading(inputs::Kind::Key);
    let pem = match context.environment.read(&account) {
        Ok(bytes) => match account_key(&account, &bytes) {
            Ok(pem) => Some(pem.into()),
            Err(message) => return report_error(Usage::Value.into(), message),
        },
        Err(ReadError::Missing) => None,
        Err(error) => {
            let message = format!("account-key '{}' : {error}", account.display());
            return report_error(Usage::Value.into(), message);
        }
    };
    for node in draft.nodes {
        if !config.acme_nodes.contains(&node) {
            config.acme_nodes.push(node);
        }
    }
    let (id, key, mac) = draft.external;
    let key_kind = match draft.rsa {
        true => KeyKind::Rsa(draft.bits.unwrap_or(2048)),
        false => KeyKind::Ecdsa(draft.curve.unwrap_or(Curve::P384)),
    };
    let is_manual = draft.challenge == ChallengeKind::Dns;
    let ready = ChallengeReady { cli: is_manual, delay: false, dns: false };
    config.acme_cas.push(Arc::new(Ca {
        name: name.text.as_str().into(),
        account_file: context.overlay.resolve(&account),
        account: pem,
        contact: draft.contact,
        challenge: draft.challenge,
        ready: draft.ready.unwrap_or(ready),
        delay: draft.delay.unwrap_or(Duration::from_secs(30)),
        dns_timeout: draft.dns_timeout.unwrap_or(Duration::from_secs(600)),
        key: key_kind,
        reuses_key: draft.reuses_key,
        map: draft.map,
        profile: draft.profile,
        external_account: id.zip(key).map(|(id, key)| ExternalAccount { id, key, mac }),
        resolvers: resolvers("default"),
        address: hosts_address(context, &directory.text),
        directory: directory.text,
    }));
}

/// The host of a URL.
fn host(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
    let host = rest[..end].rsplit_once('@').map_or(&rest[..end], |(_, host)| host);
    host.strip_prefix('[')
        .and_then(|host| host.split(']').next())
        .unwrap_or_else(|| host.split(':').next().unwrap_or_default())
}

/// The address of a URL's host in `/etc/hosts`. It is looked up now because no file is read after loading.
pub(crate) fn hosts_address(context: &Context<'_>, url: &str) -> Option<std::net::IpAddr> {
    let _kind = context.overlay.reading(inputs::Kind::System);
    let text = context.environment.read(Path::new("/etc/hosts")).ok()?;
    String::from_utf8_lossy(&text).lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse().ok()?;
        words.any(|word| word.eq_ignore_ascii_case(host(url))).then_some(address)
    })
}

/// Runs after all sections: assigns the resolvers, and checks that each certificate's `acme`
/// section exists and suits it.
pub(crate) fn finish(context: &mut Context<'_>, config: &mut Config) {
    let managed = std::mem::take(&mut context.managed);
    if config.acme_cas.is_empty() && managed.is_empty() {
        return;
    }
    config.other_paths = Arc::new(other_paths(context, &managed));
    config.managed = managed.into_iter().collect();
    let resolvers = config.service_resolvers();
    for ca in &mut config.acme_cas {
        Arc::make_mut(ca).resolvers.clone_from(&resolvers);
    }
    for managed in &config.managed {
        let message = match config.acme_cas.iter().find(|it| it.name == managed.ca) {
            None => format!(
                "acme '{0}' was used on a crt line, but no '{0}' section exists!",
                managed.ca
            ),
            Some(ca) if ca.challenge != ChallengeKind::Dns => {
                let is_wildcard =
                    |it: &&Subject| matches!(it, Subject::Host(name) if name.starts_with("*."));
                let Some(wildcard) = managed.subjects.iter().find(is_wildcard) else { continue };
                format!("'{wildcard}' needs 'challenge dns-01' in acme section '{}'", ca.name)
            }
            Some(_) => continue,
        };
        context.findings.push(Finding::error(Consistency::Undefined, message).at(managed.span, ""));
    }
}

/// Builds [`Config::other_paths`]. The same file may be named by a relative path, an absolute path or a link.
fn other_paths(
    context: &Context<'_>,
    managed: &[Arc<AcmeCertificate>],
) -> BTreeMap<PathBuf, PathBuf> {
    let real = |file: &Path| context.overlay.outer.real_path(file);
    let own: BTreeMap<_, _> = managed.iter().map(|it| (real(&it.file), &it.file)).collect();
    let other = |path: &PathBuf| {
        let file = *own.get(&real(path))?;
        (file != path).then(|| (path.clone(), file.clone()))
    };
    context.certificate_files.iter().filter_map(other).collect()
}

/// `acme`, `domains` and `ips` of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AcmeOptions {
    /// `acme`
    pub ca: Option<String>,
    /// `domains` and `ips`
    pub subjects: Vec<Subject>,
}

/// A line that can assign a certificate to an `acme` section.
pub(crate) trait HasAcmeOptions {
    fn acme(&mut self) -> &mut AcmeOptions;
}

impl HasAcmeOptions for CrtListOptions {
    fn acme(&mut self) -> &mut AcmeOptions {
        &mut self.acme
    }
}

impl HasAcmeOptions for AcmeOptions {
    fn acme(&mut self) -> &mut AcmeOptions {
        self
    }
}

/// The table rows of `acme`, `domains` and `ips`.
pub(crate) const fn acme_options<T: HasAcmeOptions>() -> [Keyword<T>; 3] {
    [
        option("acme", "<name>", |_, it, args| {
            set(&mut it.acme().ca, args.text("the name of an acme section"))
        }),
        option("domains", "<domains>", |_, it, args| {
            let word = args.need("a comma-separated list of domains")?;
            let names = word.text.trim_matches('"').split(',').map(str::trim);
            // CAs reject the trailing dot of a fully qualified name.
            let names = names.map(|name| name.strip_suffix('.').unwrap_or(name));
            for name in names.filter(|name| !name.is_empty()) {
                let plain = name.strip_prefix("*.").unwrap_or(name);
                let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
                if !plain.chars().all(is_allowed) || name.len() > 253 {
                    return Err(bad_name(
                        word,
                        format!("'domains' : '{name}' is not a valid host name"),
                    ));
                }
                it.acme().subjects.push(Subject::Host(name.to_ascii_lowercase()));
            }
            Ok(())
        }),
        option("ips", "<addresses>", |_, it, args| {
            let word = args.need("a comma-separated list of addresses")?;
            for text in word.text.trim_matches('"').split(',') {
                let address = text.trim().parse();
                let address = address.map_err(|_| {
                    bad_name(word, format!("'ips' : '{text}' is not an IP address"))
                })?;
                it.acme().subjects.push(Subject::Address(address));
            }
            Ok(())
        }),
    ]
}

/// Parses the ACME options that follow a file name.
pub(crate) fn parse_options(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
) -> Result<AcmeOptions, Fault> {
    static WORDS: Table<AcmeOptions> = &[&acme_options()];
    let mut acme = AcmeOptions::default();
    let mut words = Vec::new();
    while matches!(args.peek(), Some("acme" | "domains" | "ips")) {
        words.push(args.need("a word")?.clone());
        words.extend(args.word().cloned());
    }
    let mut own = Args::new(&args.keyword, args.span, &words, args.prefix);
    crate::keyword::options(WORDS, "'crt'", context, &mut acme, &mut own)?;
    Ok(acme)
}

/// Loads a certificate, and registers it for ACME if its options request that. `read` loads the
/// file; it is not called for an ACME certificate whose file is missing or empty.
pub(crate) fn load_or_manage(
    context: &mut Context<'_>,
    word: &Word,
    (name, file): (PathBuf, &Path),
    acme: &AcmeOptions,
    read: impl FnOnce(&mut Context<'_>) -> Result<Vec<Certificate>, Fault>,
) -> Result<Vec<Certificate>, Fault> {
    let Some(ca) = &acme.ca else {
        if acme.subjects.is_empty() {
            return read(context);
        }
        return Err(bad(word, "'domains' and 'ips' need 'acme' with the name of a section"));
    };
    if acme.subjects.is_empty() {
        let message =
            format!("no 'domains' or 'ips' for the ACME certificate '{}'", file.display());
        return Err(bad(word, message));
    }
    let _kind = context.overlay.reading(inputs::Kind::Certificate);
    let text = context.environment.text(file);
    let managed = AcmeCertificate {
        name: name.clone(),
        file: context.overlay.resolve(file),
        pem: text.as_deref().unwrap_or_default().into(),
        ca: ca.as_str().into(),
        subjects: acme.subjects.clone(),
        span: word.span,
    };
    let known = context.managed.iter().find(|it| it.file == managed.file).cloned();
    let managed = match known {
        Some(known) if known.ca != managed.ca || known.subjects != managed.subjects => {
            let message =
                format!("'{}' has conflicting 'acme', 'domains' or 'ips' settings", file.display());
            return Err(bad(word, message));
        }
        Some(known) => known,
        None => {
            let managed = Arc::new(managed);
            context.managed.push(Arc::clone(&managed));
            managed
        }
    };
    let exists = match text {
        Ok(pem) => !pem.trim_ascii().is_empty(),
        Err(ReadError::Missing) => false,
        Err(_) => true,
    };
    let mut found = if exists {
        read(context)?
    } else {
        // A placeholder until the certificate is issued.
        vec![Certificate::new(name, managed.file.clone(), Arc::from([]), word.span)]
    };
    if found.iter().any(|it| crate::has_decrypted_key(&it.pem)) {
        let message =
            format!("'{}' has an encrypted key, but ACME writes plain keys", file.display());
        return Err(bad(word, message));
    }
    for certificate in &mut found {
        certificate.managed = Some(Arc::clone(&managed));
    }
    Ok(found)
}

/// The section's keywords, for the reference.
pub(crate) fn reference() -> Vec<Entry> {
    entries(SECTION, Some(Draft::default()), &[])
}
