//! Reload, queries for some servers, and shutdown.

use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;

use control::Severity;
use control::api::Reply;
use control::balancing::ServerPattern;
use journal::webhook::WebhookConfig;
use keepalived_conf::model::global::FlushOnStop;
use notify::mail::MailConfig;

use crate::balancer::{Balancer, now};
use crate::core::Input;
use crate::decode::{Configuration, read};

/// File descriptors needed besides those of checks.
const DESCRIPTORS: u64 = 1024;
/// Maximum number of records of all virtual servers.
const MAX_RECORDS: usize = 16_384;
/// Minimum and maximum number of records per virtual server.
const RECORDS_PER_SERVER: (usize, usize) = (8, 64);
/// Time for scripts after a release: well within the supervisor's timeout for that.
const RELEASE_SCRIPT_TIMEOUT: Duration = Duration::from_secs(5);

impl Balancer {
    // ---- reload -----------------------------------------------------------------------------

    pub(crate) fn reload(&mut self, generation: u64, file: File) -> Result<(), String> {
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
        self.frame.set_generation(generation);
        self.set_files(&worker.files);
        // Update FIFOs and files first: the reload's events go to those of the new configuration.
        self.frame.reload_worker(worker);
        self.frame.set_up_mail(MailConfig::of(&self.global), true);
        self.frame.set_up_webhooks(WebhookConfig::of(&self.global.webhooks));
        self.checks.checkers.read_files_again();
        self.names.refresh_all();
        self.core.handle(Input::Reload(Box::new(plan)), now());
        self.adjust_limits();
        self.watch_addresses();
        self.await_files();
        self.carry_out();
        // A group's addresses may have changed without its service.
        self.set_marks();
        self.set_daemons(had_daemons);
        // Set unchanged timeouts too: another program may have changed them.
        self.set_timeouts();
        if !self.kernel.is_open() {
            self.open_ipvs(true);
        }
        self.schedule_count();
        sys::memory::release_unused();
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
        let (min, max) = RECORDS_PER_SERVER;
        self.frame.records.keep((MAX_RECORDS / self.core.count().max(1)).clamp(min, max));
        let names: BTreeSet<&str> = self.core.plans().map(|plan| &*plan.label).collect();
        self.frame.records.retain(|name| names.contains(name));
    }

    // ---- queries ----------------------------------------------------------------------------

    /// The state of the matching virtual servers.
    pub(crate) fn servers(&mut self, text: &str) -> Reply {
        let known = self.names();
        match known.select_virtual_servers(text) {
            Ok(found) => {
                let names: BTreeSet<String> = found.into_iter().map(|v| v.name.clone()).collect();
                Reply::Balancing(Box::new(self.snapshot(&names)))
            }
            Err(reason) => Reply::Error(reason),
        }
    }

    /// The records of everything, of a virtual server or of a real server.
    pub(crate) fn history(&self, subject: Option<&str>) -> Vec<control::Record> {
        let Some(subject) = subject else { return self.frame.records.all() };
        let exact = self.frame.records.of(subject);
        if !exact.is_empty() {
            return exact;
        }
        let known = self.names();
        let mut names = BTreeSet::new();
        for service in &known.virtual_servers {
            if service.matches_name(subject) {
                names.insert(service.name.clone());
            }
            for real in service.real_servers.iter().filter(|real| real.matches_name(subject)) {
                names.insert(format!("{} of {}", real.name, service.name));
            }
        }
        // A removed server may still have records.
        let wanted = ServerPattern::parse(subject);
        self.frame
            .records
            .all()
            .into_iter()
            .filter(|record| {
                record.subject.as_deref().is_some_and(|about| {
                    names.contains(about)
                        || about.split(" of ").next() == Some(subject)
                        || about.split(" of ").any(|name| {
                            wanted.address.is_some() && ServerPattern::parse(name) == wanted
                        })
                        || about.split_once(" of ").is_some_and(|(_, vs)| names.contains(vs))
                })
            })
            .collect()
    }

    // ---- shutdown ---------------------------------------------------------------------------

    /// Starts a planned stop.
    pub(crate) fn stop(&mut self) {
        if !self.frame.begin_stop(self.global.child_wait_time) {
            return;
        }
        if !self.started {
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
        self.send_missed_stop_notifications();
        // Check scripts may have a lock to remove. The other half of the time is for notifications.
        let within = self.frame.flush_timeout() / 2;
        let _ = tokio::time::timeout(within, self.checks.checkers.end()).await;
        self.frame.end_threads();
    }

    /// Completes the stop of a process that was killed.
    pub(crate) fn release(&mut self) {
        self.stopped = true;
        if let Ok(ipvs) = (self.ipvs.opener)(false) {
            self.kernel.open(ipvs);
            // The killed process may not have saved its services yet: it does so only after adding all of them.
            self.kernel.hold(self.core.desired());
        }
        if self.clear_kernel() {
            let text = "Virtual servers removed".to_owned();
            self.frame.record_event(Severity::Info, None, "released", text, None);
        }
        if self.has_missed_stop_notifications() {
            self.frame.begin_stop(self.global.child_wait_time.min(RELEASE_SCRIPT_TIMEOUT));
            self.send_missed_stop_notifications();
        }
    }

    /// Removes from the kernel what must not outlive the role. Returns whether our services are gone.
    fn clear_kernel(&mut self) -> bool {
        let mut cleared = false;
        if !self.frame.launch.options.keep_services {
            // Removes leftovers of an earlier process, and what could not be removed before.
            cleared = self.clear_table();
            self.clear_marks();
            if self.global.lvs.flush_on_stop == Some(FlushOnStop::All) && self.may_flush() {
                let outcome = self.kernel.flush();
                self.report_outcome(outcome);
            }
        }
        if !self.wanted_daemons().is_empty() {
            let outcome = self.kernel.set_daemons(Some(Vec::new()));
            self.report_outcome(outcome);
        }
        cleared
    }
}
