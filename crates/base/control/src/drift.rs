//! What a node publishes so that the others can compare themselves with it.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// The file in [`crate::sockets::DIRECTORY`] that `standfast apply` and `rollback` lock while they change a node.
pub const APPLY_LOCK: &str = "apply.lock";

/// The first 64 bits of a hash; in JSON, 16 hexadecimal digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Digest(pub u64);

impl Digest {
    /// The beginning of a longer hash.
    pub fn of(hash: &[u8]) -> Self {
        Self(hash.iter().take(8).fold(0, |all, byte| all << 8 | u64::from(*byte)))
    }
}

impl From<Digest> for String {
    fn from(digest: Digest) -> Self {
        format!("{:016x}", digest.0)
    }
}

impl TryFrom<String> for Digest {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        u64::from_str_radix(&text, 16).map(Self)
    }
}

/// What an [`Item`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ItemKind {
    /// A section of haproxy.cfg.
    Section,
    /// A certificate, CA file or CRL file.
    Certificate,
    /// A map or an ACL file.
    Map,
    /// Another file that haproxy.cfg names, such as an error page or a script.
    File,
    /// A kind of a later version.
    #[serde(other)]
    Unknown,
}

/// Something that a proxy uses.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Item {
    /// What it is.
    pub kind: ItemKind,
    /// The first words of a section, or the path of a file.
    pub name: String,
    /// Of its content. `None`: the node changes it by itself, so it is not compared.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<Digest>,
    /// Of a section without the node's own addresses and names, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub neutral: Option<Digest>,
}

impl Item {
    /// Whether another node's item of the same kind and name counts as equal.
    pub fn matches(&self, other: &Self) -> bool {
        let Some((ours, theirs)) = self.digest.zip(other.digest) else { return true };
        ours == theirs || self.neutral.unwrap_or(ours) == other.neutral.unwrap_or(theirs)
    }
}

/// What the proxies of a node use. Each digest is an HMAC with the group's token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digests {
    /// Identifies the token. Digests that were made with different tokens cannot be compared.
    pub key: Digest,
    /// Sorted by kind and name.
    pub items: Vec<Item>,
}

/// How a proxy computes its digests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestOptions {
    /// Leave out the passwords in haproxy.cfg.
    pub without_passwords: bool,
    /// The virtual IPs, which are not the node's own even while it has them.
    pub virtual_ips: Vec<IpAddr>,
    /// The node's `router_id`.
    pub name: String,
}

/// The unkeyed digests of one proxy, which never leave the machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxyDigests {
    /// Of all items.
    pub total: Digest,
    /// Empty if the client has named `total` as known.
    pub items: Vec<Item>,
}

/// What a node could serve now.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serving {
    /// The state of its proxy.
    pub proxy: ProxyState,
    /// The frontends that listen.
    pub frontends: Vec<String>,
    /// The backends that have a usable server, or need none.
    pub backends: Vec<String>,
    /// The virtual servers that have a usable real server.
    pub virtual_servers: Vec<String>,
}

/// The state of a node's proxy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ProxyState {
    /// No proxy runs.
    #[default]
    Absent,
    /// It accepts clients.
    Running,
    /// It only finishes its connections.
    Stopping,
    /// It does not respond, or one of its threads is stalled.
    Stalled,
    /// A proxy runs that cannot be queried, such as HAProxy.
    #[serde(other)]
    Unknown,
}

/// The files that differ from what the running programs have loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedFiles {
    /// keepalived.conf and its includes.
    pub daemon: Vec<String>,
    /// haproxy.cfg and the files that it names.
    pub proxy: Vec<String>,
    /// Whether [`APPLY_LOCK`] is held.
    pub applying: bool,
}

/// The only request of the process that compares files; the response is [`ChangedFiles`].
#[derive(Clone, Copy, Debug, Serialize)]
pub struct CompareFiles {}

impl crate::api::ApiRequest for CompareFiles {}
