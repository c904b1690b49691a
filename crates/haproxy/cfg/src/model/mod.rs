//! A validated and resolved haproxy.cfg: names are indexes, times are durations, expressions
//! are compiled. Code that uses the model does not need to validate it.
//!
//! | part | file |
//! |---|---|
//! | `global` | `global` |
//! | `frontend`, `backend`, `listen` | `proxy` |
//! | backends that `add backend` can create | `template` |
//! | `guid` | `guid` |
//! | `bind` lines | `bind` |
//! | the certificates of a `bind` line | `certificates` |
//! | `server` lines | `server` |
//! | health checks | `check` |
//! | ACME certificates | `acme` |
//! | rule actions | `action` |
//! | agents of `filter spoe` | `spoe` |
//! | `fcgi-app` | `fcgi` |
//! | the lists of proxies and servers | `list` |
//! | logs | `log` |
//! | OpenTelemetry | `tracing` |
//! | URLs of services | `url` |
//! | stick tables and rules | `stick` |
//! | `userlist`, `resolvers`, `peers`, `http-errors`, `mailers`, … | `section` |

pub mod acme;
pub mod action;
pub mod bind;
pub mod certificates;
pub mod check;
pub mod fcgi;
pub mod global;
pub mod guid;
pub mod list;
pub mod log;
pub mod proxy;
pub mod section;
pub mod server;
pub mod spoe;
pub mod stick;
pub mod template;
pub mod tracing;
pub mod url;
mod variables;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use findings::source::Span;
use sample::Condition;

pub use global::Global;
pub use list::SharedList;
pub use proxy::Proxy;
pub use variables::Variables;

pub type Name = Arc<str>;

/// Identifies a proxy until the next reload: its index in [`Config::proxies`] when the files were loaded, or a higher
/// number after `add backend`. `del backend` changes indexes, but no serial number. See [`Config::index_of`].
pub type ProxySerial = usize;

/// The condition of a line, and the line's location.
#[derive(Clone, Debug)]
pub struct When {
    pub span: Span,
    /// The `if` or `unless` condition; `None`: the line always applies.
    pub condition: Option<Condition>,
}

impl When {
    /// The inputs that the condition reads.
    fn needs(&self) -> sample::Needs {
        self.condition.as_ref().map_or(sample::Needs::empty(), Condition::needs)
    }
}

/// A whole configuration. Each runtime command clones it, so the parts that can be large are shared.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// All `global` sections together.
    pub global: Global,
    /// Frontends, backends and listens, in the order of the file.
    pub proxies: SharedList<Arc<Proxy>>,
    /// The serial number of the next backend that is added.
    pub next_serial: ProxySerial,
    /// The lowest id that a backend can get when it is added.
    pub next_proxy_id: u32,
    /// The named `defaults` sections, for `add backend`.
    pub templates: Arc<HashMap<Name, template::Template>>,
    /// The GUIDs of proxies, listeners and servers.
    pub guids: guid::Guids,
    /// `userlist`
    pub users: Vec<Arc<sample::users::UserList>>,
    /// Whether a request's password is hashed before any rule runs, because an expression that cannot wait may need it.
    /// Otherwise it is hashed when the condition of a rule needs it.
    pub checks_passwords_early: bool,
    /// `resolvers`
    pub resolvers: Vec<section::Resolvers>,
    /// `peers`
    pub peers: Vec<section::Peers>,
    /// `cache`
    pub caches: Vec<Arc<section::Cache>>,
    /// `fcgi-app`
    pub applications: Vec<Arc<fcgi::Application>>,
    /// `acme`
    pub acme_cas: Vec<Arc<acme::Ca>>,
    /// `nodes` of `acme`: the other nodes that share an address. A challenge that arrives here may
    /// belong to their order.
    pub acme_nodes: Vec<std::net::SocketAddr>,
    /// The certificates that are issued through ACME.
    pub managed: SharedList<Arc<acme::AcmeCertificate>>,
    /// Maps other paths by which lines name an ACME certificate to that certificate's file.
    pub other_paths: Arc<std::collections::BTreeMap<std::path::PathBuf, std::path::PathBuf>>,
    /// The certificates of `crt-store` sections and those for JWTs, by their name in the runtime API.
    pub stored_certificates: Arc<std::collections::BTreeMap<Name, certificates::StoredCertificate>>,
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
    pub lists: Arc<[Arc<sample::pattern::Reference>]>,
    /// The line that first uses each list, where known.
    pub list_spans: Arc<[Span]>,
    /// The keys of `jwt_verify`, for scripts.
    pub public_keys: sample::PublicKeys,
    /// The source text, for reporting the location of a rule.
    pub sources: Arc<findings::source::SourceMap>,
    /// The files that were read.
    pub inputs: Arc<crate::files::inputs::Inputs>,
    /// The environment, as changed by the program and by `setenv` and related keywords.
    pub environment: Arc<Variables>,
    /// Whether something needs the capability `CAP_NET_ADMIN` while the proxy runs.
    pub needs_net_admin: bool,
    /// The variables that expressions refer to.
    pub named_variables: Arc<HashSet<sample::variables::Name>>,
    /// The inputs that any expression reads.
    pub needs: sample::Needs,
    /// The backends and servers that expressions refer to. These servers cannot be deleted at run time.
    pub named_servers: Arc<BTreeSet<(Name, Name)>>,
    /// The backends that rules, filters and expressions refer to. They cannot be deleted at run time.
    pub named_backends: Arc<HashSet<Name>>,
}

