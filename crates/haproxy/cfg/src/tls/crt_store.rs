//! `crt-store`: named certificates that `bind` lines and JWT converters can refer to.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ::acme::{Curve, Key, KeyKind, Subject};
use findings::source::Span;

use crate::diagnostics::{Consistency, Finding};
use crate::files::inputs;
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::reference::{Entry, Support, entries};
use crate::keyword::value::{CHOICE, NAME, ON_OFF, put, set, text, words};
use crate::keyword::{Keyword, Table, field, key, option, options};
use crate::model::Name;
use crate::model::bind::Certificate;
use crate::model::certificates::StoredCertificate;
use crate::sections::small_sections::lines;
use crate::syntax::lexer::Word;
use crate::syntax::reader::Section;
use crate::tls::acme::{AcmeOptions, HasAcmeOptions};
use crate::tls::{self, KeyFile, acme, pem, resolve_path};

/// A certificate of a store.
pub(crate) struct Stored {
    /// The names by which `crt` can refer to the certificate.
    names: Vec<String>,
    file: PathBuf,
    certificates: Vec<Certificate>,
    /// `jwt`
    jwt: bool,
    /// The location of the file name in a `load` line. `None` for the line of a `crt-list`.
    declared: Option<Span>,
}

/// A `crt-store` section being parsed.
struct Draft {
    /// `false` for the options of a `crt-list` line.
    is_section: bool,
    name: String,
    crt_base: Option<PathBuf>,
    key_base: Option<PathBuf>,
}

/// One `load` line.
#[derive(Default)]
struct Load {
    file: Option<Word>,
    key: Option<String>,
    alias: Option<String>,
    response: Option<String>,
    issuer: Option<String>,
    ocsp_update: Option<bool>,
    jwt: bool,
    acme: AcmeOptions,
    /// `generate-dummy`, and the options of its key.
    is_dummy: bool,
    is_rsa: Option<bool>,
    bits: Option<u32>,
    curve: Option<Curve>,
}

impl Load {
    /// The type of key to generate, if the line has `generate-dummy on`.
    fn dummy_key(&self, word: &Word) -> Result<Option<KeyKind>, Fault> {
        match (self.is_dummy, self.is_rsa, self.bits, self.curve) {
            (false, None, None, None) => Ok(None),
            (false, ..) => {
                Err(bad(word, "'keytype', 'bits' and 'curves' need 'generate-dummy on'"))
            }
            (true, Some(false), _, curve) => Ok(Some(KeyKind::Ecdsa(curve.unwrap_or(Curve::P384)))),
            (true, _, bits, _) => Ok(Some(KeyKind::Rsa(bits.unwrap_or(2048)))),
        }
    }
}

impl HasAcmeOptions for Load {
    fn acme(&mut self) -> &mut AcmeOptions {
        &mut self.acme
    }
}

static SECTION: Table<Draft> = &[&[
    key("crt-base", "<folder>", ANY, |_, it, args| {
        set(&mut it.crt_base, args.text("a directory").map(PathBuf::from))
    }),
    key("key-base", "<folder>", ANY, |_, it, args| {
        set(&mut it.key_base, args.text("a directory").map(PathBuf::from))
    }),
    key("load", "crt <file> [<option>…]", ANY, load),
]];

static LOAD: Table<Load> = &[OPTIONS, &acme::acme_options()];

static OPTIONS: &[Keyword<Load>] = &[
    option("crt", "<file>", |_, it, args| {
        put(&mut it.file, Some(args.need("a certificate file")?.clone()))
    }),
    field("key", text("<file>", "a key file"), |it| &mut it.key),
    field("alias", NAME, |it| &mut it.alias),
    field("ocsp", text("<file>", "a file"), |it| &mut it.response),
    field("ocsp-update", ON_OFF, |it| &mut it.ocsp_update),
    field("issuer", text("<file>", "a file"), |it| &mut it.issuer),
    option("sctl", "<file>", |_, _, args| {
        Err(bad(args.need("a file")?, format!("'sctl' is not supported: {NO_SCT_EXTENSION}")))
    })
    .with_support(Support::Refused(NO_SCT_EXTENSION)),
    field("jwt", ON_OFF, |it| &mut it.jwt),
    field("generate-dummy", ON_OFF, |it| &mut it.is_dummy),
    field("keytype", words(&[("RSA", true), ("ECDSA", false)]), |it| &mut it.is_rsa),
    option("bits", "2048|3072|4096|8192", |_, it, args| set(&mut it.bits, acme::rsa_bits(args))),
    field("curves", CHOICE, |it| &mut it.curve),
];

