//! Selects the state changes of instances and groups that send an e-mail (`smtp_alert`).

use std::collections::HashSet;

use keepalived_conf::model::Model;
use notify::mail::{Mail, text};
use vrrp::{Notify, NotifyKind, Subject};

/// The instances and groups with mail alerts.
#[derive(Debug, Default)]
pub(super) struct Alerts {
    instances: HashSet<String>,
    groups: HashSet<String>,
    /// `no_email_faults`
    no_faults: bool,
}

impl Alerts {
    pub(super) fn of(model: &Model) -> Self {
        let instances = model.vrrp.iter().filter(|i| i.smtp_alert);
        let groups = model.sync_groups.iter().filter(|g| g.smtp_alert);
        Self {
            instances: instances.map(|i| i.name.text.clone()).collect(),
            groups: groups.map(|g| g.name.text.clone()).collect(),
            no_faults: model.global.mail.no_faults,
        }
    }

    /// Includes removed instances, whose last change is mailed too.
    pub(super) fn with_removed_of(mut self, old: &Self, model: &Model) -> Self {
        let known: HashSet<&str> = model.vrrp.iter().map(|i| &*i.name).collect();
        let removed = old.instances.iter().filter(|name| !known.contains(name.as_str()));
        self.instances.extend(removed.cloned());
        let known: HashSet<&str> = model.sync_groups.iter().map(|g| &*g.name).collect();
        let removed = old.groups.iter().filter(|name| !known.contains(name.as_str()));
        self.groups.extend(removed.cloned());
        self
    }

    pub(super) fn any(&self) -> bool {
        !self.instances.is_empty() || !self.groups.is_empty()
    }

    /// The mail for a notification, if configured.
    pub(super) fn alert(&self, notify: &Notify) -> Option<Mail> {
        let (name, kind) = (&notify.name, notify.kind);
        if matches!(kind, NotifyKind::Fault | NotifyKind::Removed) && self.no_faults {
            return None;
        }
        match notify.subject {
            Subject::Instance if self.instances.contains(name) => text::instance(name, kind),
            Subject::Group if self.groups.contains(name) => text::group(name, kind),
            Subject::Instance | Subject::Group => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn model(text: &str) -> Model {
        let global =
            "global_defs {\n smtp_server 192.0.2.25\n notification_email {\n a@b.example\n }\n";
        let loaded = keepalived_conf::load_text(
            &format!("{global}{text}"),
            &keepalived_conf::Options::default(),
        );
        keepalived_conf::lower::lower(&loaded.tree, &keepalived_conf::lower::BuiltinNames).model
    }

    fn instance(name: &str, vrid: u8, more: &str) -> String {
        format!(
            "vrrp_instance {name} {{\n interface eth0\n virtual_router_id {vrid}\n{more}\n \
             virtual_ipaddress {{\n 198.51.100.{vrid}\n }}\n}}\n"
        )
    }

    fn entered(name: &str, kind: NotifyKind) -> Notify {
        Notify {
            subject: Subject::Instance,
            router: None,
            name: name.to_owned(),
            kind,
            priority: 100,
        }
    }

    #[test]
    fn only_state_changes_with_smtp_alert_are_mailed() {
        let (a, b) = (instance("A", 1, "smtp_alert"), instance("B", 2, ""));
        let alerts = Alerts::of(&model(&format!("}}\n{a}{b}")));
        let mail = alerts.alert(&entered("A", NotifyKind::Master)).unwrap();
        assert_eq!(mail.subject, "VRRP Instance A - Entering MASTER state");
        assert!(alerts.alert(&entered("A", NotifyKind::Fault)).is_some());
        assert!(alerts.alert(&entered("B", NotifyKind::Master)).is_none());
        assert!(alerts.alert(&entered("A", NotifyKind::MasterRxLowerPri)).is_none());
    }

    #[test]
    fn no_email_faults_suppresses_only_faults() {
        let a = instance("A", 1, "smtp_alert");
        let alerts = Alerts::of(&model(&format!("no_email_faults\n}}\n{a}")));
        assert!(alerts.alert(&entered("A", NotifyKind::Fault)).is_none());
        assert!(alerts.alert(&entered("A", NotifyKind::Backup)).is_some());
    }

    #[test]
    fn removed_instance_sends_a_last_alert() {
        let (a, b) = (instance("A", 1, "smtp_alert"), instance("B", 2, "smtp_alert"));
        let old = Alerts::of(&model(&format!("}}\n{a}{b}")));
        // A is removed, and B loses `smtp_alert`.
        let new = model(&format!("}}\n{}", instance("B", 2, "")));
        let alerts = Alerts::of(&new).with_removed_of(&old, &new);
        assert!(alerts.alert(&entered("A", NotifyKind::Deleted)).is_some());
        assert!(alerts.alert(&entered("B", NotifyKind::Master)).is_none());
    }
}
