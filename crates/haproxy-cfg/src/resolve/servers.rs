//! Resolves server ids, checks, states and tracking.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;

use findings::files::ReadError;

use super::logs::format_of;
use super::report_error;
use crate::context::Context;
use crate::diagnostics::{Consistency, Finding, HaproxyLevel, Usage};
use crate::model::check::CheckKind;
use crate::model::proxy::{ServerChoice, ServerState};
use crate::model::server::{Host, Port, Server};
use crate::model::{Config, Proxy};
use crate::proxy::Draft;
use crate::saved;

/// Reports servers that have a health check but no port for it.
pub(super) fn check_ports(proxy: &Proxy, context: &mut Context<'_>) {
    if context.options.checks_name_ports {
        return;
    }
    for server in &proxy.servers {
        let checks = proxy.checks_of(server);
        // A host name may be a service name, whose SRV records supply the port.
        let lacks = matches!(server.address.host, Host::Ip(_))
            && matches!(server.address.port, Port::Offset(_))
            && server.check.port.is_none()
            && !checks.name_all_ports();
        if lacks && server.check.enabled && server.track.is_none() {
            let message = format!(
                "'server {}/{}' : has neither service port nor check port{}",
                proxy.name,
                server.name,
                match &checks.kind {
                    CheckKind::Connect | CheckKind::External { .. } => "",
                    _ if checks.named_ports().any(|is_named| is_named) => {
                        ", and a tcp_check rule 'connect' with no port information"
                    }
                    _ => " nor tcp_check rule 'connect' with port information",
                }
            );
            report_error(context, Consistency::Undefined, server.place, message);
        }
    }
}

/// Assigns server ids, and resolves `use-server` rules.
pub(super) fn servers(draft: &mut Draft, context: &mut Context<'_>) {
    let proxy = &mut draft.proxy;
    let used = super::explicit_ids(proxy.servers.iter().map(|it| it.id));
    let mut next = 1;
    for server in &mut proxy.servers {
        let server = Arc::make_mut(server);
        server.id_is_given = server.id > 0;
        if !server.id_is_given {
            while used.contains_key(&next) {
                next += 1;
            }
            server.id = next;
        } else if used.get(&server.id).is_some_and(|count| *count > 1) {
            let message = format!(
                "'server {}/{}' : custom id {} already used",
                proxy.name, server.name, server.id
            );
            report_error(context, Consistency::Duplicate, server.place, message);
        }
        // A server with an explicit `id` also consumes a number.
        next += 1;
    }
    rename_duplicates(proxy, context);
    for (word, when) in std::mem::take(&mut draft.use_servers) {
        let choice = if word.text.contains('%') {
            format_of(context, &word).map(ServerChoice::Named)
        } else {
            let found = proxy.servers.iter().position(|it| *it.name == *word.text);
            if found.is_none() && !proxy.disabled {
                let message = format!(
                    "unable to find server '{}' in proxy '{}' referenced in a 'use-server' rule",
                    word.text, proxy.name
                );
                report_error(context, Consistency::Undefined, word.span, message);
            }
            found.map(ServerChoice::Known)
        };
        proxy.use_server.extend(choice.map(|choice| (choice, when)));
    }
}

/// Renames all but the first of the servers that share a name. Reloads, state files and stick
/// tables identify a server by its name.
fn rename_duplicates(proxy: &mut Proxy, context: &mut Context<'_>) {
    let mut taken: HashSet<_> = proxy.servers.iter().map(|it| Arc::clone(&it.name)).collect();
    let mut seen = HashSet::new();
    for server in proxy.servers.iter_mut().filter(|it| !seen.insert(Arc::clone(&it.name))) {
        let mut name = Arc::clone(&server.name);
        while !taken.insert(Arc::clone(&name)) {
            name = format!("{name}.{}", server.id).into();
        }
        let message = format!(
            "backend '{}', another server named '{}' was already defined: this one is renamed to '{name}'",
            proxy.name, server.name
        );
        context
            .findings
            .push(Finding::warning(Consistency::Duplicate, message).at(server.place, ""));
        Arc::make_mut(server).name = name;
    }
}

