//! `crt-store`: named certificates that `bind` lines can refer to.

use std::path::{Path, PathBuf};

use crate::acme::{self, AcmeOptions, HasAcmeOptions};
use crate::arguments::{Args, Fault};
use crate::context::Context;
use crate::keyword::{
    Keyword, Table, allowed_in::ANY, field, ignored_option, key, option, options,
};
use crate::lexer::Word;
use crate::model::bind::Certificate;
use crate::pem;
use crate::reader::Section;
use crate::reference::{Entry, entries};
use crate::small_sections::lines;
use crate::tls::{self, resolve_path};
use crate::value::{NAME, ON_OFF, put, set, text};

/// A certificate of a store.
pub(crate) struct Stored {
    /// The names by which `crt` can refer to the certificate.
    names: Vec<String>,
    file: PathBuf,
    certificates: Vec<Certificate>,
}

/// A `crt-store` section being parsed.
struct Draft {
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
    acme: AcmeOptions,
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
    ignored_option("sctl", "<file>"),
    ignored_option("jwt", "<on>"),
    ignored_option("generate-dummy", "<on>"),
    ignored_option("keytype", "<type>"),
    ignored_option("bits", "<number>"),
    ignored_option("curves", "<curve>"),
];

/// Reads a section.
pub(crate) fn section(section: &Section, context: &mut Context<'_>) {
    let name = section.head.words.get(1).map_or("", |word| word.text.as_str()).to_owned();
    let (crt_base, key_base) = (context.crt_base.clone(), context.key_base.clone());
    let mut draft = Draft { name, crt_base, key_base };
    lines(SECTION, section, context, &mut draft);
}

/// Parses the arguments of a `load` line outside any `crt-store` section.
pub(crate) fn unnamed(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<(), Fault> {
    let (crt_base, key_base) = (context.crt_base.clone(), context.key_base.clone());
    load(context, &mut Draft { name: String::new(), crt_base, key_base }, args)
}

fn load(context: &mut Context<'_>, store: &mut Draft, args: &mut Args<'_>) -> Result<(), Fault> {
    let mut load = Load::default();
    options(LOAD, "'load'", context, &mut load, args)?;
    let word = load.file.ok_or_else(|| args.missing("'crt' with a file"))?;
    let file = resolve_path(store.crt_base.as_ref(), &word.text);
    let own = |name: &str| format!("@{}/{name}", store.name);
    let mut names = vec![own(&word.text)];
    if store.name.is_empty() {
        names.push(word.text.clone());
    }
    names.extend(load.alias.as_deref().map(own));
    // The certificate's name in the runtime API.
    let name = load.alias.as_ref().or((!store.name.is_empty()).then_some(&word.text));
    let name = name.map_or_else(|| file.clone(), |name| own(name).into());
    let key = load.key.as_ref().map(|key| resolve_path(store.key_base.as_ref(), key));
    let api_name = name.clone();
    let read = |context: &mut Context<'_>| {
        let mut found = tls::certificate(context, &word, (&file, key.as_deref()), &[])?;
        if let [one] = &mut found[..] {
            one.path = api_name;
        }
        Ok(found)
    };
    let mut certificates = acme::load_or_manage(context, &word, (name, &file), &load.acme, read)?;
    if let (Some(path), [one]) = (&load.response, &mut certificates[..]) {
        let response = context
            .binary_file(&word, &resolve_path(store.crt_base.as_ref(), path).to_string_lossy())?;
        one.ocsp_response = Some(response).filter(|der| !der.is_empty());
    }
    if let Some(path) = &load.issuer {
        let pem = pem::named_file(context, &word, &resolve_path(store.crt_base.as_ref(), path))?;
        context.issuers.insert(pem.into());
    }
    certificates.iter_mut().for_each(|it| it.ocsp_update = load.ocsp_update);
    context.stored.push(Stored { names, file, certificates });
    Ok(())
}

/// Finds stored certificates by their name in the store or by their file. Returns them with that file.
pub(crate) fn find(
    context: &Context<'_>,
    name: &str,
    file: &Path,
) -> Option<(Vec<Certificate>, PathBuf)> {
    let named = |it: &&Stored| it.names.iter().any(|own| own == name);
    let found = context.stored.iter().find(named);
    let found = found.or_else(|| context.stored.iter().find(|it| it.file == file))?;
    Some((found.certificates.clone(), found.file.clone()))
}

/// The stored certificate for this directory entry, with its settings from the store.
pub(crate) fn of_entry(context: &Context<'_>, entry: &Path) -> Option<Certificate> {
    let file = context.overlay.resolve(entry);
    context.stored.iter().flat_map(|it| &it.certificates).find(|it| it.file == file).cloned()
}

/// The section's keywords and the options of `load`, for the reference.
pub(crate) fn reference() -> [Vec<Entry>; 2] {
    [entries(SECTION, None, &[]), entries(LOAD, None, &[])]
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
