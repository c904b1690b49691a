//! Follows the DNS name of a `server-template` without a count. Each change of the record set is one generation;
//! [`proxy_core::build::instances`] decides what it contains.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use control::Severity;
use haproxy_cfg::States;
use haproxy_cfg::model::section::Resolvers;
use haproxy_cfg::model::server::Server;
use haproxy_cfg::model::{Config, Name, Proxy};
use proxy_core::build::instances::{self, Difference, MAX_INSTANCES, Records, Service, dns_name};
use proxy_core::logger::level;
use proxy_core::state::events::event;
use proxy_core::state::health::log_event;
use proxy_core::state::{Generation, Process};
use proxy_io::clock::{self, Millis};
use sorting::Arrange as _;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::lookup::Round;
use super::{Families, Lookups, POLL_INTERVAL, Record, ResolveError, Targets, log_unusable, order};
use crate::running::{Running, Started};

/// How long a start or reload waits for the records of new templates.
const FIRST_WAIT: Duration = Duration::from_secs(2);
/// How many of their names are queried at the same time.
const MAX_CONCURRENT_NAMES: usize = 64;
/// The pause before a change is tried again because another one was in progress.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// How many servers a log line names for each kind of change.
const NAMED: usize = 3;

/// The templates of the enabled backends, each with its backend and its `resolvers` section.
fn templates(config: &Config) -> impl Iterator<Item = (&Proxy, &Server, &Resolvers)> {
    config.proxies.iter().filter(|proxy| !proxy.disabled).flat_map(move |proxy| {
        proxy.server_lines().filter(|it| it.is_template()).filter_map(move |template| {
            let name = template.resolvers.as_ref()?;
            Some((&**proxy, &**template, config.resolvers.iter().find(|it| it.name == *name)?))
        })
    })
}

fn families(template: &Server, section: &Resolvers) -> Families {
    Families { order: order(section, template.prefer_ipv4), both: false }
}

/// The records of a response, with one address for each SRV target.
fn locate(
    targets: &mut Targets,
    records: Vec<Record>,
    (template, section): (&Server, &Resolvers),
    now: Millis,
) -> impl Iterator<Item = instances::Record> + use<> {
    targets.locate(records, &template.prefer_nets, &section.hold, now).into_iter().map(|it| {
        let service = it.host.zip(it.service);
        let service = service.map(|(target, (port, weight))| Service { target, port, weight });
        instances::Record { ip: it.ip, service }
    })
}

/// The records with which new templates start, by backend and template name. Without them the first clients would find
/// an empty backend.
#[derive(Default)]
pub(crate) struct FirstRecords(HashMap<[Name; 2], Vec<instances::Record>>);

impl FirstRecords {
    /// Takes the records from the `states` of the previous worker, else from DNS, else from state files.
    pub(crate) fn at_start(config: &Config, process: &Process, states: Option<&str>) -> Self {
        let (mut found, mut missing) = (Self::default(), templates(config).collect());
        found.load(&mut missing, || States::parse(states.unwrap_or_default()));
        found.query(&mut missing, process);
        found.load(&mut missing, || States::of(config));
        found
    }

