//! A validated and resolved haproxy.cfg: names are indexes, times are durations, expressions
//! are compiled. Code that uses the model does not need to validate it.
//!
//! | part | file |
//! |---|---|
//! | `global` | `global` |
//! | `frontend`, `backend`, `listen` | `proxy` |
//! | `bind` lines | `bind` |
//! | `server` lines | `server` |
//! | health checks | `check` |
//! | ACME certificates | `acme` |
//! | rule actions | `action` |
//! | agents of `filter spoe` | `spoe` |
//! | `fcgi-app` | `fcgi` |
//! | logs | `log` |
//! | stick tables and rules | `stick` |
//! | `userlist`, `resolvers`, `peers`, `http-errors`, `mailers`, … | `section` |

pub mod acme;
pub mod action;
pub mod bind;
pub mod check;
pub mod fcgi;
pub mod global;
pub mod log;
pub mod proxy;
pub mod section;
pub mod server;
pub mod spoe;
pub mod stick;
mod variables;

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use findings::source::Span;
use sample::Condition;

pub use global::Global;
pub use proxy::Proxy;
pub use variables::Variables;

/// A name that many hold.
pub type Name = Arc<str>;

/// Where a proxy stands in [`Config::proxies`].
pub type ProxyIndex = usize;

/// When a line counts, and where it stands.
#[derive(Clone, Debug)]
pub struct When {
    /// Where.
    pub place: Span,
    /// What must hold; `None`: it always counts.
    pub condition: Option<Condition>,
}

impl When {
    /// What the condition looks at.
    fn needs(&self) -> sample::Needs {
        self.condition.as_ref().map_or(sample::Needs::empty(), Condition::needs)
    }
}

/// A whole configuration.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// All `global` sections together.
    pub global: Global,
    /// Frontends, backends and listens, in the order of the file.
    pub proxies: Vec<Arc<Proxy>>,
    /// `userlist`
    pub users: Vec<Arc<sample::users::UserList>>,
    /// `resolvers`
    pub resolvers: Vec<section::Resolvers>,
    /// `peers`
    pub peers: Vec<section::Peers>,
    /// `cache`
    pub caches: Vec<Arc<section::Cache>>,
    /// `fcgi-app`
    pub applications: Vec<Arc<fcgi::Application>>,
    /// `acme`
    pub authorities: Vec<Arc<acme::Ca>>,
    /// `nodes` of `acme`: other nodes with the same address, which may have ordered what we are asked for.
    pub nodes: Vec<std::net::SocketAddr>,
    /// Certificates that they make.
    pub managed: Vec<Arc<acme::Managed>>,
    /// Other paths by which lines name the files of these, each with the file.
    pub other_paths: std::collections::BTreeMap<std::path::PathBuf, std::path::PathBuf>,
    /// `ca-file` and `crl-file` of `default-server`.
    pub default_files: server::DefaultFiles,
    /// `mailers`
    pub mailers: Vec<section::Mailers>,
    /// `program`
    pub programs: Vec<section::Program>,
    /// `ring`
    pub rings: Vec<section::Ring>,
    /// `log-forward`
    pub forwards: Vec<section::LogForward>,
    /// Lists of patterns and maps that conditions and expressions use, for the runtime API.
    pub lists: Vec<Arc<sample::pattern::Reference>>,
    /// The lines that use them first, as far as they are known.
    pub list_places: Vec<findings::source::Span>,
    /// The keys of `jwt_verify`, for scripts.
    pub public_keys: sample::PublicKeys,
    /// The text, for who tells where a rule stands.
    pub sources: findings::source::SourceMap,
    /// What the program, and `setenv` and its like, have made of the environment.
    pub environment: Variables,
    /// Whether something needs the capability `CAP_NET_ADMIN` while the proxy runs.
    pub administers_network: bool,
    /// Variables that expressions name.
    pub named_variables: HashSet<sample::variables::Name>,
    /// What all expressions together look at.
    pub needs: sample::Needs,
    /// Servers that expressions name, with their backends: they cannot be deleted while the proxy runs.
    pub named_servers: BTreeSet<(Name, Name)>,
}

impl Config {
    /// Whether lines that lead to the backend at this place are passed over, but with `force-be-switch`.
    pub fn passes_over(&self, place: ProxyIndex) -> bool {
        self.proxies.get(place).is_some_and(|back| {
            back.is_unpublished || back.disabled && self.global.written_for.is_at_least(3, 4)
        })
    }

    /// Who knows the hosts that the proxy itself connects to: for scripts, OCSP and ACME.
    pub fn resolvers_of_own_requests(&self) -> Option<&section::Resolvers> {
        let name = self.global.own_resolvers.as_ref().map_or("default", |(name, _)| name);
        self.resolvers.iter().find(|it| it.name == name)
    }

    /// Whether an authority makes this certificate by ACME, also if another line says so.
    pub fn renews(&self, certificate: &bind::Certificate) -> bool {
        let file = self.other_paths.get(&certificate.file).unwrap_or(&certificate.file);
        certificate.managed.is_some() || self.managed.iter().any(|it| it.file == *file)
    }

    /// Whether there is an address that somebody can reach: a client, who asks the runtime API, another peer, or a
    /// program that logs.
    pub fn listens(&self) -> bool {
        let proxies = self.proxies.iter().filter(|it| !it.disabled).flat_map(|it| &it.binds);
        let forwards = self.forwards.iter().flat_map(|it| &it.binds);
        let peers = self.peers.iter().filter(|it| it.is_active()).flat_map(|it| &it.binds);
        self.global.api.iter().chain(proxies).chain(forwards).chain(peers).next().is_some()
    }
}
