//! The settings and data types of stick tables.

use std::time::Duration;

use super::KeyType;

/// `stick-table`, without its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `type`, with `len`
    pub kind: KeyType,
    /// `size`: the maximum number of entries.
    pub size: usize,
    /// `expire`: the lifetime of an entry after its last use.
    pub expire: Option<Duration>,
    /// `nopurge`: a full table rejects new entries instead of evicting the oldest.
    pub no_purge: bool,
    /// `recv-only`: it mirrors the table of a peer, with `conn_cur`.
    pub mirrors: bool,
    /// `brates-factor`: byte rates count blocks of this size, because a rate has only 32 bits.
    pub byte_rate_unit: u32,
    /// `srvkey addr`: servers are identified by address instead of by name.
    pub by_address: bool,
    /// `store`
    pub store: Vec<Store>,
}

impl Settings {
    /// A table for `size` keys that stores no data.
    pub fn new(kind: KeyType, size: usize) -> Self {
        Self {
            kind,
            size,
            expire: None,
            no_purge: false,
            mirrors: false,
            byte_rate_unit: 1,
            by_address: false,
            store: Vec::new(),
        }
    }
}

/// One item of `store`: `gpc0`, `http_req_rate(10s)`, `gpc_rate(4,1m)`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Store {
    pub data: Data,
    /// The array length of `gpt`, `gpc` and `gpc_rate`; 1 for all others.
    pub count: u32,
    /// The period of a rate; zero for all others.
    pub period: Duration,
}

macro_rules! data {
    ($($(#[$about:meta])* $name:ident $word:literal),+ $(,)?) => {
        /// The data types that an entry can store, in the order of `show table`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Data { $($(#[$about])* #[doc = concat!("`", $word, "`")] $name),+ }

        impl Data {
            pub const ALL: &'static [Self] = &[$(Self::$name),+];

            /// Its keyword in the configuration.
            pub const fn word(self) -> &'static str {
                match self { $(Self::$name => $word),+ }
            }
        }
    };
}

data! {
    ServerId "server_id", Gpt0 "gpt0", Gpc0 "gpc0", Gpc0Rate "gpc0_rate",
    ConnectionCount "conn_cnt", ConnectionRate "conn_rate", ConnectionsNow "conn_cur",
    SessionCount "sess_cnt", SessionRate "sess_rate",
    RequestCount "http_req_cnt", RequestRate "http_req_rate",
    ErrorCount "http_err_cnt", ErrorRate "http_err_rate",
    BytesInCount "bytes_in_cnt", BytesInRate "bytes_in_rate",
    BytesOutCount "bytes_out_cnt", BytesOutRate "bytes_out_rate",
    Gpc1 "gpc1", Gpc1Rate "gpc1_rate", ServerKey "server_key",
    FailureCount "http_fail_cnt", FailureRate "http_fail_rate",
    Gpt "gpt", Gpc "gpc", GpcRate "gpc_rate",
    GlitchCount "glitch_cnt", GlitchRate "glitch_rate",
}

impl Data {
    /// Parses a keyword. `server_name` is the older name of `server_key`.
    pub fn from_word(word: &str) -> Option<Self> {
        let word = if word == "server_name" { Self::ServerKey.word() } else { word };
        Self::ALL.iter().copied().find(|data| data.word() == word)
    }

    pub const fn is_rate(self) -> bool {
        self.counter().is_some()
    }

    pub const fn is_array(self) -> bool {
        matches!(self, Self::Gpt | Self::Gpc | Self::GpcRate)
    }

    /// The counter that a rate belongs to.
    const fn counter(self) -> Option<Self> {
        Some(match self {
            Self::Gpc0Rate => Self::Gpc0,
            Self::ConnectionRate => Self::ConnectionCount,
            Self::SessionRate => Self::SessionCount,
            Self::RequestRate => Self::RequestCount,
            Self::ErrorRate => Self::ErrorCount,
            Self::BytesInRate => Self::BytesInCount,
            Self::BytesOutRate => Self::BytesOutCount,
            Self::Gpc1Rate => Self::Gpc1,
            Self::FailureRate => Self::FailureCount,
            Self::GpcRate => Self::Gpc,
            Self::GlitchRate => Self::GlitchCount,
            _ => return None,
        })
    }

    /// The rate that belongs to a counter.
    pub(super) fn rate(self) -> Option<Self> {
        Self::ALL.iter().copied().find(|rate| rate.counter() == Some(self))
    }
}