    /// Like [`Self::at_start`], for the names that the generation `before` does not follow.
    pub(crate) fn at_reload(config: &Config, before: &Generation) -> Self {
        let is_new = |(proxy, template, _): &Line<'_>| {
            instances::inherited(before, &proxy.name, template).is_none()
        };
        let (mut found, mut missing) =
            (Self::default(), templates(config).filter(is_new).collect());
        found.query(&mut missing, &before.process);
        found.load(&mut missing, || States::of(config));
        found
    }

    /// Replaces the templates of a configuration with their instances. Those of the generation `before` stay.
    pub(crate) fn expand(mut self, config: &mut Config, before: Option<&Generation>) {
        instances::expand(config, |backend, template| {
            let inherited = before.and_then(|it| instances::inherited(it, backend, template));
            let first = || self.0.remove(&[backend.into(), Arc::clone(&template.name)]);
            inherited.or_else(first).unwrap_or_default()
        });
    }

    /// Stores the records of a template, and returns whether there are any.
    fn insert(&mut self, (proxy, template, _): &Line<'_>, records: Vec<instances::Record>) -> bool {
        let has_any = !records.is_empty();
        self.0.insert([&proxy.name, &template.name].map(Arc::clone), records);
        has_any
    }

    /// Takes the records of the `missing` templates from saved states.
    fn load<'a>(&mut self, missing: &mut Vec<Line<'_>>, states: impl FnOnce() -> States<'a>) {
        if missing.is_empty() {
            return;
        }
        let (states, mut by_backend) = (states(), HashMap::<_, Vec<_>>::new());
        for [backend, server] in states.servers() {
            by_backend.entry(backend).or_default().push(server);
        }
        missing.retain(|line @ (proxy, template, _)| {
            let servers = by_backend.get(&*proxy.name).into_iter().flatten();
            let saved = |server: &&str| {
                instances::Record::saved(template, server, states.line(&proxy.name, server)?)
            };
            !self.insert(line, servers.filter_map(saved).collect())
        });
    }

    /// Queries the names of the `missing` templates, for at most [`FIRST_WAIT`].
    fn query(&mut self, missing: &mut Vec<Line<'_>>, process: &Process) {
        if missing.is_empty() {
            return;
        }
        // Any error occurs again in the template's task, which reports it.
        let Ok(runtime) = proxy_io::runtime::runtime() else { return };
        let mut responses = runtime.block_on(async {
            let (lookups, deadline) = (Lookups::default(), Instant::now() + FIRST_WAIT);
            let (mut queries, permits) =
                (JoinSet::new(), Rc::new(Semaphore::new(MAX_CONCURRENT_NAMES)));
            for (index, (_, template, section)) in missing.iter().enumerate() {
                let lookup = lookups.get_or_create(process, section, dns_name(template), true);
                let Ok(lookup) = lookup else { continue };
                let (families, permits) = (families(template, section), Rc::clone(&permits));
                queries.spawn_local(async move {
                    let _permit = permits.acquire().await;
                    (index, lookup.query_all(families, &[], &Default::default()).await)
                });
            }
            let mut responses = vec![Vec::new(); missing.len()];
            while let Ok(Some(response)) = timeout_at(deadline, queries.join_next()).await {
                if let Ok((index, Ok(records))) = response {
                    responses[index] = records;
                }
            }
            responses.into_iter()
        });
        missing.retain(|line @ (_, template, section)| {
            let records = responses.next().unwrap_or_default();
            let located = locate(&mut Targets::default(), records, (template, section), 0);
            !self.insert(line, located.collect())
        });
    }
}

/// An item of [`templates`].
type Line<'a> = (&'a Proxy, &'a Server, &'a Resolvers);

/// The task of one template. It continues across reloads while its names and its `resolvers` section stay the same.
pub(crate) struct Follower {
    running: Arc<dyn Running>,
    backend: Name,
    /// The line as of `loaded_id`.
    template: Server,
    section: Resolvers,
    /// The [`Generation::loaded_id`] whose instances are in `known`.
    loaded_id: Option<u64>,
    known: KnownRecords,
    targets: Targets,
    /// When the name last resolved.
    last_valid: Millis,
    /// Why the last round failed.
    failure: Option<ResolveError>,
    /// The backend may differ from `known`, or has servers that drain.
    is_unsettled: bool,
}

/// The tasks for the templates of a generation.
pub(crate) fn followers(generation: &Generation) -> impl Iterator<Item = Follower> {
    templates(&generation.config).filter_map(|(proxy, template, section)| {
        Some(Follower {
            running: Arc::clone(generation.process.extension::<Started>().0.get()?),
            backend: Arc::clone(&proxy.name),
            template: template.clone(),
            section: section.clone(),
            loaded_id: None,
            known: KnownRecords::default(),
            targets: Targets::default(),
            last_valid: 0,
            failure: None,
            is_unsettled: false,
        })
    })
}

impl Follower {
    /// The backend, the template's name and the DNS name.
    pub(crate) fn key(&self) -> (Name, Name, String) {
        let name = dns_name(&self.template).to_owned();
        (Arc::clone(&self.backend), Arc::clone(&self.template.name), name)
    }

    /// The `resolvers` section to query.
    pub(crate) fn section(&self) -> &Resolvers {
        &self.section
    }

