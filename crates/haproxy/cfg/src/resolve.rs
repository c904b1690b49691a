//! The pass over all proxies: resolves names to indexes, compiles formats and reports inconsistencies.

pub(crate) mod filter_sequence;
pub mod outages;
pub(crate) mod templates;

use std::cell::OnceCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

use findings::files::ReadError;
use findings::meant;
use findings::source::Span;
use proxy_select::stick::KeyType;
use sample::pattern::file::{self, Layout};
use sample::{Expression, Files as _, Format, FormatTarget, Mention, Type, raw};

use crate::diagnostics::{Consistency, Finding, HaproxyLevel, Usage};
use crate::files::side_files::MAX_PER_KIND;
use crate::files::{side_files, state_file};
use crate::keyword::arguments::no_effect;
use crate::keyword::context::{Context, ExpressionFiles};
use crate::model::action::{Action, Rule};
use crate::model::bind::Endpoint;
use crate::model::check::CheckKind;
use crate::model::guid::Guids;
use crate::model::proxy::{
    BackendChoice, Balance, Dispatch, Kind, Mode, ServerChoice, ServerState, Switch,
};
use crate::model::server::{Host, Port, Server};
use crate::model::stick::StickTable;
use crate::model::{Config, Proxy};
use crate::proxy::defaults::Defaults;
use crate::proxy::{Draft, LogFormat, option, spoe};
use crate::rule::bandwidth;
use crate::sections::{fcgi, small_sections};
use crate::syntax::lexer::Word;
use crate::version::{Change, VARIABLE};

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

/// The backends that proxies can refer to.
pub(crate) struct Backends {
    /// The index, mode and location of each.
    by_name: BTreeMap<Arc<str>, (usize, Mode, Span)>,
    /// The mode of each proxy, by index.
    modes: Vec<Mode>,
}

/// The proxies and servers of a configuration by name.
pub(crate) struct Names<'a> {
    pub(crate) config: &'a Config,
    /// A frontend and a backend may have the same name.
    proxies: HashMap<&'a str, Vec<&'a Proxy>>,
    /// Built at first use: most configurations refer to no server.
    servers: OnceCell<HashMap<[&'a str; 2], (&'a Proxy, &'a Server)>>,
}

impl<'a> Names<'a> {
    fn of(config: &'a Config) -> Self {
        let mut proxies: HashMap<&str, Vec<&Proxy>> = HashMap::new();
        for proxy in &config.proxies {
            proxies.entry(&proxy.name).or_default().push(proxy);
        }
        Self { config, proxies, servers: OnceCell::new() }
    }

    fn has_proxy(&self, name: &str, predicate: fn(&Proxy) -> bool) -> bool {
        self.proxies.get(name).into_iter().flatten().any(|it| predicate(it))
    }

    fn servers(&self) -> &HashMap<[&str; 2], (&'a Proxy, &'a Server)> {
        self.servers.get_or_init(|| {
            let mut all = HashMap::new();
            for proxy in &self.config.proxies {
                for server in proxy.servers.iter().filter(|it| !it.is_template()) {
                    all.entry([&*proxy.name, &*server.name]).or_insert((&**proxy, &**server));
                }
            }
            all
        })
    }

    fn server(&self, backend: &str, name: &str) -> Option<(&'a Proxy, &'a Server)> {
        self.servers().get(&[backend, name]).copied()
    }

    /// Finds a stick table by its proxy's name, or by `section/table` in a `peers` section.
    fn table(&self, name: &str) -> Option<&'a StickTable> {
        let Some((section, name)) = name.split_once('/') else {
            return self.proxies.get(name)?.iter().copied().find_map(|it| it.stick_table.as_ref());
        };
        let sections = self.config.peers.iter().filter(|it| it.name == section);
        sections.flat_map(|it| &it.tables).find(|it| it.0 == name).map(|it| &it.1)
    }
}

/// Resolves all drafts into proxies, and `defaults` sections into templates.
pub(crate) fn resolve_proxies(
    drafts: Vec<Box<Draft>>,
    defaults: &[Defaults],
    context: &mut Context<'_>,
    config: &mut Config,
) {
    let by_name = drafts
        .iter()
        .enumerate()
        .filter(|(_, draft)| draft.proxy.kind.is_backend())
        .map(|(at, draft)| {
            (Arc::clone(&draft.proxy.name), (at, draft.proxy.mode, draft.proxy.span))
        })
        .collect();
    let backends = Backends { by_name, modes: drafts.iter().map(|it| it.proxy.mode).collect() };
    let used = explicit_ids(drafts.iter().map(|draft| draft.proxy.id));
    let counts_all = !config.global.version.has(Change::ProxyIds);
    let mut next = if counts_all && config.global.api.is_empty() { 1 } else { 2 };
    for mut draft in drafts {
        resolve_draft(&mut draft, &backends, context, config);
        let proxy = &mut draft.proxy;
        proxy.id_is_explicit = proxy.id > 0;
        if !proxy.id_is_explicit {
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
            report_error(context, Consistency::Duplicate, proxy.span, message);
        }
        next += u32::from(counts_all || !proxy.id_is_explicit);
        register_guids(proxy, context, &mut config.guids);
        config.add_proxy(draft.proxy);
    }
    config.next_proxy_id = next;
    let names = Names::of(config);
    check_references(context, &names);
    check_log_backends(context, &names);
    bandwidth::check(context, config);
    check_tracking(context, &names);
    config.templates = templates::resolve_all(defaults, &backends, context, &names).into();
    load_server_states(context, config);
}

