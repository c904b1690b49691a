//! Reload, operators' overrides, and shutdown.

use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use keepalived_conf::model::global::FlushOnStop;
use notify::mail::MailConfig;
use notify::webhook::WebhookConfig;
use status::api::{Reply, ServerCommand};
use status::balancing::{ALL, Health, ServerPattern, VirtualServer};
use status::{Balancing, Severity};

use crate::balancer::{Balancer, now};
use crate::core::{Input, OperatorCommand, VsKey};
use crate::decode::{Configuration, read};

/// File descriptors needed besides those of checks.
const DESCRIPTORS: u64 = 1024;
/// Maximum number of records of all virtual servers.
const RECORDS: usize = 16_384;
/// Minimum and maximum number of records per virtual server.
const RECORDS_OF_ONE: (usize, usize) = (8, 64);
/// Time for scripts after a release: well within the supervisor's timeout for that.
const LAST_SCRIPTS: Duration = Duration::from_secs(5);

impl Balancer {
    // ---- reload -----------------------------------------------------------------------------

    pub(crate) fn take_over(&mut self, generation: u64, file: File) -> Result<(), String> {
        let before = Some((&self.configuration, &self.core));
        let Configuration { global, plan, worker, notices } =
            read(&file, before, &self.core.mark_numbers(), &mut self.scripts)?;
        self.configuration = file;
        for notice in notices.iter().filter(|notice| !self.notices.contains(notice)) {
            log::warn!("{notice}");
        }
        let had_daemons = !self.wanted_daemons().is_empty();
        self.notices = notices;
        sys::fsafe::set_umask(global.umask);
        role::apply_scheduling(&self.global.checker_process, &global.checker_process, "checker");
        self.global = global;
        self.frame.runs(generation);
        self.set_files(&worker.files);
        // Update FIFOs and files first: the reload's events go to those of the new configuration.
        self.frame.reload_worker(worker);
        self.frame.set_up_mail(MailConfig::of(&self.global), true);
        self.frame.set_up_webhooks(WebhookConfig::of(&self.global.webhooks));
        self.checks.checkers.read_files_again();
        self.names.ask_again();
        self.core.handle(Input::Reload(Box::new(plan)), now());
        self.adjust_limits();
        self.watch_addresses();
        self.await_files();
        self.carry_out();
        // A group's addresses may have changed without its service.
        self.set_marks();
        self.set_daemons(had_daemons);
        // Also unchanged ones: somebody else may have set others.
        self.set_timeouts();
        if !self.kernel.is_open() {
            self.open_ipvs(true);
        }
        self.count_again();
        sys::memory::give_back();
        Ok(())
    }

    /// Adjusts limits to the size of the configuration: file descriptors for checks, and records
    /// per virtual server.
    pub(crate) fn adjust_limits(&mut self) {
        let servers = self.core.plans().flat_map(|plan| &plan.servers);
        let checks = servers.flat_map(|server| server.checks.iter());
        let each = checks.map(|check| if check.keyword() == "MISC_CHECK" { 4_u64 } else { 2 });
        let wanted = DESCRIPTORS + each.sum::<u64>();
        match sys::limits::raise_descriptors(wanted) {
            Ok(limit) if limit < wanted => log::warn!(
                "the open file limit is {limit}, but running all checks at once needs {wanted}; \
                 raise it (LimitNOFILE=, ulimit -n)"
            ),
            Ok(_) => {}
            Err(error) => log::warn!("open file limit: {error}"),
        }
        let (least, most) = RECORDS_OF_ONE;
        self.frame.records.keep((RECORDS / self.core.count().max(1)).clamp(least, most));
        let names: BTreeSet<&str> = self.core.plans().map(|plan| &*plan.label).collect();
        self.frame.records.retain(|name| names.contains(name));
    }

    // ---- operators --------------------------------------------------------------------------

