//! The pass over all proxies: resolves names to indexes, compiles formats and reports inconsistencies.

mod logs;
mod mapped_backends;
mod names;
mod servers;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use findings::source::Span;
use sample::Makes;

use crate::bandwidth;
use crate::conditional::WRITTEN_FOR;
use crate::context::Context;
use crate::diagnostics::{Consistency, Finding, HaproxyLevel, Usage};
use crate::fcgi;
use crate::lexer::Word;
use crate::model::action::{Action, Rule};
use crate::model::bind::Endpoint;
use crate::model::proxy::{BackendChoice, Balance, Dispatch, Kind, Mode, Switch};
use crate::model::server::Host;
use crate::model::{Config, Proxy};
use crate::option;
use crate::proxy::Draft;
use crate::spoe;

use logs::{format_of, log_format_of, logs};
use servers::{check_ports, servers, state, tracked};

/// The name of a proxy type in HAProxy's messages.
pub(crate) fn kind(kind: Kind) -> &'static str {
    match kind {
        Kind::Frontend => "frontend",
        Kind::Backend => "backend",
        Kind::Listen => "proxy",
    }
}

/// The name of a mode, as in the argument of `mode`.
pub(crate) fn mode(mode: Mode) -> &'static str {
    match mode {
        Mode::Tcp => "tcp",
        Mode::Http => "http",
        Mode::Udp => "udp",
    }
}

/// The index, mode and location of each backend, by name.
type Backends = BTreeMap<Arc<str>, (usize, Mode, Span)>;

/// Resolves all drafts into proxies.
pub(crate) fn resolve_proxies(
    drafts: Vec<Box<Draft>>,
    context: &mut Context<'_>,
    config: &mut Config,
) {
    let backends: Backends = drafts
        .iter()
        .enumerate()
        .filter(|(_, draft)| draft.proxy.kind.is_backend())
        .map(|(at, draft)| {
            (Arc::clone(&draft.proxy.name), (at, draft.proxy.mode, draft.proxy.place))
        })
        .collect();
    let used = explicit_ids(drafts.iter().map(|draft| draft.proxy.id));
    let mut next = if config.global.api.is_empty() { 1 } else { 2 };
    for mut draft in drafts {
        let (overlay, folder) = (context.overlay, draft.folder.clone());
        overlay.within(folder, || resolve_proxy(&mut draft, &backends, context, config));
        let proxy = &mut draft.proxy;
        bandwidth::link_filters(proxy);
        proxy.id_is_given = proxy.id > 0;
        if !proxy.id_is_given {
            while used.contains_key(&next) {
                next += 1;
            }
            proxy.id = next;
        } else if used.get(&proxy.id).is_some_and(|count| *count > 1) {
            let message = format!(
                "{} '{}' has the same custom id as another proxy",
                kind(proxy.kind),
                proxy.name
            );
            report_error(context, Consistency::Duplicate, proxy.place, message);
        }
        // A proxy with an explicit `id` also consumes a number.
        next += 1;
        config.proxies.push(Arc::new(draft.proxy));
    }
    names::check(context, config);
    logs::backends(context, config);
    bandwidth::check(context, config);
    tracked(context, config);
    state(context, config);
}

/// Counts the uses of each explicit `id`. 0 means no id.
fn explicit_ids(ids: impl Iterator<Item = u32>) -> HashMap<u32, usize> {
    let mut counts = HashMap::new();
    ids.filter(|id| *id > 0).for_each(|id| *counts.entry(id).or_default() += 1);
    counts
}

fn warn(context: &mut Context<'_>, code: Consistency, span: Span, message: String) {
    context.findings.push(Finding::warning(code, message).at(span, ""));
}

fn report_error(context: &mut Context<'_>, code: Consistency, span: Span, message: String) {
    context.findings.push(Finding::error(code, message).at(span, ""));
}

