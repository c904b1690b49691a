//! Builds a configuration from sections: first `global`, then the sections that others refer to, then the proxies
//! in order.

pub(crate) mod cache;
pub mod cpus;
pub(crate) mod fcgi;
pub(crate) mod global;
pub(crate) mod log;
pub(crate) mod log_profile;
pub(crate) mod peers;
pub(crate) mod small_sections;
pub(crate) mod tracing;
pub(crate) mod users;

use std::collections::HashMap;
use std::collections::btree_map::{BTreeMap, Entry};
use std::sync::Arc;

use findings::source::{SourceMap, Span};
use sorting::Arrange as _;

use crate::diagnostics::{Consistency, Finding, Findings, HaproxyLevel, Usage};
use crate::files::lua_files;
use crate::files::overlay::Overlay;
use crate::keyword::arguments::Args;
use crate::keyword::context::{Context, ExpressionFiles};
use crate::keyword::{SectionInfo, allowed_in, apply};
use crate::model::proxy::Kind;
use crate::model::section::{LogForward, Mailers, Program, Ring};
use crate::model::{Config, Global, Proxy};
use crate::proxy::defaults::{Defaults, Deferred, is_unused};
use crate::proxy::{Draft, bind, option, stats};
use crate::rule::acls;
use crate::syntax::lexer::Word;
use crate::syntax::reader::{Line, Prefix, Section};
use crate::tls::{acme, crt_store};
use crate::{Change, Options, proxy, resolve};

pub(crate) static GLOBAL: &[&[crate::keyword::Keyword<Global>]] =
    &[global::KEYWORDS, tracing::GLOBAL, global::WITHOUT_EFFECT];
pub(crate) static PROXY: &[&[crate::keyword::Keyword<Draft>]] = &[
    proxy::KEYWORDS,
    option::OPTIONS,
    crate::check::OPTIONS,
    stats::KEYWORDS,
    crate::proxy::compression::KEYWORDS,
    tracing::PROXY,
];

/// The keywords that are parsed first, because earlier lines depend on them: `init-addr last` on
/// the state file, `bind` on the certificates, and every reference on whether the proxy is enabled.
const READ_FIRST: [&str; 5] =
    ["disabled", "enabled", "load-server-state-from-file", "server-state-file-name", "ssl-f-use"];

/// The type and location of the proxies seen so far, by name.
type Names = HashMap<Arc<str>, Vec<(Kind, Span)>>;

