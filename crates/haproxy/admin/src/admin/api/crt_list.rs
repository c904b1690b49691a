//! Commands on lists of certificates (`crt-list`).

use std::collections::{BTreeSet, HashSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use haproxy_cfg::model::bind::{Certificate, CrtListEntry, ServerTls};
use haproxy_cfg::model::certificates::{CertificateList, Selection};
use haproxy_cfg::model::{Config, Proxy};
use haproxy_cfg::{HaproxyLevel, Options};

use super::command::{Call, CommandResult};
use crate::certificates::{
    Kind, PemStores, base_directives, current, find_used, keep_crt_list_files, memory_files, ocsp,
};

/// The names of all lists.
fn lists(config: &Config) -> BTreeSet<&str> {
    let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    binds.filter_map(|bind| bind.tls.as_deref()).flat_map(ServerTls::list_names).collect()
}

fn exists(config: &Config, list: &str) -> bool {
    let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    binds.filter_map(|bind| bind.tls.as_deref()).any(|tls| has_list(tls, list))
}

fn has_list(tls: &ServerTls, list: &str) -> bool {
    tls.list_names().any(|name| name == list)
}

/// The selected lines of a list, each with its certificate, in order.
fn lines<'a>(
    config: &'a Config,
    list: &str,
    selection: Selection<'_>,
) -> Vec<(&'a Arc<CrtListEntry>, &'a Certificate)> {
    let all =
        ocsp::selected(config, selection).filter_map(|it| Some((it.list_entry.as_ref()?, it)));
    // Several `bind` lines may have the same list.
    let mut seen = HashSet::new();
    all.filter(|&(listed, it)| *listed.list == *list && seen.insert((listed.line, &it.path)))
        .collect()
}

/// `show ssl crt-list [-n] [<list>]`
pub(super) fn show(call: &mut Call<'_>) -> CommandResult {
    let numbered = call.word(0) == "-n";
    let name = call.word(usize::from(numbered)).trim_end_matches('/');
    let config = &call.generation.config;
    let mut out = String::new();
    if name.is_empty() {
        lists(config).iter().for_each(|list| {
            let _ = writeln!(out, "{list}");
        });
        return Ok(out);
    }
    for (listed, certificate) in lines(config, name, Selection::All) {
        let _ = write!(out, "{}", certificate.path.display());
        if numbered {
            let _ = write!(out, ":{}", listed.line);
        }
        if !listed.options.is_empty() {
            let _ = write!(out, " [{}]", listed.options);
        }
        certificate.names.iter().for_each(|name| {
            let _ = write!(out, " {name}");
        });
        out.push('\n');
    }
    match exists(config, name) {
        true => Ok(format!("# {name}\n{out}")),
        false => Err("didn't find the specified filename\n".to_owned()),
    }
}