    /// Resolves the name periodically, and makes the backend follow it.
    pub(crate) async fn follow(mut self, lookups: Rc<Lookups>) {
        let lookup = {
            let (generation, name) = (self.running.generation(), dns_name(&self.template));
            let Some(proxy) = generation.backend(&self.backend) else { return };
            match lookups.get_or_create(&generation.process, &self.section, name, true) {
                Ok(lookup) => lookup,
                Err(error) => return log_unusable(&generation, proxy, &self.section, &error),
            }
        };
        let mut last_round = None;
        while self.follow_reload() {
            let families = families(&self.template, &self.section);
            let Round { records, ended, due } = lookup.next(families, last_round).await;
            last_round = Some(ended);
            if !self.follow_reload() {
                return;
            }
            self.take_result(records);
            // A reload starts the next round early.
            while self.loaded_id == Some(self.running.generation().loaded_id) {
                let is_done = !self.is_unsettled || self.try_apply();
                if !is_done {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                let until = due.min(Instant::now() + POLL_INTERVAL);
                sleep_until(until).await;
                if until == due {
                    break;
                }
            }
        }
    }

    /// This task's template in a generation.
    fn template_in<'a>(&self, generation: &'a Generation) -> Option<&'a Server> {
        let proxy = Some(generation.backend(&self.backend)?).filter(|it| !it.config.disabled)?;
        let own = &self.template;
        let is_same = |it: &&Arc<Server>| {
            (&it.name, dns_name(it), &it.resolvers) == (&own.name, dns_name(own), &own.resolvers)
        };
        proxy.config.server_templates.iter().find(is_same).map(|it| &**it)
    }

    /// Takes over the template and the instances of a newly loaded configuration. `false`: this task is obsolete.
    fn follow_reload(&mut self) -> bool {
        let generation = self.running.generation();
        if self.loaded_id.replace(generation.loaded_id) == Some(generation.loaded_id) {
            return true;
        }
        let Some(template) = self.template_in(&generation) else { return false };
        self.template = template.clone();
        let now = clock::tick();
        // `hold` starts for the first servers.
        if self.known.records.is_empty() {
            self.last_valid = now;
            for record in
                instances::inherited(&generation, &self.backend, template).unwrap_or_default()
            {
                if let Some(service) = &record.service {
                    self.targets.0.insert(format!("{}.", service.target), (record.ip, now));
                }
                self.known.insert(record.server_name(template), record, now);
            }
        }
        self.is_unsettled = true;
        generation.config.resolvers.contains(&self.section)
    }

    /// Updates the known records from the result of a round, by the rules of `hold`.
    fn take_result(&mut self, result: Result<Rc<[Record]>, ResolveError>) {
        let (now, failure) = (clock::tick(), result.as_ref().err().copied());
        if std::mem::replace(&mut self.failure, failure) != failure {
            self.report_failure();
        }
        let (template, hold) = (&self.template, &self.section.hold);
        match result {
            Ok(records) => {
                self.last_valid = now;
                let found =
                    locate(&mut self.targets, records.to_vec(), (template, &self.section), now);
                let named = found.map(|it| (it.server_name(template), it));
                self.is_unsettled |= self.known.update(named.collect(), hold.obsolete, now);
            }
            Err(error) if now - self.last_valid >= clock::span(Some(error.hold(hold))) => {
                self.is_unsettled |= self.known.update(Records::new(), Duration::ZERO, now);
            }
            Err(_) => {}
        }
    }

    /// Makes the backend match the known records. `false`: another change is in progress.
    fn try_apply(&mut self) -> bool {
        let (mut applied, mut is_unsettled) = (None, false);
        let is_done = self.running.try_derive(&mut |generation| {
            // A command may have given the template other certificates.
            let template = self.template_in(generation)?;
            let index = generation.backend_index(&self.backend)?;
            let proxy = &generation.proxies[index];
            let is_busy = |name: &str| proxy.server(name).is_some_and(|it| proxy.has_requests(it));
            let difference =
                Difference::between(&proxy.config, template, &self.known.records, is_busy);
            let Some(mut difference) = difference else {
                is_unsettled = proxy.config.servers.iter().any(|it| it.is_removed());
                return None;
            };
            is_unsettled = difference.servers.iter().any(|it| it.is_removed());
            let mut config = (*generation.config).clone();
            Arc::make_mut(&mut config.proxies[index]).servers =
                difference.servers.drain(..).collect();
            applied = Some(difference);
            Some(config)
        });
        self.is_unsettled = is_unsettled || !is_done;
        if let Some(difference) = applied {
            self.report_change(&difference);
        }
        is_done
    }

    /// Logs one line for a change of the record set.
    fn report_change(&self, Difference { added, removed, changed, .. }: &Difference) {
        let parts = [("added", added), ("removed", removed), ("changed", changed)];
        let parts =
            parts.into_iter().filter(|(_, names)| !names.is_empty()).map(|(verb, names)| {
                let first = names[..names.len().min(NAMED)].join(", ");
                match names.len().saturating_sub(NAMED) {
                    0 => format!("{verb} {first}"),
                    more => format!("{verb} {first} and {more} more"),
                }
            });
        let parts: Vec<_> = parts.collect();
        if !parts.is_empty() {
            let (name, count) = (dns_name(&self.template), self.known.records.len());
            let noun = if count == 1 { "server" } else { "servers" };
            let text = format!("{name} now gives {count} {noun}: {}", parts.join("; "));
            self.report(Severity::Info, "servers-changed", &text);
        }
    }

    /// Logs that the name has started to fail, fails differently, or resolves again.
    fn report_failure(&self) {
        let name = dns_name(&self.template);
        let Some(error) = self.failure else {
            return self.report(Severity::Info, "dns-recovered", &format!("{name} resolves again"));
        };
        let mut text = format!("{name} does not resolve ({})", error.text());
        if error == ResolveError::Truncated {
            text += "; allow TCP to the name servers";
        }
        self.report(Severity::Warning, "dns-failed", &text);
    }

    fn report(&self, severity: Severity, kind: &str, text: &str) {
        let generation = self.running.generation();
        let Some(proxy) = generation.backend(&self.backend) else { return };
        let level = if severity == Severity::Info { level::NOTICE } else { level::WARNING };
        log_event(&generation, proxy, level, &format!("Backend {}: {text}.", self.backend));
        generation.process.events.report(|| event(severity, Some(&self.backend), kind, text, None));
    }
}