/// Reads all sections. Also returns the lines whose meaning differs from HAProxy 2.6.
pub(crate) fn configuration(
    sections: &[Section],
    options: &Options,
    (environment, sources): (&Overlay<'_>, &SourceMap),
    findings: &mut Findings,
) -> (Config, Vec<(Change, Span)>) {
    let files = ExpressionFiles(environment);
    let mut context = Context::new(environment, &files, options);
    context.findings = std::mem::take(findings);
    let file = |section: &Section| sources.file(section.head.words[0].span.file).path();
    let mut config = Config::default();
    config.global.strict_limits = true;
    config.global.version = options.version.unwrap_or_else(|| environment.version());
    environment.rewind();
    for section in sections.iter().filter(|it| kind(it) == "log-profile") {
        log_profile::declare(section, &mut context);
    }
    // `default-path` applies to the following sections, until the next `default-path`.
    let mut origins = Vec::with_capacity(sections.len());
    let mut tls_defaults = crate::tls::Defaults::default();
    for (index, section) in sections.iter().enumerate() {
        if kind(section) == "global" {
            environment.enter(file(section));
            global_lines(section, &mut context, &mut config.global);
            tls_defaults.record(index, &context);
        }
        origins.push(environment.origin());
    }
    let entered = || {
        sections.iter().zip(&origins).map(|(section, origin)| {
            environment.enter(file(section));
            environment.set_origin(origin.clone());
            section
        })
    };
    let tune = &mut config.global.tune;
    tune.rewrite = tune.rewrite.min(tune.buffer / 2);
    config.global.no_reuse_port |= options.no_reuse_port;
    config.global.no_splice |= options.no_splice;
    config.global.lua.may_fork |= options.may_fork;
    config.global.only_ipv4 = options.only_ipv4.then_some(true).or(config.global.only_ipv4);
    lua_files::load(&mut context, &mut config.global);
    let tls = &mut config.global.tls;
    tls.extras.clone_from(&context.extras);
    let has_http_client = config.global.scripts.is_some()
        || config.global.tracing.collector.as_ref().is_some_and(|it| it.url.is_https)
        || sections.iter().any(|it| kind(it) == "acme");
    if has_http_client && !tls.http_client_no_verify {
        tls.http_client_ca_file =
            tls.http_client_ca_file.take().or_else(|| crate::tls::system(&context));
    }
    // Keep these for lines that the runtime API adds.
    config.global.ca_base.clone_from(&context.ca_base);
    config.global.no_server_verify = !context.verify_servers;
    config.global.server_no_tickets = context.server_no_tickets;
    config.global.server_versions.clone_from(&context.server_versions);
    context.global = config.global.clone();
    for section in entered().filter(|it| kind(it) == "crt-store") {
        crt_store::section(section, &mut context);
    }
    check_duplicate_sections(sections, &mut context);
    for (index, section) in entered().enumerate() {
        tls_defaults.apply(index, &mut context);
        parse_named_section(section, &sections[index + 1..], &mut context, &mut config);
    }
    // The conditions of `fcgi-app` refer to user lists and maps, so these sections come after those.
    for section in entered().filter(|it| kind(it) == "fcgi-app") {
        fcgi::section(section, &mut context);
    }
    for section in entered().filter(|it| kind(it) == "healthcheck") {
        crate::check::section::read(section, &mut context);
    }
    for section in entered().filter(|it| kind(it) == "log-profile") {
        log_profile::section(section, &mut context);
    }
    let mut drafts = Vec::new();
    let mut defaults = Vec::new();
    let mut names = Names::default();
    for (index, section) in entered().enumerate() {
        if context.findings.is_stopped() {
            *findings = context.findings;
            return (config, Vec::new());
        }
        tls_defaults.apply(index, &mut context);
        let later = &sections[index + 1..];
        if let Some(draft) = parse_proxy(section, later, &mut context, &mut defaults, &mut names) {
            drafts.push(draft);
        }
    }
    log::add_default_ring(&mut config.rings);
    log::apply_rings(&mut config.global.logs, &config.rings);
    for forward in &mut config.forwards {
        log::apply_rings(&mut forward.targets, &config.rings);
    }
    small_sections::add_default_resolvers(&context, &mut config);
    let is_default = config.global.version.has(Change::DnsFamily);
    for section in &mut config.resolvers {
        section.only_ipv4 = config.global.only_ipv4;
        section.ipv6_needs_route = config.global.ipv6_needs_route.unwrap_or(is_default);
    }
    defaults.retain(|_| !config.global.purges_defaults);
    resolve::resolve_proxies(drafts, &defaults, &mut context, &mut config);
    crate::files::stats_file::load(&mut context, &mut config.global);
    config.stored_certificates = Arc::new(crt_store::finish(&mut context));
    acme::finish(&mut context, &mut config);
    tracing::finish(&mut context, &config);
    crate::tls::check_ocsp_updates(&mut context, &config);
    config.global.tls.passphrases = std::mem::take(&mut context.passphrases);
    config.global.tls.ocsp.issuers.extend(std::mem::take(&mut context.issuers));
    // With `-c`, init functions do not run, because the running proxy may be using what they set
    // up. Without them, not all maps are known.
    if !options.check_only || config.global.scripts.is_none() {
        lua_files::initialize(&mut context, &config);
        crate::rule::action::patterns::find_lists(&mut context);
    }
    context.compiler.number_lists();
    config.public_keys = context.compiler.keys().clone();
    config.lists = context.compiler.lists().into();
    config.list_spans = std::mem::take(&mut context.list_spans).into();
    config.caches = std::mem::take(&mut context.caches);
    config.applications = std::mem::take(&mut context.applications);
    config.default_files = std::mem::take(&mut context.default_files);
    config.named_servers = context.compiler.servers().clone().into();
    config.named_backends = std::mem::take(&mut context.named_backends).into();
    config.named_variables = context.compiler.variables().clone().into();
    config.needs_net_admin = context.needs_net_admin;
    config.needs = match &config.global.scripts {
        // Scripts may read any input.
        Some(_) => sample::Needs::all(),
        None => context.compiler.needs(),
    };
    config.checks_passwords_early = context.unrepeatable_needs.contains(sample::Needs::PASSWORD)
        || config.global.scripts.is_some() && !config.users.is_empty();
    if config.proxies.iter().any(|proxy| proxy.reads_destination()) {
        config.needs |= sample::Needs::DESTINATION;
    }
    *findings = context.findings;
    (config, context.changed)
}

/// The section's type: the first word of its header.
fn kind(section: &Section) -> &str {
    &section.head.words[0].text
}

/// Parses a `global` section. Each line sees the variables as the earlier lines left them, because
/// `env()` and addresses expand them only now.
fn global_lines(section: &Section, context: &mut Context<'_>, global: &mut Global) {
    let info = SectionInfo { bit: allowed_in::ANY, section: "global", name: "" };
    for line in &section.lines {
        apply(GLOBAL, info, context, global, line);
        context.seen_keywords.retain(|keyword| !is_zero(global, keyword));
        context.overlay.set(&line.words);
    }
}

/// Whether a keyword for which the first line wins is still 0, which HAProxy treats as unset:
/// `user haproxy` overrides an earlier `user root`.
fn is_zero(global: &Global, keyword: &str) -> bool {
    let value = match keyword {
        "user" => global.uid,
        "group" => global.gid,
        "maxconn" => global.maxconn,
        "maxconnrate" => global.max_connection_rate,
        "maxsessrate" => global.max_session_rate,
        "maxsslrate" => global.max_tls_rate,
        _ => return false,
    };
    value.unwrap_or(0) == 0
}

/// Reports sections that others refer to and that have the same type and name.
fn check_duplicate_sections(sections: &[Section], context: &mut Context<'_>) {
    let mut seen = BTreeMap::new();
    for head in sections.iter().map(|section| &section.head.words) {
        let [kind, name, ..] = &head[..] else { continue };
        let kind = kind.text.as_str();
        let named = [
            "healthcheck",
            "http-errors",
            "log-profile",
            "mailers",
            "peers",
            "program",
            "resolvers",
            "ring",
        ];
        if !named.contains(&kind) {
            continue;
        }
        match seen.entry((kind, name.text.as_str())) {
            Entry::Vacant(free) => {
                free.insert(name.span);
            }
            Entry::Occupied(first) => {
                let message =
                    format!("{kind} '{}' has the same name as another {kind} section", name.text);
                let finding = Finding::error(Consistency::Duplicate, message).at(name.span, "");
                context.findings.push(finding.also(*first.get(), "declared here"));
            }
        }
    }
}

/// Parses a section that other sections refer to.
fn parse_named_section(
    section: &Section,
    later: &[Section],
    context: &mut Context<'_>,
    config: &mut Config,
) {
    let head = &section.head.words[0];
    let name = section.head.words.get(1).map_or("", |word| word.text.as_str());
    let needs_name = !matches!(
        head.text.as_str(),
        "global" | "defaults" | "frontend" | "backend" | "listen" | "traces" | "crt-store"
    );
    if needs_name && name.is_empty() {
        let message = format!("missing name for '{}' section", head.text);
        context.findings.push(Finding::error(Usage::Arguments, message).at(head.span, ""));
        return;
    }
    match head.text.as_str() {
        "userlist" if config.users.iter().any(|it| it.name == name) => {
            let message = format!("ignoring duplicated userlist '{name}'");
            context
                .findings
                .push(Finding::warning(Consistency::Duplicate, message).at(head.span, ""));
        }
        "userlist" => {
            let list = Arc::new(users::list(section, later, context));
            context.compiler.add_users(Arc::clone(&list));
            config.users.push(list);
        }
        "http-errors" => {
            let mut pages = Vec::new();
            small_sections::lines(small_sections::HTTP_ERRORS, section, context, &mut pages);
            context.http_errors.push((name.to_owned(), pages));
        }
        "cache" => cache::section(section, context),
        "resolvers" => {
            let mut parsed = small_sections::resolvers(name);
            small_sections::lines(small_sections::RESOLVERS, section, context, &mut parsed);
            if config.global.ipv6_needs_route.is_none() && config.global.only_ipv4.is_none() {
                context.record_change(Change::DnsFamily, head.span);
            }
            config.resolvers.push(parsed);
        }
        "peers" => {
            let parsed = peers::section(section, name, context);
            config.peers.push(parsed);
        }
        "mailers" => {
            let timeout = std::time::Duration::from_secs(10);
            let mut parsed = Mailers { name: name.to_owned(), timeout, ..Mailers::default() };
            small_sections::lines(small_sections::MAILERS, section, context, &mut parsed);
            config.mailers.push(parsed);
        }
        "program" => {
            let mut parsed = Program { name: name.to_owned(), ..Program::default() };
            small_sections::lines(small_sections::PROGRAM, section, context, &mut parsed);
            if parsed.command.is_empty() {
                let message = format!("program section '{name}' lacks a command to launch.");
                context
                    .findings
                    .push(Finding::error(Consistency::Undefined, message).at(head.span, ""));
            }
            config.programs.push(parsed);
        }
        "ring" => {
            let mut parsed =
                Ring { name: name.to_owned(), size: 16384, length: usize::MAX, ..Ring::default() };
            small_sections::lines(small_sections::RING, section, context, &mut parsed);
            config.rings.push(parsed);
        }
        "log-forward" => {
            let initial =
                LogForward { name: name.to_owned(), connections: 10, ..LogForward::default() };
            let mut parsed =
                small_sections::Forward { section: initial, log_global: false, backlog: None };
            small_sections::lines(small_sections::LOG_FORWARD, section, context, &mut parsed);
            for bind in &mut parsed.section.binds {
                bind.backlog = bind.backlog.or(parsed.backlog);
            }
            if parsed.log_global {
                parsed.section.targets.extend(context.global.logs.iter().cloned());
            }
            config.forwards.push(parsed.section);
        }
        "acme" => acme::section(section, context, config),
        "global" | "defaults" | "frontend" | "backend" | "listen" | "fcgi-app" | "crt-store"
        | "healthcheck" | "log-profile" => {}
        _ => context.warn_no_effect(&head.text, head.span),
    }
}

/// Parses a `defaults` or proxy section. Without `from`, a proxy inherits from the last `defaults`.
/// A draft takes kilobytes, so it is boxed.
fn parse_proxy(
    section: &Section,
    later: &[Section],
    context: &mut Context<'_>,
    defaults: &mut Vec<Defaults>,
    names: &mut Names,
) -> Option<Box<Draft>> {
    let mut head = Args::new(
        &section.head.words[0].text,
        section.head.words[0].span,
        &section.head.words[1..],
        Prefix::None,
    );
    let word = &section.head.words[0];
    let (bit, kind) = match word.text.as_str() {
        "defaults" => (allowed_in::DEFAULTS, None),
        "frontend" => (allowed_in::FRONTEND, Some(Kind::Frontend)),
        "listen" => (allowed_in::LISTEN, Some(Kind::Listen)),
        "backend" => (allowed_in::BACKEND, Some(Kind::Backend)),
        _ => return None,
    };
    let name = if head.peek() == Some("from") && kind.is_none() { None } else { head.word() };
    if kind.is_some() && name.is_none_or(|name| name.text.is_empty()) {
        let message = format!("'{}' expects an <id> argument", word.text);
        context.findings.push(Finding::error(Usage::Arguments, message).at(word.span, ""));
    }
    if let Some(name) = name {
        check_name(name, &word.text, context);
    }
    let addresses = head.until(&["from"]);
    let has_from = head.flag("from");
    let from = if has_from { head.word() } else { None };
    // HAProxy accepts `from` without a name in a backend.
    if has_from && from.is_none() && kind.is_some_and(Kind::is_frontend) {
        let message = "'from' expects the name of a defaults section";
        context.findings.push(Finding::error(Usage::Arguments, message).at(word.span, ""));
    }
    let found = match from {
        None => defaults.last_mut(),
        Some(from) => {
            let named = |it: &Defaults| it.name.as_deref() == Some(&from.text);
            let found = defaults.iter().rposition(named);
            if found.is_none() {
                let message =
                    format!("defaults section '{}' not found for '{}'", from.text, word.text);
                let names = defaults.iter().filter_map(|it| it.name.as_deref());
                let mut finding = crate::keyword::similar_name(message, from, names);
                finding.code = Consistency::Undefined.into();
                context.findings.push(finding);
            }
            found.map(|found| &mut defaults[found])
        }
    };
    // A `defaults` section without `from` inherits nothing.
    let found = found.filter(|_| kind.is_some() || from.is_some());
    let header_span = name.map_or(word.span, |name| word.span.to(name.span));
    let inherited = found.map(|found| {
        if found.users == 0 && !found.is_unused {
            context.findings.extend(found.lacks_table());
        }
        context.findings.extend(found.used_by(kind, from.is_some(), header_span));
        found.draft.clone()
    });
    let mut draft = inherited.unwrap_or_else(|| {
        let mut draft = Box::new(Draft::new());
        draft.proxy.maxconn = context.options.proxy_maxconn.filter(|max| *max > 0);
        draft.proxy.balance = crate::proxy::balancing::Balance::default_for(context);
        draft.hides_version = context.global.version.has(Change::HideVersion);
        draft
    });
    draft.checks.inherit();
    draft.inherits_stats = kind.is_some();
    draft.folder = context.overlay.base();
    let text = name.map_or("", |name| name.text.as_str());
    draft.proxy.name = Arc::from(text);
    draft.proxy.span = header_span;
    draft.proxy.kind = kind.unwrap_or(Kind::Listen);
    context.start_section(&word.text, text);
    let proxy = &draft.proxy;
    context.captures = [proxy.captured_request.clone(), proxy.captured_response.clone()];
    check_duplicate_proxy(&draft.proxy, kind, names, context);
    if let Some(first) = addresses.first()
        && kind.is_some_and(Kind::is_frontend)
    {
        let message = "please use the 'bind' keyword for listening addresses";
        let finding = Finding::deprecated(Usage::Removed, message).at(first.span, "");
        context
            .findings
            .push(finding.help("an address on the section header is read as a 'bind' line"));
        let mut args = Args::new("bind", first.span, addresses, Prefix::None);
        let bind = bind::line(context, &mut args);
        draft.proxy.binds.extend(context.ok_or_report(bind));
    } else if let Some(first) = addresses.first() {
        let message = format!("'{}' cannot handle unexpected argument '{}'", word.text, first.text);
        // HAProxy ignores words after the name of a backend or `defaults`.
        context.findings.push(Finding::warning(Usage::Arguments, message).at(first.span, ""));
    }
    let info = SectionInfo { bit, section: &word.text, name: text };
    let mentioned = context.mentions.len();
    let is_unused = kind.is_none() && is_unused(text, section, later);
    let mut lines = acls::grouped(&section.lines, context);
    lines.arrange_by_key(|line| !READ_FIRST.contains(&line.words[0].text.as_str()));
    let apply_lines = |context: &mut Context<'_>, draft: &mut Draft, is_lenient: bool| {
        for line in &lines {
            if kind.is_none() && name.is_none() && rules_need_a_name(line) {
                let message =
                    format!("'{}' not allowed in anonymous 'defaults' section", line.words[0].text);
                let finding = Finding::error(Usage::Misplaced, message).at(line.words[0].span, "");
                context.findings.push(finding.help("give the section a name: 'defaults <name>'"));
                continue;
            }
            context.is_disabled = is_lenient || (kind.is_some() && draft.proxy.disabled);
            context.compiler.set_disabled(context.is_disabled);
            apply(PROXY, info, context, draft, line);
            record_changes(line, draft, context);
        }
    };
    let mut deferred = Deferred::default();
    if is_unused && name.is_some() {
        // `add backend` may still use the section, so collect its unresolved references.
        let (mut strict, tables) = (draft.clone(), context.tables.len());
        let findings = context.isolate_findings(|context| apply_lines(context, &mut strict, false));
        deferred.mentions = context.mentions.split_off(mentioned);
        deferred.tables = context.tables.split_off(tables);
        deferred
            .errors
            .extend(findings.iter().filter(|it| it.class == HaproxyLevel::Alert).cloned());
        if deferred.errors.is_empty() {
            context.findings.extend(findings);
            draft = strict;
        } else {
            context.start_section(&word.text, text);
            apply_lines(context, &mut draft, true);
        }
    } else {
        apply_lines(context, &mut draft, is_unused);
    }
    acls::unused(section, context);
    context.certificates.clear();
    let [request, response] = std::mem::take(&mut context.captures);
    draft.proxy.captured_request = request;
    draft.proxy.captured_response = response;
    if kind.is_some() {
        context.compiler.swap_acls(&mut draft.acls);
        return Some(draft);
    }
    let span = draft.proxy.span;
    let mode = section.lines.iter().rfind(|line| line.words[0].text == "mode");
    let mode = mode.and_then(|line| Some(line.words.get(1)?.text.clone()));
    let name = name.map(|name| name.text.clone());
    let mut parsed = Defaults { name, span, draft, users: 0, is_unused, mode, deferred };
    parsed.record_groups(&context.mentions[mentioned..]);
    defaults.push(parsed);
    None
}

