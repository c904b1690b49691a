//! The files of `load-server-state-from-file`: server states saved by the previous process. `init-addr last` takes
//! addresses from them, which also works while DNS is down.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use findings::files::ReadError;

use crate::Environment;
use crate::files::inputs;
use crate::files::overlay::Overlay;
use crate::model::check::ServerCheck;
use crate::model::proxy::ServerState;
use crate::model::server::Server;
use crate::model::{Config, Proxy};

/// The server addresses of the state files that have been read so far.
#[derive(Debug, Default)]
pub(crate) struct SavedAddresses {
    /// The state file of the current section.
    pub(crate) file: Option<PathBuf>,
    known: BTreeMap<PathBuf, HashMap<String, IpAddr>>,
}

impl SavedAddresses {
    /// The saved address of a server, if its host name is still `host`.
    pub(crate) fn find(
        &mut self,
        environment: &Overlay<'_>,
        [backend, server, host]: [&str; 3],
    ) -> Option<IpAddr> {
        let file = self.file.as_ref()?;
        if !self.known.contains_key(file) {
            self.known.insert(file.clone(), read(environment, file));
        }
        self.known.get(file)?.get(&key(backend, server, host)).copied()
    }
}

/// The text of a state file, and any error. A crash may leave NUL bytes at its end. That must
/// neither stop the next start nor enable servers in maintenance, so the lines before them are
/// used.
pub(crate) fn read_state(
    environment: &Overlay<'_>,
    file: &Path,
) -> (Option<String>, Option<ReadError>) {
    let text = |bytes: &[u8]| Some(String::from_utf8_lossy(bytes).into_owned());
    let _kind = environment.reading(inputs::Kind::State);
    match environment.read(file).map(|bytes| textfile::decode(&bytes)) {
        Ok(Ok(whole)) if whole.is_empty() || whole.ends_with(b"\n") => (text(&whole), None),
        Ok(Ok(cut)) => {
            let cause = "its last line does not end with LF, so it may be truncated and is ignored";
            (text(&cut), Some(ReadError::Other(cause.to_owned())))
        }
        Ok(Err(nul)) => (text(nul.before()), Some(nul.into())),
        Err(error) => (None, Some(error)),
    }
}

fn key(backend: &str, server: &str, host: &str) -> String {
    format!("{backend} {server} {host}")
}

fn read(environment: &Overlay<'_>, file: &Path) -> HashMap<String, IpAddr> {
    let text = read_state(environment, file).0.unwrap_or_default();
    let mut addresses = HashMap::new();
    for line in whole_lines(&text) {
        let fields = columns(line);
        let (Some(backend), Some(server)) = (fields.get(1), fields.get(3)) else { continue };
        let Some(ip) = fields.get(4).and_then(|ip| ip.parse().ok()) else { continue };
        // The columns of the FQDN and of the SRV record that led to it.
        for host in [17, 19].iter().filter_map(|&column| fields.get(column)) {
            addresses.insert(key(backend, server, host), ip);
        }
    }
    addresses
}

/// The complete lines. A last line that a full disk has truncated is dropped, because its port may have lost digits.
fn whole_lines(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive('\n').filter(|line| line.ends_with('\n'))
}

/// The columns of a line. A comment is dropped, because its words would be mistaken for the extra
/// columns that a master adds.
fn columns(line: &str) -> Vec<&str> {
    line.split_ascii_whitespace().take_while(|word| !word.starts_with('#')).collect()
}

/// The lines of a state file by backend and server, split into columns.
#[derive(Debug, Default)]
pub struct States<'a>(HashMap<[&'a str; 2], Vec<&'a str>>);

impl<'a> States<'a> {
    /// The supported format version, which HAProxy has used since 1.6.
    const VERSION: &'static str = "1";

    /// Parses a state file. A file of another version yields no lines.
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        let mut states = Self::default();
        states.add(text, None);
        states
    }

    /// The states that the backends of a configuration load.
    #[must_use]
    pub fn of(config: &'a Config) -> Self {
        let global = config.global.server_state.as_ref().and_then(|(_, text)| text.as_deref());
        let mut states = Self::parse(global.unwrap_or_default());
        let loading = config.proxies.iter().filter(|it| it.kind.is_backend());
        let loading = loading.filter(|it| matches!(it.server_state, ServerState::Global));
        let loading: HashSet<&str> = loading.map(|proxy| &*proxy.name).collect();
        states.0.retain(|[backend, _], _| loading.contains(backend));
        for proxy in &config.proxies {
            if let ServerState::Local(Some(text)) = &proxy.server_state {
                states.add(text, Some(&proxy.name));
            }
        }
        states
    }

    fn add(&mut self, text: &'a str, only: Option<&str>) {
        let mut lines = whole_lines(text);
        if lines.next().map(str::trim) != Some(Self::VERSION) {
            return;
        }
        for columns in lines.map(columns) {
            if let [_, backend, _, server, ..] = columns[..]
                && only.is_none_or(|only| only == backend)
            {
                self.0.insert([backend, server], columns);
            }
        }
    }

    /// The backend and name of each server.
    pub fn servers(&self) -> impl Iterator<Item = [&'a str; 2]> {
        self.0.keys().copied()
    }

    /// The columns of one server.
    #[must_use]
    pub fn line<'b>(&'b self, backend: &'b str, server: &'b str) -> Option<&'b [&'b str]> {
        let lines: &HashMap<[&str; 2], Vec<&str>> = &self.0;
        lines.get(&[backend, server]).map(Vec::as_slice)
    }
}

