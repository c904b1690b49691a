//! Stick tables that forget their counts, since a reload has changed the rules that wrote them.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use balance::stick::{Data, Settings};
use haproxy_cfg::model::action::{Action, Rule};
use haproxy_cfg::model::{Config, Proxy};
use sample::{Condition, Expression};

/// What `peers` share outlives a reload of HAProxy too, unless their section is disabled or does not name this node.
pub(crate) fn shares_table(config: &Config, proxy: &Proxy) -> bool {
    let name = proxy.stick_table.as_ref().and_then(|table| table.peers.as_ref());
    config.peers.iter().any(|peers| peers.is_active() && Some(&peers.name) == name)
}

/// Rules that track or mark clients, and that a reload has changed or removed. A ban would outlive the rule that was too
/// strict, and for ever where its client tries again before the entry expires.
#[derive(Default)]
pub(crate) struct EndedRules<'a>(HashSet<Writes<'a>>);

/// What a rule writes to.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Writes<'a> {
    /// `track-sc`: the table of this name.
    Table(&'a str),
    /// General purpose counters or tags, of any table.
    Marks,
    /// Counts of errors, of any table. Where rules go by them they end with each edit: any line may have caused the
    /// errors, and a refusal counts as another one, so that a busy client would never be let in again.
    Errors,
}

impl<'a> EndedRules<'a> {
    pub(crate) fn between(before: &'a Config, now: &Config) -> Self {
        let stay: HashSet<_> = writers(now).map(|(_, digest)| digest).collect();
        let ended = writers(before).filter(|(_, digest)| !stay.contains(digest)).map(|it| it.0);
        let retimed = before.proxies.iter().filter(|proxy| marks_by_other_period(proxy, now));
        let retimed = retimed.map(|proxy| Writes::Table(&proxy.name));
        let errors = (goes_by_errors(before) && is_edited(before, now)).then_some(Writes::Errors);
        Self(ended.chain(retimed).chain(errors).collect())
    }

    /// Whether one of them may have written to this table.
    pub(crate) fn wrote_to(&self, name: &str, table: &Settings) -> bool {
        self.0.contains(&Writes::Table(name))
            || self.0.contains(&Writes::Marks) && stores(table, &Data::MARKS)
            || self.0.contains(&Writes::Errors)
                && stores(table, &[Data::ErrorCount, Data::ErrorRate])
    }
}

fn stores(table: &Settings, any_of: &[Data]) -> bool {
    table.store.iter().any(|store| any_of.contains(&store.data))
}

/// Whether its table has marks, and a rate whose period changes. That is as much a part of a limit as the number in a rule.
fn marks_by_other_period(proxy: &Proxy, now: &Config) -> bool {
    let old = proxy.stick_table.as_ref().map(|table| &table.settings);
    let Some(old) = old.filter(|old| stores(old, &Data::MARKS)) else { return false };
    now.proxies
        .iter()
        .filter(|it| it.name == proxy.name)
        .filter_map(|it| it.stick_table.as_ref())
        .flat_map(|table| &table.settings.store)
        .any(|new| old.store.iter().any(|it| it.data == new.data && it.period != new.period))
}

/// The rules that write to stick tables, each with a digest.
fn writers(config: &Config) -> impl Iterator<Item = (Writes<'_>, u64)> {
    config.proxies.iter().flat_map(move |proxy| {
        let marking = choices(proxy).filter(|it| tested(it).any(marks));
        let marking = marking.map(move |it| (Writes::Marks, digest(&proxy.name, Some(it))));
        rules(proxy).filter_map(move |rule| writer(config, proxy, rule)).chain(marking)
    })
}

/// Whether the text has changed, or that of a list or a map.
fn is_edited(before: &Config, now: &Config) -> bool {
    let [old, new] = [before, now].map(|config| config.lists.iter().map(|list| list.digest));
    before.sources.texts() != now.sources.texts() || old.ne(new)
}

/// Whether a rule looks at the errors of clients.
fn goes_by_errors(config: &Config) -> bool {
    let all = config.proxies.iter().flat_map(|proxy| rules(proxy).flat_map(expressions));
    let all = all.chain(config.proxies.iter().flat_map(|proxy| choices(proxy).flat_map(tested)));
    all.map(Expression::text).any(|text| text.contains("_http_err_"))
}

fn rules(proxy: &Proxy) -> impl Iterator<Item = &Rule> {
    let early = [&proxy.connection_rules, &proxy.session_rules, &proxy.content_rules.0];
    let late = [&proxy.request_rules, &proxy.answer_rules.0, &proxy.response_rules];
    early.into_iter().chain(late).chain([&proxy.after_rules]).flatten()
}

/// The conditions of `use_backend`, `use-server` and `redirect`: these lines turn clients away too.
fn choices(proxy: &Proxy) -> impl Iterator<Item = &Condition> {
    let backends = proxy.switching.iter().map(|switch| &switch.when);
    let servers = proxy.use_server.iter().map(|(_, when)| when);
    let redirects = proxy.redirects.iter().map(|(_, when)| when);
    backends.chain(servers).chain(redirects).filter_map(|when| when.condition.as_ref())
}

fn tested(condition: &Condition) -> impl Iterator<Item = &Expression> {
    condition.tests().map(|(expression, _)| expression)
}

/// Those of its condition and of its action.
fn expressions(rule: &Rule) -> impl Iterator<Item = &Expression> {
    rule.condition.iter().flat_map(tested).chain(&rule.takes)
}

fn marks(expression: &Expression) -> bool {
    expression.text().contains("_inc_gpc")
}

/// The digest of a rule with its ACLs, if it tracks clients or marks them: by its action, or by a fetch such as
/// `sc0_inc_gpc0`.
fn writer<'a>(config: &Config, proxy: &'a Proxy, rule: &'a Rule) -> Option<(Writes<'a>, u64)> {
    let action = config.sources.text(rule.place).split_whitespace().next_back()?;
    let writes = match &rule.action {
        Action::Track { table, .. } => Writes::Table(table.as_deref().unwrap_or(&proxy.name)),
        _ if action.starts_with("sc-") => Writes::Marks,
        _ if expressions(rule).any(marks) => Writes::Marks,
        _ => return None,
    };
    let takes: Vec<_> = rule.takes.iter().map(Expression::text).collect();
    // Several proxies may have the same line.
    Some((writes, digest(&(&proxy.name, writes, action, takes), rule.condition.as_ref())))
}

/// That of a line, and of its condition with all patterns.
fn digest(line: &impl Hash, condition: Option<&Condition>) -> u64 {
    let mut digest = DefaultHasher::new();
    (line, condition.map(Condition::text)).hash(&mut digest);
    for (expression, patterns) in condition.into_iter().flat_map(Condition::tests) {
        (expression.text(), patterns.method()).hash(&mut digest);
        patterns.lists().for_each(|list| list.digest.hash(&mut digest));
    }
    digest.finish()
}
