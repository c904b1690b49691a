//! The files of a configuration, in the form in which they are reported to other processes.

use std::collections::{BTreeMap, BTreeSet};

use control::inputs::{CertificateSummary, Certificates, ListContent, LoadedConfiguration};
use haproxy_cfg::Config;
use haproxy_cfg::inputs::{hex, sha256};
use haproxy_cfg::outline::Section;
use sample::pattern::Reference;

use crate::certificates::{Kind as PemKind, used};

/// What this process runs.
pub fn loaded(config: &Config) -> LoadedConfiguration {
    let lines = |Section { head, lines }| {
        std::iter::once(head).chain(lines).map(|it| (it.text, it.secret)).collect()
    };
    let options = &config.inputs.options;
    LoadedConfiguration {
        pid: std::process::id(),
        directory: config.inputs.directory.clone(),
        local_peer: options.local_peer.clone(),
        master_worker: options.master_worker,
        ignore_unresolved: options.ignore_unresolved,
        version: config.global.version.to_string(),
        sections: config.outline().sections.into_iter().map(lines).collect(),
        files: config.inputs.manifest.clone(),
        certificates: certificates(config),
    }
}

/// The public part of the certificates that a configuration uses.
pub fn certificates(config: &Config) -> Certificates {
    let summaries = |kind| {
        let summarise = |pem: &[u8]| {
            let all = ["CERTIFICATE", "TRUSTED CERTIFICATE"].map(|label| x509::blocks(pem, label));
            all.iter().flatten().filter_map(|der| summary(der)).collect()
        };
        used(config, kind).into_iter().map(|(name, pem)| (name, summarise(&pem))).collect()
    };
    // Several `bind` lines may use one list, and a bundle has several certificates on one line.
    let mut lists: BTreeMap<&str, BTreeMap<_, String>> = BTreeMap::new();
    let binds = config.proxies.iter().flat_map(|proxy| &proxy.binds);
    for certificate in binds.filter_map(|bind| bind.tls.as_ref()).flat_map(|it| &it.certificates) {
        let Some(entry) = certificate.list_entry.as_ref().filter(|it| it.line > 0) else {
            continue;
        };
        let options = (!entry.options.is_empty()).then(|| format!("[{}]", entry.options));
        let words = std::iter::once(certificate.path.display().to_string()).chain(options);
        let words: Vec<String> = words.chain(certificate.names.iter().cloned()).collect();
        lists
            .entry(&entry.list)
            .or_default()
            .insert((entry.line, &certificate.path), words.join(" "));
    }
    let lists = lists.into_iter().map(|(name, all)| (name.to_owned(), all.into_values().collect()));
    Certificates {
        chains: summaries(PemKind::Certificate),
        ca_files: summaries(PemKind::CaFile),
        lists: lists.collect(),
    }
}

fn summary(der: &[u8]) -> Option<CertificateSummary> {
    let certificate = x509::Certificate::parse(der)?;
    let addresses = certificate.addresses().map(|it| it.to_string());
    let mut names: BTreeSet<String> = certificate.hosts().into_iter().chain(addresses).collect();
    if names.is_empty() {
        names.insert(certificate.subject.spaced());
    }
    let until = x509::seconds(certificate.not_after);
    Some(CertificateSummary { fingerprint: hex(&sha256(der)), names, until })
}

/// The maps and ACL files of a configuration by name. Of a file that is used in both ways, the map.
pub fn lists_by_name(config: &Config) -> BTreeMap<&str, &Reference> {
    let named = |is_map: bool| {
        let all = config.lists.iter().filter(move |it| it.is_map == is_map);
        all.filter_map(|it| Some((it.file.as_deref()?, &**it)))
    };
    named(false).chain(named(true)).collect()
}

/// The present entries of the lists with these names. Entries are listed for as many lists as fit within
/// [`ListContent::MAX_ENTRIES`] and the memory limit.
pub fn lists(config: &Config, names: &[String]) -> Vec<Option<ListContent>> {
    /// An entry's copy and its encoding.
    const ENTRY_BYTES: usize = 512;
    let all = lists_by_name(config);
    let mut room = ListContent::MAX_ENTRIES.min(proxy_io::memory::room() / ENTRY_BYTES);
    let content = |name: &String| {
        let list = all.get(name.as_str())?;
        let count = list.entry_count();
        let entries = room.checked_sub(count).map(|rest| {
            room = rest;
            list.entries().map(|it| (it.key.to_string(), it.value().map(Into::into))).collect()
        });
        Some(ListContent { count, digest: list.present_digest(), entries })
    };
    names.iter().map(content).collect()
}
