//! Dynamic servers: `add server`, `del server`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use haproxy_cfg::model::check::CheckKind;
use haproxy_cfg::model::proxy::{Mode, ServerChoice};
use haproxy_cfg::model::server::Server;
use haproxy_cfg::model::{Global, Proxy};
use haproxy_cfg::{Change, Environment as _, HaproxyLevel, Memory, Options};
use proxy_core::state::ProxyState;
use proxy_io::lock::lock;
use proxy_select::health::State;
use proxy_select::select::Algorithm;

use super::command::{Call, CommandResult};
use super::limit::backend_index;
use super::server::{ServerArgument, find_in};
use crate::certificates::{self, PemStores};

/// `server` options that are only allowed in a configuration file.
const REFUSED: [&str; 8] = [
    "fqdn",
    "init-addr",
    "namespace",
    "redir",
    "resolve-net",
    "resolve-opts",
    "resolve-prefer",
    "resolvers",
];

/// Why a server or a backend cannot be deleted, as the response to the client.
pub(super) enum Obstacle {
    /// It still has sessions.
    Busy(&'static str),
    /// Waiting does not help.
    Lasting(String),
}

impl From<Obstacle> for String {
    fn from(obstacle: Obstacle) -> Self {
        match obstacle {
            Obstacle::Busy(text) => text.to_owned(),
            Obstacle::Lasting(text) => text,
        }
    }
}

/// Why no server can be added to this backend, if that is the case.
pub(super) fn refusal(backend: &ProxyState) -> Option<String> {
    let pool = lock(&backend.pool);
    let is_static = pool.is_static() || pool.settings().algorithm == Algorithm::StaticRoundRobin;
    let config = &backend.config;
    let kind = if config.kind.is_frontend() { "proxy" } else { "backend" };
    is_static.then(|| format!("{kind} '{}' uses a non dynamic load balancing method", config.name))
}

/// `add server help`: the options that have an effect on a dynamic server.
fn help() -> String {
    let tables = haproxy_cfg::keywords().into_iter().filter(|(line, _)| *line == "server");
    let options = tables.flat_map(|(_, options)| options);
    let usable = options.filter(|(name, has_effect)| *has_effect && !REFUSED.contains(name));
    let head = "List of keywords supported for dynamic server:\n".to_owned();
    usable.fold(head, |out, (name, _)| out + name + "\n")
}

/// `add server`: `default-server` does not apply. The server starts in maintenance, with checks disabled.
pub(super) fn add(call: &mut Call<'_>) -> CommandResult {
    if call.word(0) == "help" {
        return Ok(help());
    }
    let Some((backend, name)) = call.word(0).split_once('/') else {
        return Err("Require 'backend/server'.\n".to_owned());
    };
    let at = backend_index(&call.generation, backend).ok_or("No such backend.\n")?;
    let proxy = &call.generation.proxies[at];
    if let Some(why) = refusal(proxy) {
        return Err(
            match call.generation.config.global.version.has(Change::StaticBalanceResponse) {
                true => format!("Backend does not support dynamic servers : {why}.\n"),
                false => "Backend must use a dynamic load balancing to support dynamic servers.\n"
                    .to_owned(),
            },
        );
    }
    let words = &call.words[1..];
    if let Some(word) = words.iter().skip(1).find(|word| REFUSED.contains(&word.as_str())) {
        return Err(format!("'{word}' option is not accepted for dynamic server\n"));
    }
    let mut server = {
        let mut stores = PemStores::lock(&call.generation.process);
        // Collecting the files of all lines is slow, and only these options name a file.
        let names_file = |word: &String| word == "crt" || word.ends_with("-file");
        let mut files = match words.iter().any(names_file) {
            true => certificates::memory_files(
                &call.generation.config,
                &mut stores,
                words.windows(2).filter(|pair| pair[0] == "crt").map(|pair| pair[1].as_str()),
            ),
            false => Memory::new(),
        };
        // The configuration may not reference the system CAs. In a `chroot`, only the files of other lines are
        // available.
        if words.iter().any(|word| word == "@system-ca")
            && let Some(pem) = files
                .read(Path::new("@system-ca"))
                .ok()
                .or_else(|| haproxy_cfg::system_cas(&haproxy_cfg::System))
                .or_else(|| haproxy_cfg::system_cas(&files))
        {
            files = files.with("@system-ca", pem);
        }
        // The address may refer to environment variables.
        for after_dollar in words.iter().take(1).flat_map(|address| address.split('$').skip(1)) {
            let is_in_name = |it: char| it.is_ascii_alphanumeric() || it == '_';
            let name = after_dollar
                .trim_start_matches('{')
                .split(|it| !is_in_name(it))
                .next()
                .unwrap_or_default();
            if let Some(value) = call.generation.environment_variable(name) {
                files = files.with_variable(name, &value);
            }
        }
        let config = &call.generation.config;
        let mut server = parse_server_line(&proxy.config, name, words, files, &config.global)?;
        if let Some(own) = server.tls.as_mut().and_then(|tls| tls.certificate.as_mut()) {
            let path = own.path.to_string_lossy().into_owned();
            let kind = certificates::Kind::Certificate;
            if let Some(pem) = certificates::current(config, stores.of(kind), kind, &path) {
                own.pem = pem;
            }
        }
        server
    };
    if !words.iter().any(|word| word == "id") {
        server.id = 0;
    }
    if proxy.server(name).is_some() {
        return Err("Already exists a server with the same name in backend.\n".to_owned());
    }
    if proxy.config.mode == Mode::Tcp && server.protocol.as_deref().is_some_and(|it| it != "none") {
        return Err("MUX protocol is not usable for server.\n".to_owned());
    }
    // One unusable line would make every later certificate change fail.
    if let Some(settings) = server.tls_in_use() {
        proxy_transport::tls::new_connector(settings).map_err(|error| error + "\n")?;
    }
    validate_tracking(call, &server)?;
    if server.id == 0 {
        server.id = proxy.unused_server_id();
    } else if let Some(other) = proxy.server_with_id(server.id) {
        let (id, other) = (server.id, &proxy.config.servers[other].name);
        return Err(format!("'id' : custom id {id} already used by 'server {other}'.\n"));
    }
    server.added = true;
    server.revision = call.generation.process.deleted_servers.load(Ordering::Relaxed);
    server.disabled = !words.iter().any(|word| word == "enabled");
    let mut config = (*call.generation.config).clone();
    let mut changed = (*config.proxies[at]).clone();
    config.guids.add_server(&changed.name, &server).map_err(|why| format!("'guid': {why}.\n"))?;
    config.needs |= server.needs();
    changed.servers.push(Arc::new(server));
    config.proxies[at] = Arc::new(changed);
    call.apply(config)?;
    log::info!("CLI : 'server {}/{name}' : New server registered.", proxy.config.name);
    Ok("New server registered.\n".to_owned())
}

/// Checks that the target of the server's `track` option can be tracked.
fn validate_tracking(call: &Call<'_>, server: &Server) -> Result<(), String> {
    let Some((backend, name)) = &server.track else { return Ok(()) };
    if server.check.enabled {
        return Err("unable to enable checks and tracking at the same time!\n".to_owned());
    }
    let Some(back) = call.generation.backend(backend) else {
        return Err(format!("unable to find required proxy '{backend}' for tracking.\n"));
    };
    let Some(tracked) = back.server(name) else {
        return Err(format!("unable to find required server '{name}' for tracking.\n"));
    };
    let config = &tracked.config;
    let why = if config.added {
        "is a dynamic server"
    } else if !config.check.enabled && config.check.agent.is_none() && config.track.is_none() {
        "does not have any check nor agent enabled"
    } else {
        return Ok(());
    };
    Err(format!("unable to use {backend}/{name} for tracking as it {why}.\n"))
}

/// Configuration lines for the backend settings that affect the meaning or validity of a `server` line.
fn backend_context(backend: &Proxy, words: &[String]) -> String {
    let is_fcgi = |option: &str| words.windows(2).any(|it| it[0] == option && it[1] == "fcgi");
    let checks_http = matches!(backend.checks.kind, CheckKind::Http(_));
    let application = "use-fcgi-app app\nfcgi-app app\ndocroot /\n";
    let all = [
        (backend.mode == Mode::Udp, "mode udp\n"),
        (backend.mode == Mode::Http, "mode http\n"),
        (checks_http && is_fcgi("check-proto"), "option httpchk\n"),
        (backend.application.is_some() && is_fcgi("proto"), application),
    ];
    all.into_iter().filter_map(|(has, lines)| has.then_some(lines)).collect()
}

/// Parses a `server` line from an API client. The error holds the parser's messages.
fn parse_server_line(
    backend: &Proxy,
    name: &str,
    words: &[String],
    files: Memory,
    global: &Global,
) -> Result<Server, String> {
    if words.is_empty() {
        return Err("'server' expects <name> and <addr>[:<port>] as arguments.\n".to_owned());
    }
    // The tracked server is in the running configuration, not in the one parsed here.
    let at = words.iter().skip(1).position(|word| word == "track").map(|at| at + 1);
    let track = at.and_then(|at| words.get(at + 1));
    let skipped = |index: &usize| at.is_some_and(|at| (at..at + 2).contains(index));
    let plain = words.iter().enumerate().filter(|(index, _)| !skipped(index)).map(|(_, word)| word);
    let quote = |word: &str| format!("'{}'", word.replace('\'', "'\\''"));
    let quoted: Vec<_> = plain.map(|word| quote(word)).collect();
    let bases = certificates::base_directives(global);
    let (section, name) = (quote(&backend.name), quote(name));
    let rest = backend_context(backend, words);
    let text = format!("{bases}backend {section}\n    server {name} {}\n{rest}", quoted.join(" "));
    let path = PathBuf::from("runtime API");
    let here = files.with(&path, text);
    let options = Options {
        no_server_verify: global.no_server_verify,
        version: Some(global.version),
        checks_specify_ports: backend.checks.specify_all_ports(),
        ..Options::default()
    };
    let loaded = haproxy_cfg::load(&[path], &options, &here);
    let found = loaded.config.as_ref().and_then(|config| config.proxies.first()?.servers.first());
    let mut server = (**found.ok_or_else(|| {
        let errors = loaded.findings.iter().filter(|finding| finding.class == HaproxyLevel::Alert);
        errors.map(|finding| format!("{}\n", finding.message)).collect::<String>()
    })?)
    .clone();
    if backend.checks_of(&server).lack_ca_file(&server, !global.no_server_verify) {
        let text =
            "verify is enabled by default but no CA file specified: checks have 'connect ssl'.\n";
        return Err(text.to_owned());
    }
    let runs_program = matches!(backend.checks.kind, CheckKind::External { .. });
    if runs_program
        && server.check.enabled
        && let Some(keyword) = global.missing_for_external_checks()
    {
        return Err(format!("'option external-check' needs '{keyword}' in the global section.\n"));
    }
    let has = |wanted: &str| words.iter().any(|word| word == wanted);
    if let Some(tls) = &mut server.tls {
        tls.versions.apply_defaults(&global.server_versions);
        tls.no_tickets |= global.server_no_tickets && !has("tls-tickets");
    }
    // Checks of a dynamic server do not inherit these settings from traffic: they must be explicit.
    server.check.send_proxy = has("check-send-proxy");
    server.check.tls = Some(has("check-ssl"));
    server.track = track.map(|track| {
        let (proxy, server) = track.split_once('/').unwrap_or((&backend.name, track));
        (proxy.into(), server.into())
    });
    Ok(server)
}

/// The server that `word` names, if it can be deleted now.
pub(super) fn removable(call: &Call<'_>, word: &str) -> Result<ServerArgument, Obstacle> {
    let it = find_in(&call.generation, word).map_err(Obstacle::Lasting)?;
    match is_busy(call, &it).map_err(Obstacle::Lasting)? {
        true => {
            Err(Obstacle::Busy("Server still has connections attached to it, cannot remove it.\n"))
        }
        false => Ok(it),
    }
}

/// Whether requests still prevent the deletion of a server. An error is an obstacle that waiting does not remove.
fn is_busy(call: &Call<'_>, it: &ServerArgument) -> Result<bool, String> {
    let (backend, name) = (&it.proxy.config.name, &it.server.config.name);
    if it.server.config.instance().is_some() {
        return Err("This server follows a DNS record, and is removed with it.\n".to_owned());
    }
    let is_tracked = !call.generation.followers(backend, name).is_empty();
    let is_named =
        call.generation.config.named_servers.contains(&(Arc::clone(backend), Arc::clone(name)));
    let is_chosen = it.proxy.config.use_server.iter().any(
        |(choice, _)| matches!(choice, ServerChoice::Known(index) if *index == it.server_index),
    );
    // Scripts for HAProxy before 2.8 rely on finding a server from the configuration file again.
    let is_known = !call.generation.config.global.version.has(Change::DeleteScriptedServer)
        && !it.server.config.added
        && it.server.checks.read_by_scripts.load(Ordering::Relaxed) > call.generation.loaded_id;
    if is_tracked || is_named || is_chosen || is_known {
        let text = "This server cannot be removed at runtime due to other configuration elements pointing to it.\n";
        return Err(text.to_owned());
    }
    {
        let health = lock(&it.server.health);
        if !health.is_maintained() || health.state() != State::Stopped {
            return Err("Only servers in maintenance mode can be deleted.\n".to_owned());
        }
    }
    Ok(has_requests(it))
}

/// Whether any request uses the server or waits for it.
pub(super) fn has_requests(it: &ServerArgument) -> bool {
    it.proxy.has_requests(&it.server)
}

/// `del server`
pub(super) fn delete(call: &mut Call<'_>) -> CommandResult {
    let it = removable(call, call.word(0))?;
    certificates::keep_server_files(
        &it.server.config,
        &mut PemStores::lock(&call.generation.process),
    );
    let mut config = (*call.generation.config).clone();
    let mut proxy = (*config.proxies[it.proxy_index]).clone();
    config.guids.remove(proxy.servers.remove(it.server_index).guid.as_ref());
    for (choice, _) in &mut proxy.use_server {
        if let ServerChoice::Known(index) = choice
            && *index > it.server_index
        {
            *index -= 1;
        }
    }
    config.proxies[it.proxy_index] = Arc::new(proxy);
    call.apply(config)?;
    call.generation.process.deleted_servers.fetch_add(1, Ordering::Relaxed);
    log::info!("Server deleted.");
    Ok("Server deleted.\n".to_owned())
}