/// `add ssl crt-list <list> <certificate>`, or a whole line as payload
pub(super) fn add(call: &mut Call<'_>) -> CommandResult {
    let fails = |why: String| Err(format!("Can't edit the crt-list: {why}\n"));
    let line = call.payload.unwrap_or(call.word(1)).trim().to_owned();
    let (list, name) =
        (call.word(0).trim_end_matches('/'), line.split_whitespace().next().unwrap_or_default());
    if list.is_empty() || name.is_empty() {
        return Err("'add ssl crtlist' expects a filename and a certificate name\n".to_owned());
    }
    if line.contains('\n') {
        return fails("only one line of payload is supported!".to_owned());
    }
    let config = &call.generation.config;
    if !exists(config, list) {
        return fails(format!("crt-list '{list}' does not exist!"));
    }
    let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    let last = binds
        .filter_map(|bind| Some(bind.tls.as_ref()?.certificates.last_line(list)))
        .max()
        .unwrap_or(0);
    let path = haproxy_cfg::resolve_path(config.global.crt_base.as_ref(), name);
    let shown = path.to_string_lossy().into_owned();
    let is_folder = path.parent() == Some(Path::new(list));
    if is_folder && !lines(config, list, Selection::Named(&shown)).is_empty() {
        return fails("file already exists in this directory!".to_owned());
    }
    let mut stores = PemStores::lock(&call.generation.process);
    let Some(pem) = current(config, stores.of(Kind::Certificate), Kind::Certificate, &shown) else {
        return fails(format!("certificate '{shown}' does not exist!"));
    };
    if pem.is_empty() {
        return fails(format!("certificate '{shown}' is empty!"));
    }
    // Parse the line like one from a file, with the files that are already loaded.
    let config_path = PathBuf::from("runtime API");
    let text =
        base_directives(&config.global) + "frontend f\n    bind :1 ssl crt-list runtime-API-line\n";
    let words = line.split(|c: char| c.is_whitespace() || matches!(c, '[' | ']'));
    let library = memory_files(config, &mut stores, words);
    let here = library.with(&config_path, text).with("runtime-API-line", line);
    let options = Options { version: Some(config.global.version), ..Options::default() };
    let loaded = haproxy_cfg::load(&[config_path], &options, &here);
    let read = loaded.config.as_ref().and_then(|config| {
        config.proxies.first()?.binds.first()?.tls.as_ref()?.certificates.first()
    });
    let Some(read) = read else {
        let errors = loaded.findings.iter().filter(|finding| finding.class == HaproxyLevel::Alert);
        let errors: Vec<_> = errors.map(|finding| finding.message.as_str()).collect();
        return fails(match errors.join("\n").split_once("error opening file '") {
            // No file is read while the process runs.
            Some((_, rest)) => {
                let path = rest.split('\'').next().unwrap_or_default();
                format!("unable to load {path}, which the configuration does not reference")
            }
            None => errors.join("\n"),
        });
    };
    let options = read.list_entry.as_ref().map_or("", |listed| &listed.options).to_owned();
    let listed = CrtListEntry { list: list.into(), line: last + 1, options };
    let kept = stores.of(Kind::Certificate).responses.get(&shown).cloned().flatten();
    let ocsp_response = ocsp::of_file(config, &shown).or(kept);
    let mut new =
        Certificate { pem, list_entry: Some(Arc::new(listed)), ocsp_response, ..(**read).clone() };
    let kept = stores.of(Kind::Certificate).ocsp_updates.get(&shown).copied();
    // A new line need not repeat the setting of its `crt-store`, or of the line that it replaces.
    let stored = config.stored_certificates.get(&*shown).and_then(|it| it.certificate.ocsp_update);
    let other = ocsp::selected(config, Selection::Named(&shown)).next();
    new.ocsp_update = new.ocsp_update.or(stored).or(kept.filter(|_| other.is_none()));
    if let Some(conflict) = other.and_then(|other| other.ocsp_update_conflict(&new, config)) {
        return fails(conflict);
    }
    // Renewals find their lines by file, which a `crt-store` name does not identify.
    if let Some(managed) = config.managed.iter().find(|it| it.name == path) {
        new.file.clone_from(&managed.file);
        new.managed = Some(Arc::clone(managed));
    }
    let new = Arc::new(new);
    let mut add = |config: &mut Config| change(config, list, |all| all.extend([Arc::clone(&new)]));
    if let Err(error) = call.proxy.modify_config(&mut add) {
        return fails(error);
    }
    Ok(format!("Inserting certificate '{shown}' in crt-list '{list}'.\nSuccess!\n"))
}

/// The `ocsp-update` setting of a certificate's lines.
fn ocsp_update_of(config: &Config, path: &str) -> Option<bool> {
    ocsp::selected(config, Selection::Named(path)).find_map(|it| it.ocsp_update)
}

/// Changes the certificates of all `bind` lines with this list.
fn change(config: &mut Config, list: &str, mut change: impl FnMut(&mut CertificateList)) {
    let has = |tls: &ServerTls| has_list(tls, list);
    for proxy in &mut config.proxies {
        if !proxy.binds.iter().filter_map(|bind| bind.tls.as_deref()).any(has) {
            continue;
        }
        let binds = Arc::make_mut(proxy).binds.iter_mut();
        let with_list = binds.filter_map(|bind| bind.tls.as_deref_mut()).filter(|tls| has(tls));
        with_list.for_each(|tls| change(&mut tls.certificates));
    }
}

