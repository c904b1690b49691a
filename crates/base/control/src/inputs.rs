//! The files that a proxy configuration consists of, and what `standfast plan` needs to know of their contents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// What a proxy has loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyInputs {
    /// The process that serves.
    pub pid: u32,
    /// The files and directories, sorted by path.
    pub files: Vec<InputFile>,
}

/// A file or directory that loading a configuration has read or looked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InputFile {
    /// The absolute path, outside any `chroot`. Symbolic links are not resolved.
    pub path: PathBuf,
    /// Its use. For a directory, that of its files.
    pub kind: InputKind,
    /// Whether it is a directory. The files that were read from it are listed too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub directory: bool,
    /// The SHA-256 of the content as loaded, or of the names in a directory, in hexadecimal. `None`: the file is
    /// optional and was not there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// The running proxy produces it: an ACME certificate or account key, or saved state. It changes without a reload
    /// and differs between nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub generated: bool,
}

/// What a file is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum InputKind {
    /// haproxy.cfg, or one of its parts.
    Configuration,
    /// A map.
    Map,
    /// The patterns of an ACL.
    Acl,
    /// A certificate, usually with its key, or its issuers.
    Certificate,
    /// A private key or another secret in its own file.
    Key,
    /// An OCSP response.
    Ocsp,
    /// `crt-list`
    CrtList,
    /// `ca-file`, `crl-file`
    Trust,
    /// An error page or another response body.
    Page,
    /// A Lua script, or a file that it loads.
    Lua,
    /// Saved server states or counters.
    State,
    /// A file of the host, such as `/etc/resolv.conf` or the system's CAs.
    System,
    /// Any other file.
    #[serde(other)]
    Other,
}

impl InputKind {
    /// The noun for such a file in a message.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Configuration => "configuration file",
            Self::Map => "map",
            Self::Acl => "ACL file",
            Self::Certificate => "certificate",
            Self::Key => "key file",
            Self::Ocsp => "OCSP response",
            Self::CrtList => "crt-list",
            Self::Trust => "CA or CRL file",
            Self::Page => "page",
            Self::Lua => "Lua file",
            Self::State => "state file",
            Self::System => "system file",
            Self::Other => "file",
        }
    }
}

/// What a proxy runs, in enough detail to say how other files differ from it. It has no passwords or keys.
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
    pub files: Vec<InputFile>,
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

/// One certificate.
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
    /// The number of entries.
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
