//! The quorum: decides whether a virtual server is up, and whether its sorry server is in use.

use super::engine::Core;
use super::event::{EventKind, Notice, Quorum};
use super::server::{Check, VirtualServer};
use super::text;
use keepalived_conf::model::checker::CheckerKind;
use notify::event::Subject;
use notify::mail;
use notify::mail::text::QuorumCause;

impl Core {
    /// Updates the quorum of a virtual server. `initial`: at the start or after a reload.
    ///
    /// It is gained at `quorum + hysteresis`, and lost below `quorum - hysteresis` or when the
    /// total weight is 0. It stays unchanged while a DNS name or a tracked file is unknown
    /// ([`Core::awaits_results`]): otherwise a start or reload could briefly activate the sorry
    /// server, or report a quorum that is lost at once.
    pub(super) fn update_quorum(&mut self, v: usize, initial: bool) {
        self.resolve_unable_checks(v);
        let vs = &self.virtual_servers[v];
        let awaited = self.awaits_results(vs);
        if awaited && !vs.begun {
            return;
        }
        let have = vs.weight();
        let (quorum, hysteresis) = vs.quorum();
        let needed = Quorum { have, quorum, hysteresis, initial };
        let enough = u64::from(quorum) + u64::from(hysteresis);
        let is_short = have == 0 || have < u64::from(quorum - hysteresis);
        let first = !vs.begun;
        // Results that are known early give the same state as if they had arrived just after their server was added.
        let reached = if !vs.up && have < enough { vs.assumed_weight() } else { have };
        let gained = !awaited && !vs.up && reached >= enough && !is_short;
        let lost = !awaited && is_short && (vs.up || first && reached >= enough);
        let vs = &mut self.virtual_servers[v];
        vs.begun = true;
        if !awaited {
            vs.servers.iter_mut().for_each(|server| server.is_new = false);
        }
        let released_replaced = !awaited && !std::mem::take(&mut vs.dns.replaced).is_empty();
        vs.dns.free_if_empty();
        if gained {
            vs.up = true;
            vs.starting = false;
            self.emit_quorum_event(v, Quorum { have: reached, ..needed }, true);
        } else if lost {
            vs.up = false;
            self.emit_quorum_event(v, needed, false);
        } else if initial && vs.is_sorry() && vs.shown_sorry.is_none() {
            self.emit_quorum_event(v, needed, false);
        }
        if self.emit_sorry_events(v) || first || gained || lost || released_replaced {
            self.touch(v);
        }
    }

    /// Whether information about its servers is expected soon: the addresses of a name, or the
    /// value of a `FILE_CHECK`'s file, which is reported without a probe, unless `ha_suspend`
    /// suspends the check.
    pub(super) fn awaits_results(&self, vs: &VirtualServer) -> bool {
        let file = |check: &Check| {
            !check.has_run && matches!(check.plan.checker.kind, CheckerKind::File(_))
        };
        vs.plan.named && vs.plan.servers.iter().any(|server| self.is_awaited(server))
            || vs.plan.suspend_without.is_none()
                && vs.servers.iter().any(|server| server.checks.iter().any(file))
    }

    fn emit_quorum_event(&mut self, v: usize, needed: Quorum, up: bool) {
        let kind = if up { EventKind::QuorumGained(needed) } else { EventKind::QuorumLost(needed) };
        let cause = if needed.initial { QuorumCause::Starting } else { QuorumCause::Changed };
        let notice = self.service_notice(v, up, cause, needed.have);
        let now = self.now;
        let vs = &mut self.virtual_servers[v];
        vs.since = now;
        vs.cause = text::quorum_cause(&needed, up).as_str().into();
        self.event(v, None, kind, Some(notice));
    }

    /// Emits events if the sorry server's use changed. Returns whether it did.
    fn emit_sorry_events(&mut self, v: usize) -> bool {
        let vs = &mut self.virtual_servers[v];
        let sorry = vs.plan.sorry.as_ref().filter(|_| vs.is_sorry());
        let sorry = sorry.map(|sorry| (sorry.name.clone(), sorry.inhibit));
        if sorry.as_ref().map(|(name, _)| name) == vs.shown_sorry.as_ref().map(|(name, _)| name) {
            return false;
        }
        let before = std::mem::replace(&mut vs.shown_sorry, sorry.clone());
        let replaced = before.is_some() && sorry.is_some();
        if let Some((sorry, inhibit)) = before {
            let sorry = sorry.to_string();
            self.event(v, None, EventKind::SorryServerOut { sorry, inhibit }, None);
            if !replaced {
                self.event(v, None, EventKind::PoolAdded, None);
            }
        }
        if let Some((sorry, inhibit)) = sorry {
            let sorry = sorry.to_string();
            self.event(v, None, EventKind::SorryServerIn { sorry, inhibit }, None);
            if !replaced {
                self.event(v, None, EventKind::PoolRemoved, None);
            }
        }
        true
    }

    /// The notifications of a virtual server's state change.
    pub(super) fn service_notice(
        &self,
        v: usize,
        up: bool,
        cause: QuorumCause,
        have: u64,
    ) -> Notice {
        let vs = &self.virtual_servers[v];
        let plan = &vs.plan;
        let have = i64::try_from(have).unwrap_or(i64::MAX);
        let mail = plan.model.smtp_alert.then(|| {
            let (quorum, hysteresis) = vs.quorum();
            mail::text::virtual_server(&plan.name, up, cause, quorum, hysteresis, have)
        });
        Notice {
            subject: Subject::VirtualServer(plan.name.to_string()),
            up,
            script: if up { plan.quorum_up } else { plan.quorum_down },
            fifo: true,
            mail,
        }
    }
}