    /// Applies an operator's override to all matching real servers.
    pub(crate) fn order(&mut self, service: &str, server: &str, order: ServerCommand) -> Reply {
        let snapshot = self.names();
        let services = match snapshot.virtual_servers_called(service) {
            Ok(found) => found,
            Err(reason) => return Reply::Error(reason),
        };
        let mut meant = Vec::new();
        let mut refusal = None;
        for service in &services {
            match service.real_servers_called(server) {
                Ok(found) => meant.extend(found.into_iter().map(|real| (*service, real))),
                // If several virtual servers match, some may not have this real server.
                Err(reason) => refusal = Some(reason),
            }
        }
        if meant.is_empty() {
            return Reply::Error(refusal.unwrap_or_else(|| "there is no such server".to_owned()));
        }
        let mut done = Vec::new();
        let mut refused = Vec::new();
        if matches!(order, ServerCommand::Enable) {
            for service in services.iter().filter(|service| means_every_name(server, service)) {
                let Some(key) = self.key_of(service) else { continue };
                for address in self.core.parked(&key) {
                    if self.core.order(&key, address, OperatorCommand::Enable, now()).is_ok() {
                        done.push(format!("{address} of {}", service.name));
                    }
                }
            }
        }
        for (service, real) in meant {
            let Some(key) = self.key_of(service) else { continue };
            let Some(address) = real.address else {
                if matches!(order, ServerCommand::Enable)
                    && self.core.enable_name(&key, &real.name, now())
                {
                    done.push(format!("{} of {}", real.name, service.name));
                } else {
                    refused.push(format!("{} has no address", real.name));
                }
                continue;
            };
            let order = match core_order(order, real, server.trim() == ALL) {
                Ok(Some(order)) => order,
                Ok(None) => {
                    done.push(format!("{} of {} is unchanged", real.name, service.name));
                    continue;
                }
                Err(reason) => {
                    refused.push(reason);
                    continue;
                }
            };
            match self.core.order(&key, address, order, now()) {
                Ok(()) => done.push(format!("{} of {}", real.name, service.name)),
                Err(error) => refused.push(error.to_string()),
            }
            // The name of a server without a protocol, `[203.0.113.1]:none:80`, is no pattern.
            let is_by_name =
                ServerPattern::of(server).address.is_none() && real.name != server.trim();
            if matches!(order, OperatorCommand::Drain { .. } | OperatorCommand::Disable)
                && is_by_name
            {
                self.core.extend_to_name(&key, address);
            }
        }
        self.carry_out();
        self.upkeep.count_at = Some(now().mono);
        done.dedup();
        match (done.is_empty(), refused.is_empty()) {
            (_, true) => {
                let effect = effect_on_clients(order, &services);
                let quorum = lost_quorums(&snapshot, &self.names());
                Reply::Done(format!("{}: {}{effect}{quorum}", verb(order), list(&done)))
            }
            (true, false) => Reply::Error(refused.join("; ")),
            (false, false) => Reply::Error(format!(
                "{}: {}; but {}",
                verb(order),
                list(&done),
                refused.join("; ")
            )),
        }
    }

    fn key_of(&self, service: &VirtualServer) -> Option<VsKey> {
        self.core.plans().find(|plan| *plan.label == *service.name).map(|plan| plan.key.clone())
    }

    /// The state of the matching virtual servers.
    pub(crate) fn servers(&mut self, text: &str) -> Reply {
        let known = self.names();
        match known.virtual_servers_called(text) {
            Ok(found) => {
                let names: BTreeSet<String> = found.into_iter().map(|v| v.name.clone()).collect();
                Reply::Balancing(Box::new(self.snapshot(&names)))
            }
            Err(reason) => Reply::Error(reason),
        }
    }

    /// The records of everything, of a virtual server or of a real server.
    pub(crate) fn history(&self, subject: Option<&str>) -> Vec<status::Record> {
        let Some(subject) = subject else { return self.frame.records.all() };
        let exact = self.frame.records.of(subject);
        if !exact.is_empty() {
            return exact;
        }
        let known = self.names();
        let mut names = BTreeSet::new();
        for service in &known.virtual_servers {
            if service.answers_to(subject) {
                names.insert(service.name.clone());
            }
            for real in service.real_servers.iter().filter(|real| real.answers_to(subject)) {
                names.insert(format!("{} of {}", real.name, service.name));
            }
        }
        // A removed server may still have records.
        let wanted = ServerPattern::of(subject);
        self.frame
            .records
            .all()
            .into_iter()
            .filter(|record| {
                record.subject.as_deref().is_some_and(|about| {
                    names.contains(about)
                        || about.split(" of ").next() == Some(subject)
                        || about.split(" of ").any(|name| {
                            wanted.address.is_some() && ServerPattern::of(name) == wanted
                        })
                        || about.split_once(" of ").is_some_and(|(_, vs)| names.contains(vs))
                })
            })
            .collect()
    }

    // ---- the end ----------------------------------------------------------------------------

    /// Starts a planned stop.
    pub(crate) fn stop(&mut self) {
        if !self.frame.begin_stop(self.global.child_wait_time) {
            return;
        }
        if !self.begun {
            // Nothing was started; `finish` removes what an earlier process left.
            self.stopped = true;
            return;
        }
        let keep = self.frame.launch.options.keep_services;
        self.core.handle(Input::Stop { keep }, now());
    }

    /// Completes a stop after the core has stopped.
    pub(crate) async fn finish(&mut self) {
        self.clear_kernel();
        self.tell_owed_stop();
        // Check scripts may have a lock to remove. The other half of the time is for notifications.
        let within = self.frame.time_for_last_words() / 2;
        let _ = tokio::time::timeout(within, self.checks.checkers.end()).await;
        self.frame.end_threads();
    }