/// The records that should have a server.
#[derive(Default)]
struct KnownRecords {
    records: Records,
    /// When each was last in a response.
    seen: BTreeMap<Name, Millis>,
}

impl KnownRecords {
    fn insert(&mut self, name: Name, record: instances::Record, seen: Millis) {
        self.seen.insert(Arc::clone(&name), seen);
        self.records.insert(name, record);
    }

    /// Takes the records of a response. One that it lacks stays for `hold` (`hold obsolete`), as far as
    /// [`MAX_INSTANCES`] allows. Returns whether the records have changed.
    fn update(&mut self, records: Records, hold: Duration, now: Millis) -> bool {
        let seen = records.keys().map(|name| (Arc::clone(name), now)).collect();
        let before = std::mem::replace(self, Self { records, seen });
        let missing = before.seen.iter().filter(|(name, seen)| {
            u128::from(now.saturating_sub(**seen)) < hold.as_millis()
                && !self.records.contains_key(*name)
        });
        let mut held: Vec<_> = missing.collect();
        held.arrange_by_key(|(_, seen)| std::cmp::Reverse(**seen));
        held.truncate(MAX_INSTANCES.saturating_sub(self.records.len()));
        for (name, seen) in held {
            self.insert(Arc::clone(name), before.records[name].clone(), *seen);
        }
        self.records != before.records
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(numbers: std::ops::Range<u32>) -> Records {
        let record =
            |number: u32| instances::Record { ip: number.to_be_bytes().into(), service: None };
        numbers.map(|number| (number.to_string().into(), record(number))).collect()
    }

    #[test]
    fn a_missing_record_stays_during_hold_obsolete_and_within_the_limit() {
        let (mut known, hold) = (KnownRecords::default(), Duration::from_secs(5));
        assert!(known.update(records(1..3), hold, 0));
        assert!(!known.update(records(2..3), hold, 4999));
        assert!(known.update(records(2..3), hold, 5000));
        assert_eq!(known.records, records(2..3));
        known.update(records(3..4001), hold, 6000);
        known.update(records(5000..9000), hold, 7000);
        assert_eq!(known.records.len(), MAX_INSTANCES);
        assert!(records(5000..9000).keys().all(|name| known.records.contains_key(name)));
    }
}