/// Restores the check and agent addresses from the state file, because operators may have changed
/// them (`set server … check-port`). The `server` line takes precedence: the state file cannot
/// distinguish an operator's value from a configured one that has since been edited.
pub(crate) fn restore_checks(config: &mut Config) {
    let states = States::of(config);
    let mut changed = Vec::new();
    for (proxy_index, proxy) in config.proxies.iter().enumerate() {
        for (index, server) in proxy.servers.iter().enumerate() {
            let Some(line) = states.line(&proxy.name, &server.name) else { continue };
            let port = |column: usize| line.get(column)?.parse().ok().filter(|port| *port > 0);
            let ip = |column: usize| line.get(column)?.parse::<IpAddr>().ok();
            let mut check = server.check.clone();
            if check.enabled {
                (check.port, check.address) = (check.port.or(port(21)), check.address.or(ip(22)));
            }
            if let Some(agent) = &mut check.agent {
                agent.address = agent.address.or(ip(23));
            }
            let addresses = |it: &ServerCheck| {
                (it.port, it.address, it.agent.as_ref().map(|agent| agent.address))
            };
            if addresses(&check) != addresses(&server.check) {
                changed.push((proxy_index, index, check));
            }
        }
    }
    for (proxy_index, index, check) in changed {
        let server =
            Arc::make_mut(&mut Arc::make_mut(&mut config.proxies[proxy_index]).servers[index]);
        server.override_check_address(check.port, check.address, config.global.version);
        server.check.agent = check.agent;
    }
}

/// The line that passes `publish backend` or `unpublish backend` to the next worker. [`States`] treats it as a comment.
#[must_use]
pub fn publication_line(proxy: &Proxy) -> Option<String> {
    let command = if proxy.is_unpublished { "unpublish" } else { "publish" };
    proxy.is_publication_overridden.then(|| format!("#{command} {}\n", proxy.name))
}

/// Applies each [`publication_line`] of the previous worker. The servers of a backend that it
/// skipped may be under maintenance.
pub fn restore_publication(config: &mut Config, states: Option<&str>) {
    for line in states.unwrap_or_default().lines() {
        let Some((command @ ("#publish" | "#unpublish"), name)) = line.split_once(' ') else {
            continue;
        };
        let mut backends = config.proxies.iter_mut().filter(|it| it.kind.is_backend());
        if let Some(proxy) = backends.find(|it| &*it.name == name).map(Arc::make_mut) {
            (proxy.is_unpublished, proxy.is_publication_overridden) =
                (command == "#unpublish", true);
        }
    }
}

/// Enables TLS for the servers on which an operator had enabled it (`set server … ssl on`). A state
/// file never disables TLS, because a line that has gained `ssl` since would stay in clear text.
/// `states`, if given, replaces the state files.
pub fn restore_tls(config: &mut Config, states: Option<&str>) {
    const COLUMN: usize = 20;
    /// A column that only a master writes. 0: `ssl` came from the configuration of that time, not from an operator.
    const OVERRIDDEN: usize = 28;
    let states = states.map_or_else(|| States::of(config), States::parse);
    // As in HAProxy, a server whose line no longer has any TLS option stays in clear text.
    let is_ready = |it: &Server| {
        let is_off = it.tls.as_ref().is_some_and(|tls| !tls.traffic);
        is_off && (it.had_tls || it.check.tls == Some(true))
    };
    let mut switched = Vec::new();
    for (proxy_index, proxy) in config.proxies.iter().enumerate() {
        for (index, server) in proxy.servers.iter().enumerate().filter(|(_, it)| is_ready(it)) {
            let line = states.line(&proxy.name, &server.name).unwrap_or_default();
            if line.get(COLUMN) == Some(&"1") && line.get(OVERRIDDEN) != Some(&"0") {
                switched.push((proxy_index, index));
            }
        }
    }
    for (proxy_index, index) in switched {
        let server =
            Arc::make_mut(&mut Arc::make_mut(&mut config.proxies[proxy_index]).servers[index]);
        server.switch_tls(true, config.global.version);
    }
}