const NO_SCT_EXTENSION: &str =
    "signed certificate timestamps are sent only if the CA has embedded them in the certificate";

pub(crate) fn section(section: &Section, context: &mut Context<'_>) {
    let name = section.head.words.get(1).map_or("", |word| word.text.as_str()).to_owned();
    let (crt_base, key_base) = (context.crt_base.clone(), context.key_base.clone());
    let mut draft = Draft { is_section: true, name, crt_base, key_base };
    lines(SECTION, section, context, &mut draft);
}

/// Parses the arguments of a `load` line outside any `crt-store` section.
pub(crate) fn unnamed(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<(), Fault> {
    let (crt_base, key_base) = (context.crt_base.clone(), context.key_base.clone());
    load(context, &mut Draft { is_section: false, name: String::new(), crt_base, key_base }, args)
}

fn load(context: &mut Context<'_>, store: &mut Draft, args: &mut Args<'_>) -> Result<(), Fault> {
    let mut load = Load::default();
    options(LOAD, "'load'", context, &mut load, args)?;
    let word = load.file.take().ok_or_else(|| args.missing("'crt' with a file"))?;
    let file = resolve_path(store.crt_base.as_ref(), &word.text);
    let own = |name: &str| format!("@{}/{}", store.name, name.strip_prefix('/').unwrap_or(name));
    let mut names = vec![own(&word.text), format!("@{}/{}", store.name, word.text)];
    if store.name.is_empty() {
        names.push(word.text.clone());
    }
    names.extend(load.alias.as_deref().map(own));
    // The certificate's name in the runtime API.
    let name = load.alias.as_ref().or((!store.name.is_empty()).then_some(&word.text));
    let name = name.map_or_else(|| file.clone(), |name| own(name).into());
    let key = load.key.as_ref().map(|key| resolve_path(store.key_base.as_ref(), key));
    let key = match &key {
        Some(path) => KeyFile::Named(path),
        None if load.acme.ca.is_some() => KeyFile::Default,
        None => KeyFile::Optional,
    };
    let (api_name, dummy_key) = (name.clone(), load.dummy_key(&word)?);
    let read = |context: &mut Context<'_>| {
        let mut found = match dummy_key {
            Some(kind) => vec![dummy(context, &word, &file, kind)?],
            None => tls::certificate(context, &word, (&file, key), &[])?,
        };
        if let [one] = &mut found[..] {
            one.path = api_name;
        }
        Ok(found)
    };
    let mut certificates = acme::load_or_manage(context, &word, (name, &file), &load.acme, read)?;
    if let (Some(path), [one]) = (&load.response, &mut certificates[..]) {
        let _kind = context.overlay.reading(inputs::Kind::Ocsp);
        let response = context
            .binary_file(&word, &resolve_path(store.crt_base.as_ref(), path).to_string_lossy())?;
        one.ocsp_response = Some(response).filter(|der| !der.is_empty());
    }
    if let Some(path) = &load.issuer {
        let _kind = context.overlay.reading(inputs::Kind::Certificate);
        let pem = pem::named_file(context, &word, &resolve_path(store.crt_base.as_ref(), path))?;
        context.issuers.insert(pem.into());
    }
    certificates.iter_mut().for_each(|it| it.ocsp_update = load.ocsp_update);
    let declared = store.is_section.then_some(word.span);
    context.stored.push(Stored { names, file, certificates, jwt: load.jwt, declared });
    Ok(())
}

/// `generate-dummy`: a new key with a self-signed certificate. As in HAProxy it is expired, so clients reject it.
fn dummy(
    context: &Context<'_>,
    word: &Word,
    file: &Path,
    kind: KeyKind,
) -> Result<Certificate, Fault> {
    let subjects = [Subject::Host("expired".to_owned())];
    let pem =
        Key::generate(kind).and_then(|key| ::acme::certificate::temporary(&key, &subjects, 0));
    let pem = pem.map_err(|error| bad(word, format!("'generate-dummy' : {error}")))?;
    Ok(Certificate::new(
        file.into(),
        context.overlay.resolve(file),
        pem.into_bytes().into(),
        word.span,
    ))
}