    /// Completes the stop of a process that was killed.
    pub(crate) fn release(&mut self) {
        self.stopped = true;
        if let Ok(ipvs) = (self.ipvs.opener)(false) {
            self.kernel.open(ipvs);
            // It saves which services are ours only when it has added all of them.
            self.kernel.hold(self.core.desired());
        }
        if self.clear_kernel() {
            let text = "Virtual servers removed".to_owned();
            self.frame.note(Severity::Info, None, "released", text, None);
        }
        if self.owes_stop() {
            self.frame.begin_stop(self.global.child_wait_time.min(LAST_SCRIPTS));
            self.tell_owed_stop();
        }
    }

    /// Takes from the kernel what must not outlast the role. Returns whether our services are gone.
    fn clear_kernel(&mut self) -> bool {
        let mut cleared = false;
        if !self.frame.launch.options.keep_services {
            // Removes leftovers of an earlier process, and what could not be removed before.
            cleared = self.clear_table();
            self.clear_marks();
            if self.global.lvs.flush_on_stop == Some(FlushOnStop::All) && self.may_flush() {
                let outcome = self.kernel.flush();
                self.tell_outcome(outcome);
            }
        }
        if !self.wanted_daemons().is_empty() {
            let outcome = self.kernel.set_daemons(Some(Vec::new()));
            self.tell_outcome(outcome);
        }
        cleared
    }
}

/// Whether `text` means all servers that DNS names stand for, and so also those that the last answers lack.
fn means_every_name(text: &str, service: &VirtualServer) -> bool {
    let mut named = service.real_servers.iter().filter(|real| real.found_by.is_some()).peekable();
    let by_name = ServerPattern::of(text).address.is_none() && named.peek().is_some();
    text.trim() == ALL || by_name && named.all(|real| real.answers_to(text))
}

/// Converts an override; `None`: nothing to do. `is_for_all`: the order does not name this server.
fn core_order(
    order: ServerCommand,
    real: &status::balancing::RealServer,
    is_for_all: bool,
) -> Result<Option<OperatorCommand>, String> {
    use status::balancing::Override as Known;
    let advice = if is_for_all { " and remains so" } else { ": enable it" };
    Ok(Some(match order {
        ServerCommand::Weight { weight: Some(weight) } if !is_for_all => {
            OperatorCommand::Weight(weight)
        }
        ServerCommand::Weight { weight } => match (real.order, weight) {
            (Some(Known::Drain { .. }), _) => {
                return Err(format!("{} is drained{advice}", real.name));
            }
            (Some(Known::Disable), _) => {
                return Err(format!("{} is disabled{advice}", real.name));
            }
            (_, Some(weight)) => OperatorCommand::Weight(weight),
            (Some(Known::Weight { .. }), None) => OperatorCommand::Enable,
            (None, None) => return Ok(None),
        },
        ServerCommand::Drain { deadline_ms } => {
            OperatorCommand::Drain { deadline: deadline_ms.map(Duration::from_millis) }
        }
        ServerCommand::Disable => OperatorCommand::Disable,
        ServerCommand::Enable => OperatorCommand::Enable,
    }))
}

/// Explains what happens to the clients of a draining server, where this depends on the scheduler.
fn effect_on_clients(order: ServerCommand, services: &[&VirtualServer]) -> &'static str {
    let uses = |names: &[&str]| {
        services.iter().any(|service| names.contains(&service.settings.scheduler.as_str()))
    };
    match order {
        ServerCommand::Drain { .. } if uses(&["dh"]) => {
            "; the dh scheduler has no fallback: new connections to this server are refused \
             until it is removed (`server disable` removes it at once)"
        }
        ServerCommand::Drain { .. } if uses(&["sh", "mh"]) => {
            "; new connections from its clients go to the other servers"
        }
        _ => "",
    }
}

/// Tells which virtual servers an order has cost their quorum: that also hits the clients of other servers.
fn lost_quorums(before: &Balancing, after: &Balancing) -> String {
    let pairs = before.virtual_servers.iter().zip(&after.virtual_servers);
    let lost = pairs.filter(|(was, is)| was.state == Health::Up && is.state == Health::Down);
    let name = |(_, service): (_, &VirtualServer)| match service.sorry_server {
        Some(_) => format!("{} (its sorry server replaces all real servers)", service.name),
        None => service.name.clone(),
    };
    let names: Vec<String> = lost.map(name).collect();
    if names.is_empty() {
        return String::new();
    }
    format!("; this causes loss of quorum: {}", list(&names))
}

fn verb(order: ServerCommand) -> String {
    match order {
        ServerCommand::Weight { weight: Some(weight) } => format!("weight {weight}"),
        ServerCommand::Weight { weight: None } => "the configured weight".to_owned(),
        ServerCommand::Drain { .. } => "draining".to_owned(),
        ServerCommand::Disable => "disabled".to_owned(),
        ServerCommand::Enable => "enabled".to_owned(),
    }
}

/// The first names, and the number of the others.
fn list(names: &[String]) -> String {
    const SHOWN: usize = 4;
    match names.len().checked_sub(SHOWN + 1) {
        None => names.join(", "),
        Some(more) => format!("{} and {} more", names[..SHOWN].join(", "), more + 1),
    }
}
