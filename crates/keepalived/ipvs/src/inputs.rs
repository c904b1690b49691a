//! Handles inputs: supervisor commands, check results, addresses, reports from other threads and
//! client requests.

use control::Severity;
use control::api::{Reply, Request, ServerRequest};
use control::balancing::ALL;
use role::{ClientRequest, RoleCommand};

use crate::addresses::Change;
use crate::balancer::{Balancer, now};
use crate::core::Input;

/// Maximum number of results per turn, so that timers and clients are not delayed.
const MAX_PER_TURN: usize = 4096;

impl Balancer {
    // ---- commands ---------------------------------------------------------------------------

    pub(crate) fn handle_commands(&mut self) {
        while let Some(command) = self.frame.next_command() {
            match command {
                RoleCommand::Stop => self.stop(),
                RoleCommand::Reload { generation, configuration } => {
                    let outcome = self.reload(generation, configuration);
                    self.frame.reloaded(generation, outcome);
                }
                RoleCommand::ReloadRefused => {}
                RoleCommand::EndChecks => {
                    self.checks.checkers.interrupt_scripts();
                    self.ends_checks = true;
                }
                RoleCommand::Replaced => self.checks.checkers.interrupt_scripts(),
                RoleCommand::Dump(what) => self.dump(what),
                RoleCommand::Session { name, up } => self.checks.checkers.bfd_state(&name, up),
                RoleCommand::Orphaned => {
                    self.orphaned = true;
                    if !self.frame.is_stopping() {
                        let text =
                            "the supervisor has exited; stopping the virtual servers".to_owned();
                        self.frame.record_event(Severity::Error, None, "orphaned", text, None);
                    }
                    self.stop();
                }
            }
        }
    }

    // ---- checks and addresses ---------------------------------------------------------------

    /// Handles all pending events of checks.
    pub(crate) fn handle_check_events(&mut self, first: ipvs_checks::Event) {
        self.handle_check_event(first);
        for _ in 1..MAX_PER_TURN {
            let Some(event) = self.checks.pending_event() else { break };
            self.handle_check_event(event);
        }
    }

    fn handle_check_event(&mut self, event: ipvs_checks::Event) {
        if let Some(input) = self.checks.result(event) {
            self.core.handle(input, now());
        }
    }

    pub(crate) fn addresses_changed(&mut self, changes: Vec<Change>) {
        for (ip, present) in changes {
            self.core.handle(Input::Address { ip, present }, now());
        }
    }

    // ---- the other threads ------------------------------------------------------------------

    pub(crate) fn handle_threads(&mut self) {
        self.take_file_values();
        while let Some(call) = self.frame.next_call::<ServerRequest>() {
            if call.request == ClientRequest::Own(ServerRequest::Retry) {
                self.frame.record_command(None, "reopen IPVS", call.by);
            }
            let reply = match call.request {
                ClientRequest::Common(Request::History { subject }) => {
                    Reply::Records(self.history(subject.as_deref()))
                }
                ClientRequest::Common(_) => {
                    self.reply_with_full_status(call.reply_to);
                    continue;
                }
                ClientRequest::Own(ServerRequest::Servers { virtual_server }) => {
                    match virtual_server.as_deref().filter(|text| *text != ALL) {
                        Some(text) => self.servers(text),
                        None => {
                            self.reply_with_full_status(call.reply_to);
                            continue;
                        }
                    }
                }
                ClientRequest::Own(ServerRequest::States { target, connections }) => {
                    self.states(target.as_ref(), connections)
                }
                ClientRequest::Own(ServerRequest::Overrides) => self.read_overrides(),
                ClientRequest::Own(ServerRequest::Retry) if self.kernel.is_open() => {
                    self.retry_refused();
                    self.kernel.restart_drift_check();
                    self.check_drift();
                    Reply::Done("IPVS is available; the table was checked".to_owned())
                }
                ClientRequest::Own(ServerRequest::Retry) => {
                    self.ipvs.waiting.push(call.reply_to);
                    self.open_ipvs(true);
                    continue;
                }
            };
            // The client may have disconnected.
            let _ = call.reply_to.try_send(reply);
        }
    }
}