/// Records the changes since HAProxy 2.6 that affect a line. Some matter only in HTTP mode, which may be set later.
fn record_changes(line: &Line, draft: &mut Draft, context: &mut Context<'_>) {
    if context.global.version.is_named() {
        return;
    }
    let span = line.words[0].span.to(line.words[line.words.len() - 1].span);
    for change in Change::marked_in(&line.words) {
        match change.needs_http() {
            true => draft.changed_in_http.push((change, span)),
            false => context.record_change(change, span),
        }
    }
}

/// Whether a line is an ACL or a rule, which only a named `defaults` section may contain.
fn rules_need_a_name(line: &Line) -> bool {
    let second = line.words.get(1).map_or("", |word| word.text.as_str());
    match line.words[0].text.as_str() {
        "acl" | "http-request" | "http-response" | "http-after-response" => true,
        "tcp-request" | "tcp-response" => second != "inspect-delay",
        _ => false,
    }
}

/// Checks the characters of a name.
pub(crate) fn check_name(name: &Word, section: &str, context: &mut Context<'_>) {
    if let Some(character) = crate::invalid_character(&name.text) {
        let message =
            format!("character '{character}' is not permitted in '{section}' name '{}'", name.text);
        let finding = Finding::error(Usage::Value, message).at(name.span, "").naming(&name.text);
        context.findings.push(finding.class(HaproxyLevel::Alert));
    }
}

/// Reports a duplicate proxy name. A frontend and a backend may share a name; two proxies with the
/// same capability may not.
fn check_duplicate_proxy(
    proxy: &Proxy,
    kind: Option<Kind>,
    names: &mut Names,
    context: &mut Context<'_>,
) {
    let Some(kind) = kind else { return };
    let same = names.entry(Arc::clone(&proxy.name)).or_default();
    let first = same.iter().find(|(other, _)| {
        other.is_frontend() && kind.is_frontend() || other.is_backend() && kind.is_backend()
    });
    if let Some((first, span)) = first {
        let (own, other) = (context.section.clone(), resolve::kind(*first));
        let message =
            format!("{own} '{}' has the same name as {other} '{}'", proxy.name, proxy.name);
        let finding = Finding::error(Consistency::Duplicate, message).at(proxy.span, "");
        context.findings.push(finding.also(*span, "declared here"));
    }
    same.push((kind, proxy.span));
}