/// Since HAProxy 2.8, a `bind … ssl` without `alpn` offers HTTP/2 and HTTP/1.1.
fn offer_http2(proxy: &mut Proxy) {
    let open = proxy.binds.iter_mut().filter(|bind| bind.protocol.as_deref() != Some("h1"));
    for tls in open.filter_map(|bind| bind.tls.as_mut()) {
        if tls.alpn.is_empty() && !tls.no_usual_alpn {
            tls.alpn = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
    }
}

/// Completes the proxy of a draft.
fn resolve_proxy(
    draft: &mut Draft,
    backends: &Backends,
    context: &mut Context<'_>,
    config: &Config,
) {
    let (what, name) = (kind(draft.proxy.kind), Arc::clone(&draft.proxy.name));
    let (span, has_bind) = (draft.proxy.place, draft.has_bind);
    context.start_section(what, &name);
    resolve_filters(draft, backends, context);
    context.start_section(what, &name);
    context.compiler.swap_acls(&mut draft.acls);
    logs(draft, context, config);
    resolve_switching(draft, backends, context);
    servers(draft, context);
    let http = draft.proxy.mode == Mode::Http;
    let aborts_by_default = http && config.global.written_for.is_at_least(3, 3);
    draft.proxy.options.abort_on_close = draft.abort_on_close.unwrap_or(aborts_by_default);
    draft.proxy.timeouts.request_first = config.global.written_for.is_at_least(2, 8);
    if draft.proxy.mode == Mode::Udp {
        resolve_udp(&mut draft.proxy, context);
    } else {
        check_quic(&mut draft.proxy, config.global.tune.quic.off, context);
    }
    if http && config.global.written_for.is_at_least(2, 8) {
        offer_http2(&mut draft.proxy);
    }
    context.state_files.extend(draft.state_file.take().map(|file| (Arc::clone(&name), file)));
    if let (Some(uri), fail) = std::mem::take(&mut draft.monitor) {
        draft.proxy.monitor = Some((uri, fail));
    }
    if let (Some(format), header) = std::mem::take(&mut draft.unique_id) {
        draft.proxy.unique_id =
            log_format_of(context, &format, Makes::Id).map(|format| (Arc::new(format), header));
    }
    draft.proxy.options.log_early |= logs::is_early(&draft.proxy);
    match draft.checks.finish() {
        Ok(checks) => draft.proxy.checks = checks,
        Err(message) if draft.proxy.kind.is_backend() && !draft.proxy.disabled => {
            report_error(context, Consistency::Undefined, span, message);
        }
        Err(_) => {}
    }
    if let (Some(at), Some(Dispatch::Address(_))) =
        (draft.proxy.places.balance, &draft.proxy.dispatch)
    {
        let message =
            format!("dispatch address of {what} '{name}' will be ignored in balance mode");
        warn(context, Consistency::Modes, at, message);
        draft.proxy.dispatch = None;
    }
    if let Some(cookie) = &mut draft.proxy.cookie
        && cookie.dynamic.is_some()
    {
        if draft.proxy.cookie_key.is_none() {
            let message = format!(
                "'cookie … dynamic' of backend '{name}' has no effect without 'dynamic-cookie-key'"
            );
            let at = draft.proxy.places.cookie.unwrap_or(span);
            let finding = Finding::warning(Consistency::Undefined, message).at(at, "").unnoticed();
            context.findings.push(finding.help("the runtime API can set one"));
        }
        // Without a key, no server has a cookie until `set dynamic-cookie-key` sets one.
        cookie.dynamic = Some(draft.proxy.cookie_key.clone().unwrap_or_default());
    }
    if draft.proxy.disabled {
        return;
    }
    for (at, message) in &draft.unknown_groups {
        report_error(context, Consistency::Undefined, *at, format!("{what} '{name}': {message}"));
    }
    check_ports(&draft.proxy, context);
    check_ca_files(&draft.proxy, context);
    fcgi::finish(draft, context);
    let proxy = &mut draft.proxy;
    if !http {
        if proxy.cookie.is_some() && proxy.kind.is_backend() {
            let at = proxy.places.cookie.unwrap_or(span);
            let message = format!("cookie will be ignored for {what} '{name}' (needs 'mode http')");
            warn(context, Consistency::NeedsHttp, at, message);
            proxy.cookie = None;
        }
        if proxy.balance.needs_http() && proxy.kind.is_backend() {
            let at = proxy.places.balance.unwrap_or(span);
            let message = format!(
                "Layer 7 hash not possible for {what} '{name}' (needs 'mode http'). Falling back to round robin"
            );
            warn(context, Consistency::NeedsHttp, at, message);
            proxy.balance = Balance::default();
        }
    }
    let switches =
        proxy.content_rules.0.iter().any(|rule| matches!(rule.action, Action::SwitchToHttp(_)));
    if !http && !switches {
        // The backend decides whether the request body is buffered.
        proxy.options.buffer_request = false;
        without_http(proxy, backends, context);
    }
    check_captures(proxy, context);
    check_auth_backends(proxy, backends, context);
    for rules in [
        &proxy.request_rules,
        &proxy.response_rules,
        &proxy.connection_rules,
        &proxy.content_rules.0,
    ] {
        check_unreachable(rules, context);
    }
    if proxy.kind.is_frontend() && proxy.binds.is_empty() && !has_bind {
        let message = format!(
            "{what} '{name}' has no 'bind' directive. Please declare it as a backend if this was intended"
        );
        warn(context, Consistency::NoListener, span, message);
    }
    if proxy.email.as_ref().is_some_and(|mail| !mail.is_complete()) {
        let message = format!(
            "'email-alert' will be ignored for {what} '{name}': it needs 'mailers', 'from' and 'to'"
        );
        warn(context, Consistency::Undefined, span, message);
    }
    let serves = proxy.kind.is_backend() && !proxy.servers.is_empty() && !proxy.takes_logs;
    let mut times = proxy.timeouts.clone();
    if !http && times.tunnel.is_some() {
        times.server = times.server.or(times.tunnel);
    }
    let lacks = option::missing_timeouts(&times, proxy.kind.is_frontend(), serves);
    if !lacks.is_empty() {
        let message = format!("missing timeouts for {what} '{name}'");
        let lines = [
            "While not properly invalid, you will certainly encounter various problems",
            "with such a configuration. To fix this, please ensure that all following",
            "timeouts are set to a non-zero value: 'client', 'connect', 'server'.",
        ];
        let mut finding = Finding::warning(Consistency::Timeouts, message).at(span, "");
        finding.help = lines.map(str::to_owned).to_vec();
        context.findings.push(finding);
    }
}

/// Reports and drops the settings that need `mode http` in a proxy with another mode.
fn without_http(proxy: &mut Proxy, backends: &Backends, context: &mut Context<'_>) {
    let (what, name) = (kind(proxy.kind), Arc::clone(&proxy.name));
    let firsts = [
        ("http-request", proxy.request_rules.first().map(|it| it.place)),
        ("http-response", proxy.response_rules.first().map(|it| it.place)),
        ("http-after-response", proxy.after_rules.first().map(|it| it.place)),
        ("redirect", proxy.redirects.first().map(|(_, when)| when.place)),
    ];
    let has_rules = firsts.iter().any(|(_, first)| first.is_some());
    let has_options = proxy.options.forwarded_for.is_some()
        || proxy.options.original_to.is_some()
        || proxy.options.accept_invalid_request;
    if !has_rules && proxy.stats.is_none() && !has_options {
        return;
    }
    // The proxy's HTTP rules still run if the session continues in an HTTP backend.
    let reaches_http = may_reach_http(proxy, backends);
    // In that case HAProxy 3.0 also applies the other settings, without a warning.
    if reaches_http && context.global.written_for.is_at_least(3, 0) {
        return;
    }
    let forwarded_for = proxy.places.forwarded_for.unwrap_or(proxy.place);
    // Without an HTTP backend these two options change nothing, so they need no warning.
    let original_to = proxy.options.original_to.take().filter(|_| reaches_http);
    let was_lenient = std::mem::take(&mut proxy.options.accept_invalid_request) && reaches_http;
    let dropped = [
        ("'stats' statement", proxy.stats.take().map(|_| proxy.place)),
        ("'option forwardfor'", proxy.options.forwarded_for.take().map(|_| forwarded_for)),
        ("'option originalto'", original_to.map(|_| proxy.place)),
        ("'option accept-invalid-http-request'", was_lenient.then_some(proxy.place)),
    ];
    for (keyword, span) in dropped {
        let Some(span) = span else { continue };
        let message = format!("{keyword} ignored for {what} '{name}' as it requires HTTP mode");
        let mut finding = Finding::warning(Consistency::NeedsHttp, message).at(span, "");
        if reaches_http {
            finding = finding.help(format!(
                "HAProxy 3.0 applies it: if the file was written for 3.0, add 'setenv {WRITTEN_FOR} 3.0' to 'global'"
            ));
        }
        context.findings.push(finding);
    }
    for (keyword, first) in firsts {
        let Some(first) = first else { continue };
        // The file may be for HAProxy 3.0, so `zero-warning` must not count rules that do run.
        let (message, class) = if reaches_http {
            let message =
                format!("'{keyword}' rules of {what} '{name}' run only with backends in HTTP mode");
            (message, HaproxyLevel::Notice)
        } else {
            let message =
                format!("'{keyword}' rules ignored for {what} '{name}' as they require HTTP mode");
            (message, HaproxyLevel::Warning)
        };
        let finding = Finding::warning(Consistency::NeedsHttp, message).class(class);
        context.findings.push(finding.at(first, ""));
    }
}

/// Whether one of the proxy's backends is in `mode http` or is selected by a dynamic name.
fn may_reach_http(proxy: &Proxy, backends: &Backends) -> bool {
    let http = backends.values().filter(|(_, mode, _)| *mode == Mode::Http);
    let http: Vec<usize> = http.map(|(at, ..)| *at).collect();
    let is_http = |own| http.contains(&own);
    proxy.default_backend.is_some_and(is_http)
        || proxy.switching.iter().any(|switch| match switch.to {
            BackendChoice::Known(at) => is_http(at),
            BackendChoice::Named(_) => true,
        })
}

/// `mode udp`: converts the listeners to datagram sockets, and rejects settings that need a connection.
fn resolve_udp(proxy: &mut Proxy, context: &mut Context<'_>) {
    let (what, name) = (kind(proxy.kind), Arc::clone(&proxy.name));
    let mut refuse = |span, message: &str| {
        let message =
            format!("{what} '{name}' is in 'mode udp', which does not support {message}.");
        report_error(context, Consistency::Modes, span, message);
    };
    for bind in &mut proxy.binds {
        for endpoint in &mut bind.endpoints {
            match endpoint {
                Endpoint::Ip(address) => *endpoint = Endpoint::Datagram(*address),
                Endpoint::Datagram(_) => {}
                _ => refuse(proxy.place, "listeners on anything but IP addresses"),
            }
        }
        if bind.tls.is_some() || bind.accept_proxy {
            refuse(proxy.place, "'ssl' or 'accept-proxy' on 'bind'");
        }
        if bind.accept_netscaler.is_some() {
            refuse(bind.place, "'accept-netscaler-cip'");
        }
    }
    for rule in proxy.connection_rules.iter().chain(&proxy.content_rules.0) {
        match rule.action {
            Action::ExpectProxy => refuse(rule.place, "'expect-proxy'"),
            Action::ExpectNetscaler => refuse(rule.place, "'expect-netscaler-cip'"),
            Action::SwitchToHttp(_) => refuse(rule.place, "'switch-mode'"),
            _ => {}
        }
    }
    for server in &mut proxy.servers {
        // Otherwise a client that keeps sending would stay on a failed server forever.
        Arc::make_mut(server).shut_when_down = true;
        let unix = matches!(server.address.host, Host::Unix(_) | Host::Abstract(_));
        let traffic = server.tls.as_ref().is_some_and(|tls| tls.traffic);
        if unix || traffic || server.send_proxy.is_some() || server.socks4.is_some() {
            refuse(proxy.place, "unix sockets, 'ssl', 'send-proxy' or 'socks4' on 'server'");
        }
    }
    // A UDP client does not signal that it has left.
    proxy.options.abort_on_close = false;
}

/// Checks that QUIC listeners are in `mode http`, and removes them if QUIC is `off`.
fn check_quic(proxy: &mut Proxy, off: bool, context: &mut Context<'_>) {
    let Some(bind) = proxy.binds.iter().find(|bind| bind.quic.is_some()) else { return };
    if proxy.mode != Mode::Http {
        let message = format!("Proxy '{}': QUIC addresses need 'mode http'.", proxy.name);
        report_error(context, Consistency::Modes, bind.place, message);
    }
    if off {
        proxy.binds.retain(|bind| bind.quic.is_none());
    }
}

/// Checks that the backends of `auth-request` exist and are in `mode http`.
fn check_auth_backends(proxy: &Proxy, backends: &Backends, context: &mut Context<'_>) {
    let stats_rules = proxy.stats.iter().flat_map(|page| &page.rules);
    for rule in proxy.request_rules.iter().chain(stats_rules) {
        let Action::AskService(request) = &rule.action else { continue };
        let problem = match backends.get(request.backend.as_str()) {
            Some((_, Mode::Http, _)) => continue,
            Some(_) => "is not in 'mode http'",
            None => "does not exist",
        };
        let message = format!(
            "Proxy '{}': the backend '{}' of 'http-request auth-request' {problem}.",
            proxy.name, request.backend
        );
        report_error(context, Consistency::Undefined, rule.place, message);
    }
}

/// Checks that a health check with `connect ssl` has a CA file, as traffic must.
fn check_ca_files(proxy: &Proxy, context: &mut Context<'_>) {
    for server in &proxy.servers {
        if proxy.checks_of(server).lack_authorities(server, context.verify_servers) {
            let message = format!(
                "'server {}/{}' : verify is enabled by default but no CA file specified",
                proxy.name, server.name
            );
            let finding = Finding::error(Usage::Arguments, message).at(server.place, "");
            context
                .findings
                .push(finding.help("add 'ca-file <file>' or 'verify none' to the server"));
        }
    }
}

/// Checks that the slots of `capture … id` exist.
fn check_captures(proxy: &Proxy, context: &mut Context<'_>) {
    if !proxy.kind.is_frontend() {
        // A backend uses the slots of the frontend.
        return;
    }
    let requests = proxy.request_rules.iter().chain(&proxy.content_rules.0);
    let requests = requests.map(|rule| (rule, "http-request", proxy.captured_request.len()));
    let responses = proxy.response_rules.iter().chain(&proxy.after_rules);
    let responses = responses.map(|rule| (rule, "http-response", proxy.captured_response.len()));
    for (rule, keyword, slots) in requests.chain(responses) {
        if let Action::Capture { slot, .. } = rule.action
            && slot >= slots
        {
            let message = format!(
                "Proxy '{}': unable to find capture id '{slot}' referenced by {keyword} capture rule.",
                proxy.name
            );
            report_error(context, Consistency::Undefined, rule.place, message);
        }
    }
}

/// Reports a rule that follows an unconditional final rule.
fn check_unreachable(rules: &[Rule], context: &mut Context<'_>) {
    let ends = |rule: &&Rule| {
        rule.condition.is_none()
            && matches!(
                rule.action,
                Action::Allow
                    | Action::Deny(_)
                    | Action::Tarpit(_)
                    | Action::Return(_)
                    | Action::Reject
                    | Action::Close
                    | Action::SilentDrop { .. }
            )
    };
    if let Some(end) = rules.iter().position(|rule| ends(&rule))
        && let Some(next) = rules.get(end + 1)
    {
        let message = "this rule is unreachable: an earlier rule always stops the evaluation";
        let finding = Finding::advice(Consistency::Unreachable, message).at(next.place, "");
        context.findings.push(finding.also(rules[end].place, "has no condition"));
    }
}

/// Loads the files of `filter spoe`, and checks the filters and groups that rules refer to.
fn resolve_filters(draft: &mut Draft, backends: &Backends, context: &mut Context<'_>) {
    let proxy = &mut draft.proxy;
    for (filter, span) in std::mem::take(&mut draft.filters) {
        if let Some(engine) = spoe::engine(context, &filter, proxy.kind, span) {
            let http = backends.get(&engine.backend).map(|(_, mode, _)| *mode == Mode::Http);
            spoe::check(context, &engine, http, span);
            proxy.engines.push(engine);
        }
    }
    // With several filters, each must be declared, to define their order.
    let others = !proxy.engines.is_empty() || !proxy.script_filters.is_empty();
    if others && proxy.compression.is_some() && !draft.compresses {
        let message = format!(
            "{} '{}': require an explicit filter declaration to use HTTP compression",
            kind(proxy.kind),
            proxy.name
        );
        report_error(context, Consistency::Undefined, proxy.place, message);
    }
    for rule in proxy.rules_on_content() {
        let (engine, group) = match &rule.action {
            Action::SendGroup(engine, group) => (engine, group),
            Action::UseCache(cache) | Action::StoreInCache(cache)
                if others && !draft.caches.contains(cache) =>
            {
                let message =
                    format!("require an explicit filter declaration to use the cache '{cache}'");
                report_error(context, Consistency::Undefined, rule.place, message);
                continue;
            }
            _ => continue,
        };
        let mut engines = proxy.engines.iter().filter(|it| *it.name == **engine);
        if !engines.any(|engine| engine.groups.iter().any(|(name, _)| **name == **group)) {
            let message = format!(
                "unable to find SPOE group '{group}' of the engine '{engine}' in this proxy"
            );
            report_error(context, Consistency::Undefined, rule.place, message);
        }
    }
}

/// `default_backend` and `use_backend`.
fn resolve_switching(draft: &mut Draft, backends: &Backends, context: &mut Context<'_>) {
    let proxy = &mut draft.proxy;
    // The backends of a `disabled` frontend need not exist.
    if !proxy.kind.is_frontend() || proxy.disabled {
        return;
    }
    let (own, name) = (proxy.mode, Arc::clone(&proxy.name));
    let find = |word: &Word, keyword: &str, role: &str, context: &mut Context<'_>| {
        let Some((at, other, span)) = backends.get(word.text.as_str()) else {
            let message =
                format!("Proxy '{name}': unable to find required {keyword}: '{}'", word.text);
            let known = backends.keys().map(AsRef::as_ref);
            let mut finding = crate::keyword::similar_name(message, word, known);
            finding.code = Consistency::Undefined.into();
            context.findings.push(finding);
            return None;
        };
        if own != *other && (own, *other) != (Mode::Tcp, Mode::Http) {
            let message = format!(
                "{} frontend '{name}' tries to use incompatible {} backend '{}' {role} (see 'mode')",
                mode(own),
                mode(*other),
                word.text
            );
            let finding = Finding::error(Consistency::Modes, message).at(word.span, "");
            context.findings.push(finding.also(*span, format!("is in mode {}", mode(*other))));
        }
        Some(*at)
    };
    if let Some(word) = draft.default_backend.take() {
        proxy.places.default_backend = Some(word.span);
        proxy.default_backend = find(&word, "default_backend", "as its default backend", context);
    }
    for (word, when) in std::mem::take(&mut draft.switches) {
        let to = if word.text.contains('%') {
            format_of(context, &word)
                .inspect(|format| mapped_backends::check(format, word.span, backends, context))
                .map(BackendChoice::Named)
        } else {
            find(&word, "use_backend", "in a 'use_backend' rule", context).map(BackendChoice::Known)
        };
        proxy.switching.extend(to.map(|to| Switch { to, when }));
    }
}