/// `del ssl crt-list <list> <certificate>[:<line>]`
pub(super) fn delete(call: &mut Call<'_>) -> CommandResult {
    let fails = |why: String| Err(format!("Can't delete the entry: {why}\n"));
    let (list, name) = (call.word(0).trim_end_matches('/'), call.word(1));
    if list.is_empty() || name.is_empty() {
        return Err("'del ssl crtlist' expects a filename and a certificate name\n".to_owned());
    }
    let numbered = name.rsplit_once(':').and_then(|(path, line)| Some((path, line.parse().ok()?)));
    let (path, line) = numbered.map_or((name, None), |(path, line): (_, u32)| (path, Some(line)));
    let config = &call.generation.config;
    if !exists(config, list) {
        return fails(format!("crt-list '{list}' does not exist!"));
    }
    let found = lines(config, list, Selection::Named(path));
    let line_numbers: Vec<u32> = found.iter().map(|it| it.0.line).collect();
    if line_numbers.is_empty() {
        let mut stores = PemStores::lock(&call.generation.process);
        let exists =
            current(config, stores.of(Kind::Certificate), Kind::Certificate, path).is_some();
        return fails(match exists {
            true => format!("certificate '{path}' can't be found in crt-list '{list}'!"),
            false => format!("certificate '{path}' does not exist!"),
        });
    }
    if line_numbers.len() > 1 && line.is_none() {
        return fails(format!(
            "found several entries for '{path}' in the crt-list, please specify a line number preceded by colons!"
        ));
    }
    let line_number = match line {
        Some(line) if !line_numbers.contains(&line) => {
            return fails(format!(
                "found a certificate '{path}' but the line number is incorrect, please specify a correct \
                 line number preceded by colons ({})!",
                line_numbers[0]
            ));
        }
        line => line.unwrap_or(line_numbers[0]),
    };
    let is_removed = |it: &Certificate| {
        it.path.to_string_lossy() == path
            && it.list_entry.as_ref().is_some_and(|it| *it.list == *list && it.line == line_number)
    };
    let is_default = |proxy: &&Arc<Proxy>| {
        let mut lines = proxy.binds.iter().filter_map(|bind| bind.tls.as_ref());
        // With strict-sni there is no default.
        lines
            .any(|tls| !tls.strict_sni && tls.certificates.first().is_some_and(|it| is_removed(it)))
    };
    let fronts: Vec<_> = config.proxies.iter().filter(is_default).collect();
    if !fronts.is_empty() {
        let names: String = fronts.iter().map(|proxy| format!("\t- {}\n", proxy.name)).collect();
        return fails(format!(
            "certificate '{path}' cannot be deleted, it is used as default certificate by the following \
             frontends:\n{names}"
        ));
    }
    let removed = found.iter().find(|it| it.0.line == line_number).map(|it| it.1);
    if let Some(line) = removed {
        keep_crt_list_files(line, &mut PemStores::lock(&call.generation.process));
    }
    let pem = removed.map(|line| Arc::clone(&line.pem));
    let mut still_used = false;
    let removed = call.proxy.modify_config(&mut |config| {
        change(config, list, |certificates| {
            certificates.remove(Selection::Named(path), is_removed);
        });
        still_used = find_used(config, Kind::Certificate, path).is_some();
    });
    if let Err(error) = removed {
        return fails(error);
    }
    if let Some(pem) = pem.filter(|_| !still_used) {
        let mut stores = PemStores::lock(&call.generation.process);
        let store = stores.of(Kind::Certificate);
        store.unused.insert(path.to_owned(), pem);
        store.responses.insert(path.to_owned(), ocsp::of_file(config, path));
        store.ocsp_updates.extend(ocsp_update_of(config, path).map(|on| (path.to_owned(), on)));
    }
    Ok(format!("Entry '{path}' deleted in crtlist '{list}'!\n"))
}