/// Finds the stored certificates that a line names, by their name in the store or by their file. Returns them with
/// that file.
pub(crate) fn find(
    context: &Context<'_>,
    word: &Word,
    file: &Path,
) -> Result<Option<(Vec<Certificate>, PathBuf)>, Fault> {
    let found = context.stored.iter().find(|it| it.names.contains(&word.text));
    let Some(found) = found.or_else(|| context.stored.iter().find(|it| it.file == file)) else {
        return Ok(None);
    };
    // HAProxy would load the file without the options of the store, and then refuse the store.
    if let Some(declared) = found.declared
        && (declared.file, declared.start) > (word.span.file, word.span.start)
        && found.certificates.iter().any(|it| it.path == file && it.path == found.file)
    {
        let message = format!("certificate '{}' is used before its crt-store", file.display());
        let finding = Finding::error(Consistency::Duplicate, message).at(word.span, "");
        let finding = finding.also(declared, "loaded here");
        return Err(Box::new(finding.help("move the crt-store section above this line")));
    }
    Ok(Some((found.certificates.clone(), found.file.clone())))
}

/// Loads the certificate that a JWT converter names, or checks the stored one. As in HAProxy, `jwt_verify_cert`
/// implies `jwt on`, and `jwt_decrypt_cert` requires it.
fn use_for_jwt(
    context: &mut Context<'_>,
    all: &mut BTreeMap<Name, StoredCertificate>,
    word: &Word,
    decrypts: bool,
) -> Result<(), Fault> {
    let name = word.text.as_str();
    let certificate = match (all.get(name), decrypts) {
        (Some(StoredCertificate { jwt: Some(keys), .. }), true) if !keys.can_decrypt() => {
            let message =
                format!("certificate '{name}' has no RSA or EC private key to decrypt with");
            return Err(bad(word, message));
        }
        (Some(StoredCertificate { jwt: Some(_), .. }), _) => return Ok(()),
        (_, true) => {
            return Err(bad(word, format!("no crt-store has loaded '{name}' with 'jwt on'")));
        }
        (Some(stored), false) => Certificate::clone(&stored.certificate),
        (None, false) => {
            let path = resolve_path(context.crt_base.as_ref(), name);
            let found = tls::certificate(context, word, (&path, KeyFile::Optional), &[])?;
            let Ok([only]) = <[_; 1]>::try_from(found) else {
                return Err(bad(word, format!("'{name}' is a bundle; name one of its files")));
            };
            only
        }
    };
    all.insert(name.into(), StoredCertificate::new(certificate, true));
    Ok(())
}

/// Runs after all expressions are compiled, and builds [`crate::Config::stored_certificates`].
pub(crate) fn finish(context: &mut Context<'_>) -> BTreeMap<Name, StoredCertificate> {
    let mut all: BTreeMap<Name, StoredCertificate> = BTreeMap::new();
    let stored = std::mem::take(&mut context.stored);
    for line in stored.iter().filter(|it| it.declared.is_some() || it.jwt) {
        for certificate in &line.certificates {
            let name = certificate.path.to_string_lossy();
            let new = StoredCertificate::new(certificate.clone(), line.jwt);
            if let (Some(first), Some(span)) = (all.insert(Arc::from(&*name), new), line.declared) {
                let message = format!("certificate '{name}' is already defined in a crt-store");
                let finding = Finding::error(Consistency::Duplicate, message).at(span, "");
                context.findings.push(finding.also(first.certificate.span, "loaded here"));
            }
        }
    }
    for (word, decrypts) in std::mem::take(&mut context.jwt_certificates) {
        let result = use_for_jwt(context, &mut all, &word, decrypts);
        context.ok_or_report(result);
    }
    all
}

/// The stored certificate for this directory entry, with its settings from the store.
pub(crate) fn of_entry(context: &Context<'_>, entry: &Path) -> Option<Certificate> {
    let file = context.overlay.resolve(entry);
    context.stored.iter().flat_map(|it| &it.certificates).find(|it| it.file == file).cloned()
}

/// The section's keywords and the options of `load`, for the reference.
pub(crate) fn reference() -> [Vec<Entry>; 2] {
    [entries(SECTION, None, &[]), entries(LOAD, Some(Load::default()), &[])]
}

#[cfg(test)]
mod tests {
    use crate::{Memory, Options};

    #[test]
    fn a_bind_line_gets_the_ocsp_response_of_the_store() {
        let text = "crt-store\n crt-base /\n load crt a.pem ocsp a.der\nfrontend f\n bind :443 ssl crt /a.pem\n";
        let pem = "-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n";
        let here = Memory::new().with("/cfg", text).with("/a.pem", pem).with("/a.der", "good");
        let config = crate::load(&["/cfg".into()], &Options::default(), &here).config.unwrap();
        let tls = config.proxies[0].binds[0].tls.as_ref().unwrap();
        assert_eq!(tls.certificates[0].ocsp_response.as_deref(), Some(&b"good"[..]));
    }
}
