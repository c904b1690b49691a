//! What `standfast plan` needs to know of the configuration that a proxy has loaded.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use manifest::Manifest;
use serde::{Deserialize, Serialize};

/// What a proxy runs, in enough detail to compare other files with it. It has no passwords or keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedConfiguration {
    /// The process that serves.
    pub pid: u32,
    /// The base of relative paths.
    pub directory: PathBuf,
    /// `-L`
    pub local_peer: Option<String>,
    /// `-W`
    pub master_worker: bool,
    /// `-dr`
    pub ignore_unresolved: bool,
    /// The HAProxy version whose meaning the configuration has.
    pub version: String,
    /// The effective lines of each section, its first line included. A line with a secret has a digest of it.
    pub sections: Vec<Vec<(String, Option<u32>)>>,
    /// The files as they were loaded.
    pub files: Manifest,
    /// The certificates in use now.
    pub certificates: Certificates,
}

/// The public part of the certificates that a configuration uses, by their names in the runtime API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates {
    /// `crt`: the certificate, then its issuers.
    pub chains: BTreeMap<String, Vec<CertificateSummary>>,
    /// `ca-file`
    pub ca_files: BTreeMap<String, Vec<CertificateSummary>>,
    /// The lines of each `crt-list`, without comments.
    pub lists: BTreeMap<String, Vec<String>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateSummary {
    /// Its SHA-256 fingerprint, in hexadecimal.
    pub fingerprint: String,
    /// Its host names and addresses; if it has none, its subject.
    pub names: BTreeSet<String>,
    /// The end of its validity, in seconds since 1970.
    pub until: Option<i64>,
}

/// The entries that a map or an ACL file has now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListContent {
    pub count: usize,
    /// A digest of the entries that ignores their order.
    pub digest: u64,
    /// The keys and values, in order. `None`: there are more than [`Self::MAX_ENTRIES`].
    pub entries: Option<Vec<(String, Option<String>)>>,
}

impl ListContent {
    /// The most entries that are listed. The proxy needs memory for a copy of them.
    pub const MAX_ENTRIES: usize = 250_000;
}
