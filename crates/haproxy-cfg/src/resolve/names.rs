//! Checks that the tables, servers and sections that rules and servers refer to exist.

use std::collections::HashMap;

use balance::stick::KeyType;
use findings::source::Span;
use sample::{Expression, Mention, Type};

use super::report_error;
use crate::arguments::no_effect;
use crate::context::Context;
use crate::diagnostics::{Consistency, Finding, HaproxyLevel, Usage};
use crate::model::action::Action;
use crate::model::proxy::Kind;
use crate::model::stick::StickTable;
use crate::model::{Config, Proxy};

/// Reports references to things that do not exist.
pub(super) fn check(context: &mut Context<'_>, config: &Config) {
    let has = |name: &str| table_named(config, name).is_some();
    let mut proxies: HashMap<&str, Vec<&Proxy>> = HashMap::new();
    for proxy in &config.proxies {
        proxies.entry(&proxy.name).or_default().push(proxy);
    }
    let named = |name: &str| proxies.get(name).into_iter().flatten();
    let has_proxy = |name: &str, fits: fn(Kind) -> bool| named(name).any(|it| fits(it.kind));
    if let Some((name, span)) = &config.global.own_resolvers
        && name != "default"
        && config.resolvers_of_own_requests().is_none()
    {
        let message = format!("unable to find required resolvers '{name}'");
        report_error(context, Consistency::Undefined, *span, message);
    }
    for word in std::mem::take(&mut context.tables) {
        if !has(&word.text) {
            let message = format!("unable to find stick-table '{}'", word.text);
            report_error(context, Consistency::Undefined, word.span, message);
        }
    }
    for (span, mention) in std::mem::take(&mut context.mentions) {
        let (exists, what) = match &mention {
            Mention::NoEffect(name, reason) => {
                context.findings.push(no_effect(name, span).help(*reason));
                continue;
            }
            Mention::ForgottenMethod(criterion) => {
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
            Mention::WeakKey(doubt) => {
                // HAProxy has no such warning, so `zero-warning` must not count it.
                let finding =
                    Finding::warning(Usage::Value, doubt.clone()).class(HaproxyLevel::Notice);
                context.findings.push(finding.at(span, ""));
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
            Mention::Proxy(name) => (has_proxy(name, |_| true), format!("proxy '{name}'")),
            Mention::Frontend(name) => {
                (has_proxy(name, Kind::is_frontend), format!("frontend '{name}'"))
            }
            Mention::Backend(name) => {
                (has_proxy(name, Kind::is_backend), format!("backend '{name}'"))
            }
            Mention::Server(backend, name) => {
                let found = named(backend).flat_map(|it| &it.servers).any(|it| it.name == *name);
                (found, format!("server '{backend}/{name}'"))
            }
        };
        if !exists {
            report_error(context, Consistency::Undefined, span, format!("unable to find {what}"));
        }
    }
    let lacks_resolvers =
        |name: &str| name != "default" && config.resolvers.iter().all(|it| it.name != name);
    for proxy in config.proxies.iter().filter(|proxy| !proxy.disabled) {
        let without = proxy.stick_table.is_none();
        if without && proxy.stick_rules.iter().any(|rule| rule.table.is_none()) {
            let message =
                format!("Proxy '{}': unable to find stick-table '{}'.", proxy.name, proxy.name);
            report_error(context, Consistency::Undefined, proxy.place, message);
        }
        for rule in &proxy.stick_rules {
            check_key(context, config, proxy, &rule.key, rule.table.as_deref(), proxy.place);
        }
        for server in &proxy.servers {
            if let Some(name) = server.resolvers.as_ref().filter(|name| lacks_resolvers(name)) {
                let message = format!(
                    "backend '{}', server '{}': unable to find required resolvers '{name}'",
                    proxy.name, server.name
                );
                report_error(context, Consistency::Undefined, server.place, message);
            }
        }
        let peers = proxy.stick_table.as_ref().and_then(|table| table.peers.as_ref());
        if let Some(name) = peers.filter(|name| config.peers.iter().all(|it| it.name != **name)) {
            let message = format!("Proxy '{}': unable to find sync peers '{name}'.", proxy.name);
            report_error(context, Consistency::Undefined, proxy.place, message);
        }
        if let Some(mail) = proxy.email.as_ref().filter(|it| it.is_complete())
            && config.mailers.iter().all(|it| it.name != mail.mailers)
        {
            let message =
                format!("Proxy '{}': unable to find mailers '{}'.", proxy.name, mail.mailers);
            report_error(context, Consistency::Undefined, proxy.place, message);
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
                report_error(context, Consistency::Undefined, rule.place, message);
            }
            if let Action::Track { counter, key, table } = &rule.action {
                if table.is_none() && proxy.stick_table.is_none() {
                    let message = format!(
                        "Proxy '{}': unable to find table '{}' referenced by a 'track-sc' rule",
                        proxy.name, proxy.name
                    );
                    report_error(context, Consistency::Undefined, rule.place, message);
                }
                check_counter(context, config, *counter, rule.place);
                check_key(context, config, proxy, key, table.as_deref(), rule.place);
            }
        }
    }
}

/// Finds a stick table by its proxy's name, or by `section/table` in a `peers` section.
fn table_named<'a>(config: &'a Config, name: &str) -> Option<&'a StickTable> {
    let Some((section, name)) = name.split_once('/') else {
        let mut named = config.proxies.iter().filter(|it| *it.name == *name);
        return named.find_map(|it| it.stick_table.as_ref());
    };
    let sections = config.peers.iter().filter(|it| it.name == section);
    sections.flat_map(|it| &it.tables).find(|it| it.0 == name).map(|it| &it.1)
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
    config: &Config,
    proxy: &Proxy,
    key: &Expression,
    table: Option<&str>,
    span: Span,
) {
    if key.kind() != Type::Binary {
        return;
    }
    let name = table.unwrap_or(&proxy.name);
    let kind = table_named(config, name).map(|it| it.settings.kind);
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