/// Completes the proxy of a draft, except for its id.
pub(crate) fn resolve_draft(
    draft: &mut Draft,
    backends: &Backends,
    context: &mut Context<'_>,
    config: &Config,
) {
    let (overlay, folder) = (context.overlay, draft.folder.clone());
    overlay.within(folder, || resolve_proxy(draft, backends, context, config));
    bandwidth::link_filters(&mut draft.proxy);
}

/// Reserves the GUIDs of a proxy, its listeners and its servers.
fn register_guids(proxy: &Proxy, context: &mut Context<'_>, guids: &mut Guids) {
    let mut report = |added: Result<(), String>, keyword: &str, span| {
        if let Err(cause) = added {
            report_error(context, Consistency::Duplicate, span, format!("'{keyword}': {cause}"));
        }
    };
    report(guids.add_proxy(proxy), "guid", proxy.spans.guid.unwrap_or(proxy.span));
    for bind in &proxy.binds {
        let owner = || format!("listener {}", proxy.name);
        let added = bind.guids().try_for_each(|guid| guids.add(guid.as_ref(), owner));
        report(added, "guid-prefix", bind.span);
    }
    for server in &proxy.servers {
        report(guids.add_server(&proxy.name, server), "guid", server.span);
    }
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
fn offer_http2(proxy: &mut Proxy, context: &mut Context<'_>) {
    let open = proxy.binds.iter_mut().filter(|bind| bind.protocol.as_deref() != Some("h1"));
    for (tls, span) in open.filter_map(|bind| Some((bind.tls.as_mut()?, bind.span))) {
        if tls.alpn.is_empty() && !tls.no_alpn && context.has_changed(Change::Http2ByDefault, span)
        {
            tls.alpn = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
    }
}

/// Records the changes since HAProxy 2.6 that depend on the whole section.
fn record_changes(draft: &Draft, context: &mut Context<'_>) {
    let (proxy, is_backend) = (&draft.proxy, draft.proxy.kind.is_backend());
    if proxy.disabled && is_backend {
        context.record_change(Change::SkipDisabled, proxy.span);
    }
    if proxy.mode != Mode::Http {
        return;
    }
    for (change, span) in &draft.changed_in_http {
        context.record_change(*change, *span);
    }
    if is_backend && draft.abort_on_close.is_none() {
        context.record_change(Change::AbortOnClose, draft.mode_span.unwrap_or(proxy.span));
    }
}

/// Resolves the names and formats of a draft, and checks its settings.
fn resolve_proxy(
    draft: &mut Draft,
    backends: &Backends,
    context: &mut Context<'_>,
    config: &Config,
) {
    let (what, name) = (kind(draft.proxy.kind), Arc::clone(&draft.proxy.name));
    let (span, has_bind) = (draft.proxy.span, draft.has_bind);
    context.start_section(what, &name);
    resolve_filters(draft, backends, context);
    context.start_section(what, &name);
    context.compiler.swap_acls(&mut draft.acls);
    resolve_logs(draft, context, config);
    resolve_switching(draft, backends, context);
    resolve_servers(draft, context);
    let http = draft.proxy.mode == Mode::Http;
    let aborts_by_default = http && config.global.version.has(Change::AbortOnClose);
    draft.proxy.options.abort_on_close = draft.abort_on_close.unwrap_or(aborts_by_default);
    record_changes(draft, context);
    crate::sections::tracing::resolve(&mut draft.proxy, context, &config.global);
    if draft.proxy.mode == Mode::Udp {
        resolve_udp(&mut draft.proxy, config.global.maxconn, context);
    } else {
        check_quic(&mut draft.proxy, config.global.tune.quic.off, context);
    }
    if http {
        offer_http2(&mut draft.proxy, context);
    }
    context.state_files.extend(draft.state_file.take().map(|file| (Arc::clone(&name), file)));
    if let (Some(uri), fail) = std::mem::take(&mut draft.monitor) {
        draft.proxy.monitor = Some((uri, fail));
    }
    if let (Some(format), header) = std::mem::take(&mut draft.unique_id) {
        draft.proxy.unique_id = log_format_of(context, &format, FormatTarget::Id)
            .map(|format| (Arc::new(format), header));
    }
    if draft.proxy.options.log_early && !std::mem::take(&mut draft.proxy.logs.steps).is_empty() {
        context.warn_no_effect("log-steps with option logasap", span);
    }
    draft.proxy.options.log_early |= logs_early(&draft.proxy);
    match draft.checks.finish() {
        Ok(checks) => draft.proxy.checks = checks,
        Err(message) if draft.proxy.kind.is_backend() && !draft.proxy.disabled => {
            report_error(context, Consistency::Undefined, span, message);
        }
        Err(_) => {}
    }
    if let (Some(at), Some(Dispatch::Address(_))) =
        (draft.proxy.spans.balance, &draft.proxy.dispatch)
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
            let at = draft.proxy.spans.cookie.unwrap_or(span);
            let finding = Finding::warning(Consistency::Undefined, message).at(at, "").unreported();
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
            let at = proxy.spans.cookie.unwrap_or(span);
            let message = format!("cookie will be ignored for {what} '{name}' (needs 'mode http')");
            warn(context, Consistency::NeedsHttp, at, message);
            proxy.cookie = None;
        }
        if proxy.balance.needs_http() && proxy.kind.is_backend() {
            let at = proxy.spans.balance.unwrap_or(span);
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
        drop_http_settings(proxy, backends, context);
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
    let has_servers = proxy.kind.is_backend() && !proxy.servers.is_empty() && !proxy.is_log_backend;
    let mut times = proxy.timeouts.clone();
    if !http && times.tunnel.is_some() {
        times.server = times.server.or(times.tunnel);
    }
    let missing = option::missing_timeouts(&times, proxy.kind.is_frontend(), has_servers);
    if !missing.is_empty() {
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
fn drop_http_settings(proxy: &mut Proxy, backends: &Backends, context: &mut Context<'_>) {
    let (what, name) = (kind(proxy.kind), Arc::clone(&proxy.name));
    let first_rules = [
        ("http-request", proxy.request_rules.first().map(|it| it.span)),
        ("http-response", proxy.response_rules.first().map(|it| it.span)),
        ("http-after-response", proxy.after_rules.first().map(|it| it.span)),
        ("redirect", proxy.redirects.first().map(|(_, when)| when.span)),
    ];
    let has_rules = first_rules.iter().any(|(_, first)| first.is_some());
    let has_options = proxy.options.forwarded_for.is_some()
        || proxy.options.original_to.is_some()
        || proxy.options.accept_invalid_request;
    if !has_rules && proxy.stats.is_none() && !has_options {
        return;
    }
    // The proxy's HTTP rules still run if the session continues in an HTTP backend.
    let reaches_http = may_reach_http(proxy, backends);
    // In that case HAProxy 3.0 also applies the other settings, without a warning.
    let forwarded_for = proxy.spans.forwarded_for.unwrap_or(proxy.span);
    if reaches_http && (has_options || proxy.stats.is_some()) {
        context.record_change(Change::HttpOptionsInTcp, forwarded_for);
    }
    if reaches_http && context.global.version.has(Change::HttpOptionsInTcp) {
        return;
    }
    // Without an HTTP backend these two options change nothing, so they need no warning.
    let original_to = proxy.options.original_to.take().filter(|_| reaches_http);
    let was_lenient = std::mem::take(&mut proxy.options.accept_invalid_request) && reaches_http;
    let dropped = [
        ("'stats' statement", proxy.stats.take().map(|_| proxy.span)),
        ("'option forwardfor'", proxy.options.forwarded_for.take().map(|_| forwarded_for)),
        ("'option originalto'", original_to.map(|_| proxy.span)),
        ("'option accept-invalid-http-request'", was_lenient.then_some(proxy.span)),
    ];
    for (keyword, span) in dropped {
        let Some(span) = span else { continue };
        let message = format!("{keyword} ignored for {what} '{name}' as it requires HTTP mode");
        let mut finding = Finding::warning(Consistency::NeedsHttp, message).at(span, "");
        if reaches_http {
            finding =
                finding.help(format!("HAProxy 3.0 applies it: set {VARIABLE} to 3.0 or later"));
        }
        context.findings.push(finding);
    }
    for (keyword, first) in first_rules {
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
    let is_http = |own: usize| backends.modes[own] == Mode::Http;
    proxy.default_backend.is_some_and(is_http)
        || proxy.switching.iter().any(|switch| match switch.to {
            BackendChoice::Known(at) => is_http(at),
            BackendChoice::Named(_) => true,
        })
}

/// `mode udp`: converts the listeners to datagram sockets, and rejects settings that need a connection.
fn resolve_udp(proxy: &mut Proxy, global_maxconn: Option<u32>, context: &mut Context<'_>) {
    /// Each session takes a local port, of which Linux has 28,232 by default.
    const MAX_DEFAULT_SESSIONS: u32 = 10_000;
    if proxy.kind.is_frontend() && proxy.maxconn.is_none() {
        proxy.maxconn = Some(global_maxconn.unwrap_or(u32::MAX).min(MAX_DEFAULT_SESSIONS));
    }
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
                _ => refuse(proxy.span, "listeners on anything but IP addresses"),
            }
        }
        if bind.tls.is_some() || bind.accept_proxy {
            refuse(proxy.span, "'ssl' or 'accept-proxy' on 'bind'");
        }
        if bind.accept_netscaler.is_some() {
            refuse(bind.span, "'accept-netscaler-cip'");
        }
    }
    for rule in proxy.connection_rules.iter().chain(&proxy.content_rules.0) {
        match rule.action {
            Action::ExpectProxy => refuse(rule.span, "'expect-proxy'"),
            Action::ExpectNetscaler => refuse(rule.span, "'expect-netscaler-cip'"),
            Action::SwitchToHttp(_) => refuse(rule.span, "'switch-mode'"),
            _ => {}
        }
    }
    for server in &mut proxy.servers {
        // Otherwise a client that keeps sending would stay on a failed server forever.
        Arc::make_mut(server).shutdown_sessions_when_down = true;
        let unix = matches!(server.address.host, Host::Unix(_) | Host::Abstract(_));
        let traffic = server.tls.as_ref().is_some_and(|tls| tls.traffic);
        if unix || traffic || server.send_proxy.is_some() || server.socks4.is_some() {
            refuse(proxy.span, "unix sockets, 'ssl', 'send-proxy' or 'socks4' on 'server'");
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
        report_error(context, Consistency::Modes, bind.span, message);
    }
    if off {
        proxy.binds.retain(|bind| bind.quic.is_none());
    }
}

/// Checks that the backends of `auth-request` exist and are in `mode http`.
fn check_auth_backends(proxy: &Proxy, backends: &Backends, context: &mut Context<'_>) {
    let stats_rules = proxy.stats.iter().flat_map(|page| &page.rules);
    for rule in proxy.request_rules.iter().chain(stats_rules) {
        let Action::AuthRequest(request) = &rule.action else { continue };
        context.named_backends.insert(request.backend.as_str().into());
        let problem = match backends.by_name.get(request.backend.as_str()) {
            Some((_, Mode::Http, _)) => continue,
            Some(_) => "is not in 'mode http'",
            None => "does not exist",
        };
        let message = format!(
            "Proxy '{}': the backend '{}' of 'http-request auth-request' {problem}.",
            proxy.name, request.backend
        );
        report_error(context, Consistency::Undefined, rule.span, message);
    }
}

/// Checks that a health check with `connect ssl` has a CA file, as traffic must.
fn check_ca_files(proxy: &Proxy, context: &mut Context<'_>) {
    for server in &proxy.servers {
        if proxy.checks_of(server).lack_ca_file(server, context.verify_servers) {
            let message = format!(
                "'server {}/{}' : verify is enabled by default but no CA file specified",
                proxy.name, server.name
            );
            let finding = Finding::error(Usage::Arguments, message).at(server.span, "");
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
            report_error(context, Consistency::Undefined, rule.span, message);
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
        let finding = Finding::advice(Consistency::Unreachable, message).at(next.span, "");
        context.findings.push(finding.also(rules[end].span, "has no condition"));
    }
}

/// Loads the files of `filter spoe`, and checks the filters and groups that rules refer to.
fn resolve_filters(draft: &mut Draft, backends: &Backends, context: &mut Context<'_>) {
    let proxy = &mut draft.proxy;
    for (filter, span) in std::mem::take(&mut draft.filters) {
        if let Some(engine) = spoe::engine(context, &filter, proxy.kind, span) {
            let http =
                backends.by_name.get(&engine.backend).map(|(_, mode, _)| *mode == Mode::Http);
            spoe::check(context, &engine, http, span);
            context.named_backends.insert(Arc::clone(&engine.backend));
            proxy.engines.push(engine);
        }
    }
    // With several filters, each must be declared, to define their order.
    let others = !proxy.engines.is_empty() || !proxy.script_filters.is_empty();
    if others && proxy.compression.is_some() && !draft.sequence.has_compressor() {
        let message = format!(
            "{} '{}': require an explicit filter declaration to use HTTP compression",
            kind(proxy.kind),
            proxy.name
        );
        report_error(context, Consistency::Undefined, proxy.span, message);
    }
    for rule in proxy.rules_on_content() {
        let (engine, group) = match &rule.action {
            Action::SendGroup(engine, group) => (engine, group),
            Action::UseCache(cache) | Action::StoreInCache(cache)
                if others && !draft.caches.contains(cache) =>
            {
                let message =
                    format!("require an explicit filter declaration to use the cache '{cache}'");
                report_error(context, Consistency::Undefined, rule.span, message);
                continue;
            }
            _ => continue,
        };
        let mut engines = proxy.engines.iter().filter(|it| *it.name == **engine);
        if !engines.any(|engine| engine.groups.iter().any(|(name, _)| **name == **group)) {
            let message = format!(
                "unable to find SPOE group '{group}' of the engine '{engine}' in this proxy"
            );
            report_error(context, Consistency::Undefined, rule.span, message);
        }
    }
    context.ok_or_report(draft.sequence.apply(proxy, &draft.caches));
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
        let Some((at, other, span)) = backends.by_name.get(word.text.as_str()) else {
            let message =
                format!("Proxy '{name}': unable to find required {keyword}: '{}'", word.text);
            let known = backends.by_name.keys().map(AsRef::as_ref);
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
        context.named_backends.insert(word.text.as_str().into());
        Some(*at)
    };
    if let Some(word) = draft.default_backend.take() {
        proxy.spans.default_backend = Some(word.span);
        proxy.default_backend = find(&word, "default_backend", "as its default backend", context);
    }
    for (word, when) in std::mem::take(&mut draft.switches) {
        let to = if word.text.contains('%') {
            format_of(context, &word)
                .inspect(|format| check_mapped_backends(format, word.span, backends, context))
                .map(BackendChoice::Named)
        } else {
            find(&word, "use_backend", "in a 'use_backend' rule", context).map(BackendChoice::Known)
        };
        proxy.switching.extend(to.map(|to| Switch { to, when }));
    }
}

/// Warns about each name that a `use_backend` map can produce and no backend has. It is not an
/// error: several proxies may share the map, and the runtime API can change it.
fn check_mapped_backends(
    format: &Format,
    span: Span,
    backends: &Backends,
    context: &mut Context<'_>,
) {
    let Some(lookup) = format.lookup() else { return };
    let name_of = |value: &[u8]| raw::hide(&[lookup.before, value, lookup.after].concat());
    // An empty value deliberately selects no backend.
    let is_missing =
        |value: &[u8]| !value.is_empty() && !backends.by_name.contains_key(&*name_of(value));
    let warning = |source: &str, value: &[u8]| {
        let name = name_of(value);
        let message = format!("{source} selects the backend '{name}', which does not exist");
        let similar = meant::closest(&name, backends.by_name.keys().map(AsRef::as_ref));
        // HAProxy has no such warning, so `zero-warning` must not count it.
        let mut finding = Finding::warning(Consistency::Undefined, message)
            .class(HaproxyLevel::Notice)
            .help("these requests go to the default backend, or get a 503 if there is none");
        finding.help.extend(similar.map(|it| format!("did you mean '{it}'?")));
        finding
    };
    if let Some(default) = lookup.default.filter(|it| is_missing(it)) {
        context.findings.push(warning("the default value of this map", default).at(span, ""));
    }
    let mut values = lookup.map.entries().filter_map(|entry| entry.value());
    if !values.any(|it| is_missing(&raw::show(it.as_bytes()))) {
        return;
    }
    // Entries do not keep their line numbers.
    let Some(path) = &lookup.map.file else { return };
    let Ok(text) = ExpressionFiles(context.overlay).read(path) else { return };
    let mut seen = HashSet::new();
    let findings = file::lines(&text, Layout::Map).filter_map(|line| {
        let (written, start) = (line.value()?, line.start + line.value.as_ref()?.start);
        let value = raw::show(written.as_bytes());
        (is_missing(&value) && seen.insert(written)).then(|| {
            let finding = warning("this entry", &value).also(span, "uses the map");
            finding.at(side_files::byte_span(start, written.len()), "")
        })
    });
    side_files::report(context.overlay, path, &text, findings.take(MAX_PER_KIND));
}

/// Compiles a format that is not a log format.
fn format_of(context: &mut Context<'_>, word: &Word) -> Option<Format> {
    let format = context.format(word);
    context.ok_or_report(format)
}

/// Compiles a log format.
fn log_format_of(context: &mut Context<'_>, word: &Word, makes: FormatTarget) -> Option<Format> {
    let format = context.log_format(word, makes);
    context.ok_or_report(format)
}

/// Resolves a proxy's log targets and formats.
fn resolve_logs(draft: &mut Draft, context: &mut Context<'_>, config: &Config) {
    let proxy = &mut draft.proxy;
    let (what, name) = (kind(proxy.kind), Arc::clone(&proxy.name));
    if draft.log_global {
        proxy.logs.targets.extend(config.global.logs.iter().cloned());
    }
    crate::sections::log::apply_rings(&mut proxy.logs.targets, &config.rings);
    if proxy.logs.tag.is_none() {
        proxy.logs.tag.clone_from(&config.global.log_tag);
    }
    if proxy.kind == Kind::Backend {
        return;
    }
    if let Some((_, _, length)) = &mut proxy.captured_cookie {
        *length = config.global.tune.captured_cookie.min(*length);
    }
    proxy.logs.error_format =
        draft.error_log.take().and_then(|word| log_format_of(context, &word, FormatTarget::Line));
    proxy.logs.structured = draft
        .structured_log
        .take()
        .and_then(|word| log_format_of(context, &word, FormatTarget::Line));
    let Some((format, span)) = draft.log.take() else { return };
    let word = |text: &str| Word::synthetic(text, span);
    let format = match format {
        LogFormat::Http | LogFormat::Https | LogFormat::HttpClf
            if proxy.mode != Mode::Http && !proxy.disabled =>
        {
            let option = if matches!(format, LogFormat::Https) { "httpslog" } else { "httplog" };
            let message = format!(
                "'option {option}' not usable with {what} '{name}' (needs 'mode http'). Falling back to 'option tcplog'"
            );
            warn(context, Consistency::NeedsHttp, span, message);
            word(small_sections::TCP_LOG)
        }
        LogFormat::Http => word(small_sections::HTTP_LOG),
        LogFormat::Https => word(small_sections::HTTPS_LOG),
        LogFormat::HttpClf => word(small_sections::HTTP_CLF_LOG),
        LogFormat::Tcp => word(small_sections::TCP_LOG),
        LogFormat::TcpClf => word(small_sections::TCP_CLF_LOG),
        LogFormat::Text(word) => word,
    };
    proxy.logs.format = log_format_of(context, &format, FormatTarget::Line);
    if proxy.logs.targets.is_empty() && !proxy.disabled {
        let message = format!("log format ignored for {what} '{name}' since it has no log address");
        warn(context, Consistency::NoLog, span, message);
    }
}

/// Whether a proxy logs as soon as it connects, or in HTTP mode as soon as the response starts.
/// Connections may last for days, so as in HAProxy, a line is logged at once if no format needs the
/// end of the session. The error and unique id formats count too; those of profiles do not. In HTTP
/// mode this applies only if the log step is visible, in `%OG` or through a profile.
fn logs_early(proxy: &Proxy) -> bool {
    let (logs, id) = (&proxy.logs, proxy.unique_id.as_ref().map(|(format, _)| &**format));
    let own = [&logs.format, &logs.structured, &logs.error_format].into_iter().flatten();
    let shows_step =
        own.clone().any(Format::shows_origin) || logs.targets.iter().any(|it| it.profile.is_some());
    (proxy.mode == Mode::Tcp || proxy.mode == Mode::Http && shows_step)
        && logs.format.is_some()
        && logs.steps.is_empty()
        && !own.chain(id).any(Format::waits_for_end)
}

/// Checks that `log backend@…` names `mode log` backends, and that only these use log-specific settings.
fn check_log_backends(context: &mut Context<'_>, names: &Names<'_>) {
    for word in std::mem::take(&mut context.log_backends) {
        if !names.has_proxy(&word.text, |it| it.is_log_backend) {
            let message = format!("there is no backend '{}' with 'mode log'", word.text);
            report_error(context, Consistency::Undefined, word.span, message);
        }
    }
    for proxy in &names.config.proxies {
        if proxy.balance.name == "sticky" && !proxy.is_log_backend {
            let span = proxy.spans.balance.unwrap_or(proxy.span);
            context.warn_no_effect("balance sticky (it is 'first')", span);
        }
        if proxy.balance.log_hash.is_some() && proxy.kind.is_backend() && !proxy.is_log_backend {
            let span = proxy.spans.balance.unwrap_or(proxy.span);
            context.warn_no_effect("the key of balance log-hash without 'mode log'", span);
        }
        for server in &proxy.servers {
            if proxy.is_log_backend && server.send_proxy.is_some() {
                context.warn_no_effect("send-proxy in 'mode log'", server.span);
            }
            if proxy.is_log_backend && server.socks4.is_some() {
                context.warn_no_effect("socks4 in 'mode log'", server.span);
            }
            if proxy.is_log_backend && server.namespace.is_some() {
                context.warn_no_effect("namespace in 'mode log'", server.span);
            }
            let is_ip = matches!(server.address.host, Host::Ip(_) | Host::Name(..));
            let why = match proxy.is_log_backend {
                true if !is_ip => "'mode log' needs an IP address or a host name",
                true if server.is_udp && server.tls.as_ref().is_some_and(|it| it.traffic) => {
                    "'ssl' is not supported with 'udp@'"
                }
                false if server.is_udp => "'udp@' is supported only in 'mode log'",
                _ => continue,
            };
            let message = format!("'server {}/{}' : {why}", proxy.name, server.name);
            report_error(context, Consistency::Modes, server.span, message);
        }
    }
}

/// Reports servers that have a health check but no port for it.
fn check_ports(proxy: &Proxy, context: &mut Context<'_>) {
    if context.options.checks_specify_ports {
        return;
    }
    for server in &proxy.servers {
        let checks = proxy.checks_of(server);
        // A host name may be a service name, whose SRV records supply the port.
        let missing = matches!(server.address.host, Host::Ip(_))
            && matches!(server.address.port, Port::Offset(_))
            && server.check.port.is_none()
            && !checks.specify_all_ports();
        if missing && server.check.enabled && server.track.is_none() {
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
            report_error(context, Consistency::Undefined, server.span, message);
        }
    }
}

/// Assigns server ids, and resolves `use-server` rules.
fn resolve_servers(draft: &mut Draft, context: &mut Context<'_>) {
    let proxy = &mut draft.proxy;
    let used = explicit_ids(proxy.servers.iter().map(|it| it.id));
    let mut next = 1;
    for server in &mut proxy.servers {
        let server = Arc::make_mut(server);
        server.id_is_explicit = server.id > 0;
        if !server.id_is_explicit {
            while used.contains_key(&next) {
                next += 1;
            }
            server.id = next;
        } else if used.get(&server.id).is_some_and(|count| *count > 1) {
            let message = format!(
                "'server {}/{}' : custom id {} already used",
                proxy.name, server.name, server.id
            );
            report_error(context, Consistency::Duplicate, server.span, message);
        }
        // A server with an explicit `id` also consumes a number.
        next += 1;
    }
    rename_duplicates(proxy, context);
    for (word, when) in std::mem::take(&mut draft.use_servers) {
        let choice = if word.text.contains('%') {
            format_of(context, &word).map(ServerChoice::Named)
        } else {
            let found =
                proxy.servers.iter().position(|it| *it.name == *word.text && !it.is_template());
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
            .push(Finding::warning(Consistency::Duplicate, message).at(server.span, ""));
        Arc::make_mut(server).name = name;
    }
}

/// The reason why a server's `track` chain never reaches a checked server, if it does not.
fn tracking_problem<'a>(names: &Names<'a>, server: &'a Server) -> Option<&'static str> {
    let (mut at, mut steps) = (server, 0);
    while let Some((backend, name)) = &at.track {
        (_, at) = names.server(backend, name)?;
        steps += 1;
        if steps > names.servers().len() {
            return Some("it belongs to a tracking chain that has no end");
        }
    }
    let checked = at.check.enabled || at.check.agent.is_some();
    (!checked).then_some("it does not have any check nor agent enabled")
}

/// Checks the targets of `track`, and the prerequisites of external checks.
fn check_tracking(context: &mut Context<'_>, names: &Names<'_>) {
    let config = names.config;
    for proxy in config.proxies.iter().filter(|proxy| !proxy.disabled) {
        for server in &proxy.servers {
            let Some((backend, name)) = &server.track else { continue };
            let other = names.server(backend, name).map(|(other, _)| other);
            let has_same_404_setting =
                |other: &Proxy| other.checks.disable_on_404 == proxy.checks.disable_on_404;
            let problem = if other.is_none() {
                format!("unable to find required server '{backend}/{name}' for tracking")
            } else if server.check.enabled {
                "unable to enable checks and tracking at the same time!".to_owned()
            } else if let Some(problem) = tracking_problem(names, server) {
                format!("unable to track {backend}/{name} as {problem}")
            } else if !other.is_some_and(has_same_404_setting) {
                format!(
                    "unable to use {backend}/{name} for tracking: only one of the two proxies has \
                     'http-check disable-on-404'"
                )
            } else {
                continue;
            };
            let message = format!("'server {}/{}' : {problem}", proxy.name, server.name);
            report_error(context, Consistency::Undefined, server.span, message);
        }
        if let CheckKind::External { .. } = proxy.checks.kind
            && let Some(keyword) = config.global.missing_for_external_checks()
            && proxy.servers.iter().any(|server| server.check.enabled)
        {
            let message = format!(
                "Proxy '{}' : 'option external-check' needs '{keyword}' in the global section",
                proxy.name
            );
            context.findings.push(Finding::error(Usage::Misplaced, message).at(proxy.span, ""));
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
fn load_server_states(context: &mut Context<'_>, config: &mut Config) {
    let based = |path: &Path| context.state_path(path);
    let mut warnings = Vec::new();
    let mut read = |path: &Path, scope: &str| {
        let (text, error) = state_file::read_state(context.overlay, path);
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
        *text = read(path, "global").map(Arc::from);
    }
    for proxy in &mut config.proxies {
        let name =
            context.state_files.get(&proxy.name).cloned().unwrap_or_else(|| proxy.name.to_string());
        if let ServerState::Local(text) = &mut Arc::make_mut(proxy).server_state {
            *text = read(&based(Path::new(&name)), "local").map(Arc::from);
        }
    }
    state_file::restore_checks(config);
    state_file::restore_tls(config, None);
    context.findings.extend(warnings);
}

/// Reports a `write-to` whose target has another key type, or has a `write-to` itself.
fn check_write_to(context: &mut Context<'_>, names: &Names<'_>) {
    let of_proxies = names.config.proxies.iter().filter_map(|proxy| proxy.stick_table.as_ref());
    let of_peers = names.config.peers.iter().flat_map(|it| &it.tables).map(|(_, table)| table);
    for source in of_proxies.chain(of_peers) {
        let Some((name, span)) = &source.write_to else { continue };
        let problem = match names.table(name) {
            Some(target) if target.write_to.is_some() => "has 'write-to' itself",
            Some(target) if target.settings.kind != source.settings.kind => {
                "has another key type or length"
            }
            _ => continue,
        };
        let message = format!("the 'write-to' table '{name}' {problem}");
        report_error(context, Consistency::Undefined, *span, message);
    }
}

/// Reports references to tables, servers and sections that do not exist.
fn check_references(context: &mut Context<'_>, names: &Names<'_>) {
    let config = names.config;
    if let Some((name, span)) = &config.global.http_client_resolvers
        && name != "default"
        && !config.global.http_client_no_resolvers
        && config.http_client_resolvers().is_none()
    {
        let message = format!("unable to find required resolvers '{name}'");
        report_error(context, Consistency::Undefined, *span, message);
    }
    check_write_to(context, names);
    check_mentions(context, names);
    for proxy in config.proxies.iter().filter(|proxy| !proxy.disabled) {
        check_proxy_references(context, names, proxy);
    }
}

/// Checks the references that were collected from rules and expressions.
pub(crate) fn check_mentions(context: &mut Context<'_>, names: &Names<'_>) {
    let config = names.config;
    let has = |name: &str| names.table(name).is_some();
    for word in std::mem::take(&mut context.tables) {
        if !has(&word.text) {
            let message = format!("unable to find stick-table '{}'", word.text);
            report_error(context, Consistency::Undefined, word.span, message);
        }
    }
    for (span, mention) in std::mem::take(&mut context.mentions) {
        if let Mention::Proxy(name) | Mention::Backend(name) | Mention::Server(name, _) = &mention {
            context.named_backends.insert(Arc::clone(name));
        }
        let (exists, what) = match &mention {
            Mention::NoEffect(name, reason) => {
                context.findings.push(no_effect(name, span).help(*reason));
                continue;
            }
            Mention::IgnoredMethod(criterion) => {
                let message = format!(
                    "'{criterion}' uses the match method in its name; after a converter, \
                     HAProxy compares the whole string unless '-m' specifies the method"
                );
                context.findings.push(Finding::advice(Usage::Value, message).at(span, ""));
                continue;
            }
            Mention::NoPattern(keyword) => {
                let message = format!("no pattern follows '{keyword}', so it will never match");
                let finding = Finding::warning(Usage::Arguments, message).at(span, "");
                context.findings.push(finding.help("if this is intended, end the line with '--'"));
                continue;
            }
            Mention::WeakKey(warning_text) => {
                // HAProxy has no such warning, so `zero-warning` must not count it.
                let finding = Finding::warning(Usage::Value, warning_text.clone())
                    .class(HaproxyLevel::Notice);
                context.findings.push(finding.at(span, ""));
                continue;
            }
            Mention::JwtCertificate { name, decrypts } => {
                context
                    .jwt_certificates
                    .push((crate::syntax::lexer::Word::synthetic(name, span), *decrypts));
                continue;
            }
            Mention::Ring(name) => {
                if config.rings.iter().all(|it| it.name.as_str() != &**name) {
                    // HAProxy fails to start with an unknown ring, but `haproxy -c` accepts the file.
                    let message = format!(
                        "unknown ring named '{name}': its log lines are only kept in memory"
                    );
                    let finding = Finding::warning(Consistency::Undefined, message);
                    context.findings.push(finding.class(HaproxyLevel::Notice).at(span, ""));
                }
                continue;
            }
            // Already reported for the proxies that inherit from this `defaults`.
            Mention::UnknownGroup(_) => continue,
            Mention::Table(name) => (has(name), format!("table '{name}'")),
            Mention::Proxy(name) => (names.has_proxy(name, |_| true), format!("proxy '{name}'")),
            Mention::Frontend(name) => {
                (names.has_proxy(name, |it| it.kind.is_frontend()), format!("frontend '{name}'"))
            }
            Mention::Backend(name) => {
                (names.has_proxy(name, |it| it.kind.is_backend()), format!("backend '{name}'"))
            }
            Mention::Server(backend, name) => {
                let found = names.server(backend, name).is_some();
                (found, format!("server '{backend}/{name}'"))
            }
        };
        if !exists {
            report_error(context, Consistency::Undefined, span, format!("unable to find {what}"));
        }
    }
}

/// Checks that the tables and sections that a proxy's settings name exist.
pub(crate) fn check_proxy_references(context: &mut Context<'_>, names: &Names<'_>, proxy: &Proxy) {
    let config = names.config;
    let lacks_resolvers =
        |name: &str| name != "default" && config.resolvers.iter().all(|it| it.name != name);
    let has_no_table = proxy.stick_table.is_none();
    if has_no_table && proxy.stick_rules.iter().any(|rule| rule.table.is_none()) {
        let message =
            format!("Proxy '{}': unable to find stick-table '{}'.", proxy.name, proxy.name);
        report_error(context, Consistency::Undefined, proxy.span, message);
    }
    for rule in &proxy.stick_rules {
        check_key(context, names, proxy, &rule.key, rule.table.as_deref(), proxy.span);
    }
    for server in &proxy.servers {
        if let Some(name) = server.resolvers.as_ref().filter(|name| lacks_resolvers(name)) {
            let message = format!(
                "backend '{}', server '{}': unable to find required resolvers '{name}'",
                proxy.name, server.name
            );
            report_error(context, Consistency::Undefined, server.span, message);
        }
    }
    let peers = proxy.stick_table.as_ref().and_then(|table| table.peers.as_ref());
    if let Some(name) = peers.filter(|name| config.peers.iter().all(|it| it.name != **name)) {
        let message = format!("Proxy '{}': unable to find sync peers '{name}'.", proxy.name);
        report_error(context, Consistency::Undefined, proxy.span, message);
    }
    if let Some(mail) = proxy.email.as_ref().filter(|it| it.is_complete())
        && config.mailers.iter().all(|it| it.name != mail.mailers)
    {
        let message = format!("Proxy '{}': unable to find mailers '{}'.", proxy.name, mail.mailers);
        report_error(context, Consistency::Undefined, proxy.span, message);
    }
    let rules = proxy
        .request_rules
        .iter()
        .chain(&proxy.response_rules)
        .chain(&proxy.connection_rules)
        .chain(&proxy.session_rules)
        .chain(&proxy.content_rules.0);
    for rule in rules {
        if let Action::Resolve { resolvers, .. } = &rule.action
            && lacks_resolvers(resolvers)
        {
            let message = format!("unable to find resolvers '{resolvers}' for 'do-resolve'");
            report_error(context, Consistency::Undefined, rule.span, message);
        }
        if let Action::Track { counter, key, table } = &rule.action {
            if table.is_none() && proxy.stick_table.is_none() {
                let message = format!(
                    "Proxy '{}': unable to find table '{}' referenced by a 'track-sc' rule",
                    proxy.name, proxy.name
                );
                report_error(context, Consistency::Undefined, rule.span, message);
            }
            check_counter(context, config, *counter, rule.span);
            check_key(context, names, proxy, key, table.as_deref(), rule.span);
        }
    }
}

/// Checks that a sticky counter exists. One that is out of range tracks nothing, so limits based on it never match.
fn check_counter(context: &mut Context<'_>, config: &Config, counter: usize, span: Span) {
    let max = config.global.tune.stick_counters;
    if counter >= max {
        let message = format!("'track-sc{counter}' is out of range: there are {max} counters");
        let finding = Finding::error(Consistency::Undefined, message).at(span, "");
        let wanted = counter.saturating_add(1);
        context
            .findings
            .push(finding.help(format!("set 'tune.stick-counters {wanted}' in 'global'")));
    }
}

/// Warns about a binary key in a table of another type. It is not an address, so an IP table gets
/// no entries. As an integer it is usually 0, so all clients share one entry.
fn check_key(
    context: &mut Context<'_>,
    names: &Names<'_>,
    proxy: &Proxy,
    key: &Expression,
    table: Option<&str>,
    span: Span,
) {
    if key.kind() != Type::Binary {
        return;
    }
    let name = table.unwrap_or(&proxy.name);
    let kind = names.table(name).map(|it| it.settings.kind);
    if let Some(kind @ (KeyType::Ip | KeyType::Ipv6 | KeyType::Integer)) = kind {
        let message = format!(
            "Proxy '{}': stick-table '{name}' uses a type incompatible with its key: '{}' cannot distinguish binary keys",
            proxy.name,
            kind.word()
        );
        let finding = Finding::warning(Usage::Value, message).at(span, "");
        context.findings.push(finding.help("binary keys need 'type binary len <n>'"));
    }
}