/// The reason why a server's `track` chain never reaches a checked server, if it does not.
fn tracking_problem<'a>(config: &'a Config, server: &'a Server) -> Option<&'static str> {
    let (mut at, mut steps) = (server, 0);
    while let Some((backend, name)) = &at.track {
        let all = config.proxies.iter().filter(|it| it.name == *backend);
        at = all.flat_map(|it| &it.servers).find(|it| it.name == *name)?.as_ref();
        steps += 1;
        if steps > config.proxies.iter().map(|it| it.servers.len()).sum::<usize>() {
            return Some("it belongs to a tracking chain that has no end");
        }
    }
    let checked = at.check.enabled || at.check.agent.is_some();
    (!checked).then_some("it does not have any check nor agent enabled")
}

/// Checks the targets of `track`, and the prerequisites of external checks.
pub(super) fn tracked(context: &mut Context<'_>, config: &Config) {
    for proxy in config.proxies.iter().filter(|proxy| !proxy.disabled) {
        for server in &proxy.servers {
            let Some((backend, name)) = &server.track else { continue };
            let mut others = config.proxies.iter();
            let other = others.find(|it| it.name == *backend && it.kind.is_backend());
            let other = other.filter(|it| it.servers.iter().any(|it| it.name == *name));
            let like =
                |other: &Arc<Proxy>| other.checks.disable_on_404 == proxy.checks.disable_on_404;
            let problem = if other.is_none() {
                format!("unable to find required server '{backend}/{name}' for tracking")
            } else if server.check.enabled {
                "unable to enable checks and tracking at the same time!".to_owned()
            } else if let Some(problem) = tracking_problem(config, server) {
                format!("unable to track {backend}/{name} as {problem}")
            } else if !other.is_some_and(like) {
                format!(
                    "unable to use {backend}/{name} for tracking: only one of the two proxies has \
                     'http-check disable-on-404'"
                )
            } else {
                continue;
            };
            let message = format!("'server {}/{}' : {problem}", proxy.name, server.name);
            report_error(context, Consistency::Undefined, server.place, message);
        }
        if let CheckKind::External { .. } = proxy.checks.kind
            && let Some(keyword) = config.global.missing_for_external_checks()
            && proxy.servers.iter().any(|server| server.check.enabled)
        {
            let message = format!(
                "Proxy '{}' : 'option external-check' needs '{keyword}' in the global section",
                proxy.name
            );
            context.findings.push(Finding::error(Usage::Misplaced, message).at(proxy.place, ""));
        }
    }
}

impl crate::model::Global {
    /// The `global` keyword that `option external-check` requires and that is missing.
    pub fn missing_for_external_checks(&self) -> Option<&'static str> {
        let needed =
            [("external-check", self.external_check), ("insecure-fork-wanted", self.lua.may_fork)];
        needed.into_iter().find(|(_, is_set)| !is_set).map(|(keyword, _)| keyword)
    }
}

/// Loads the server state files.
pub(super) fn state(context: &mut Context<'_>, config: &mut Config) {
    let based = |path: &Path| context.state_path(path);
    let mut warnings = Vec::new();
    let mut read = |path: &Path, scope: &str| {
        let (text, error) = saved::read_state(context.environment, path);
        // Most backends have no file of their own until their state is saved.
        let error = error.filter(|it| scope == "global" || *it != ReadError::Missing);
        let Some(error) = error else { return text };
        let verb = if text.is_some() { "read all of" } else { "open" };
        let message =
            format!("Can't {verb} {scope} server state file '{}' : {error}", path.display());
        let warning = Finding::warning(Consistency::Undefined, message);
        // `zero-warning` must not prevent a start after a crash.
        let is_counted = scope == "global" && text.is_none();
        warnings.push(if is_counted { warning } else { warning.class(HaproxyLevel::Notice) });
        text
    };
    let used = config.proxies.iter().any(|it| matches!(it.server_state, ServerState::Global));
    if let Some((path, text)) = &mut config.global.server_state
        && used
    {
        *path = based(path);
        *text = read(path, "global");
    }
    for proxy in &mut config.proxies {
        let name =
            context.state_files.get(&proxy.name).cloned().unwrap_or_else(|| proxy.name.to_string());
        if let ServerState::Local(text) = &mut Arc::make_mut(proxy).server_state {
            *text = read(&based(Path::new(&name)), "local");
        }
    }
    saved::restore_checks(config);
    saved::restore_tls(config, None);
    context.findings.extend(warnings);
}