impl Config {
    /// The index of a proxy in [`Self::proxies`]. `None`: it was deleted.
    #[inline]
    pub fn index_of(&self, serial: ProxySerial) -> Option<usize> {
        let is_at = |index: &usize| self.proxies.get(*index).is_some_and(|it| it.serial == serial);
        let search = || self.proxies.partition_point(|it| it.serial < serial);
        Some(serial).filter(is_at).or_else(|| Some(search()).filter(is_at))
    }

    /// Appends a proxy, and assigns its serial number.
    pub fn add_proxy(&mut self, mut proxy: Proxy) {
        proxy.serial = self.next_serial;
        self.next_serial += 1;
        self.proxies.push(Arc::new(proxy));
    }

    /// Whether rules that select the backend at this index are skipped, unless `force-be-switch` matches.
    pub fn skips_backend(&self, index: usize) -> bool {
        self.proxies.get(index).is_some_and(|back| {
            back.is_unpublished
                || back.disabled && self.global.version.has(crate::Change::SkipDisabled)
        })
    }

    /// The resolvers of the built-in HTTP client, which scripts, OCSP and ACME use.
    pub fn http_client_resolvers(&self) -> Option<&section::Resolvers> {
        let name = self.global.http_client_resolvers.as_ref().map_or("default", |(name, _)| name);
        self.resolvers.iter().find(|it| it.name == name && !self.global.http_client_no_resolvers)
    }

    /// Like [`Self::http_client_resolvers`], with a section without name servers if there is none.
    pub fn service_resolvers(&self) -> section::Resolvers {
        let empty = || crate::sections::small_sections::resolvers("default");
        self.http_client_resolvers().cloned().unwrap_or_else(empty)
    }

    /// Whether this certificate is renewed through ACME, even if another line configures that.
    pub fn renews(&self, certificate: &bind::Certificate) -> bool {
        let file = self.other_paths.get(&certificate.file).unwrap_or(&certificate.file);
        certificate.managed.is_some() || self.managed.iter().any(|it| it.file == *file)
    }

    /// Whether anything listens: a frontend, the runtime API, a peers section or a log forwarder.
    pub fn listens(&self) -> bool {
        let proxies = self.proxies.iter().filter(|it| !it.disabled).flat_map(|it| &it.binds);
        let forwards = self.forwards.iter().flat_map(|it| &it.binds);
        let peers = self.peers.iter().filter(|it| it.is_active()).flat_map(|it| &it.binds);
        self.global.api.iter().chain(proxies).chain(forwards).chain(peers).next().is_some()
    }
}
