//! Subjects and bodies of alerts, identical to those of Keepalived 2.2.7, because mail filters
//! search for them. The `[router_id]` prefix is added when the message is formatted.

use keepalived_conf::model::checker::CheckerKind;

use super::Mail;
use crate::event::NotifyKind;

/// A state change of a `vrrp_instance`; `None` for other notifications, which are not mailed.
///
/// A removed instance without `notify_deleted` enters FAULT, as for its scripts.
pub fn instance(name: &str, kind: NotifyKind) -> Option<Mail> {
    let change = state_change(kind)?;
    let body = match kind {
        NotifyKind::Master => "=> VRRP Instance is now owning VRRP VIPs <=",
        NotifyKind::Stop => "=> VRRP Instance stopping <=",
        NotifyKind::Deleted => "=> VRRP Deleted at reload <=",
        _ => "=> VRRP Instance is no longer owning VRRP VIPs <=",
    };
    Some(Mail::new(format!("VRRP Instance {name} - {change}"), body))
}

/// A state change of a `vrrp_sync_group`; `None` for other notifications.
pub fn group(name: &str, kind: NotifyKind) -> Option<Mail> {
    let change = state_change(kind)?;
    let body = match kind {
        NotifyKind::Stop => "=> All VRRP group instances are now stopping <=".to_owned(),
        NotifyKind::Deleted => "=> VRRP Deleted at reload <=".to_owned(),
        _ => format!("=> All VRRP group instances are now in {} state <=", kind.word()),
    };
    Some(Mail::new(format!("VRRP Group {name} - {change}"), body))
}

fn state_change(kind: NotifyKind) -> Option<String> {
    match kind {
        NotifyKind::Master | NotifyKind::Backup | NotifyKind::Fault | NotifyKind::Removed => {
            Some(format!("Entering {} state", kind.word()))
        }
        NotifyKind::Stop => Some("Stopping".to_owned()),
        NotifyKind::Deleted => Some("Deleted".to_owned()),
        _ => None,
    }
}

/// Why a real server came up or went down.
#[derive(Clone, Copy, Debug)]
pub enum ServerCause<'a> {
    /// A check succeeded or failed. With several checks the server's state may be unchanged.
    Check {
        kind: &'a CheckerKind,
        /// The check's error (`HTTP 503, wanted 200-299, from 198.51.100.11:80 after 41 ms`), as
        /// second line of the body. `None`: it succeeded.
        detail: Option<&'a str>,
    },
    /// The daemon stops (`omega`).
    ShuttingDown,
    /// A reload removed it.
    Removed,
    /// A cause that Keepalived does not have: an operator's override, a changed DNS name. One line.
    Other(&'a str),
}

/// A state change of a `real_server`. The names are those of [`crate::event::Subject::RealServer`].
pub fn real_server(server: &str, of: &str, up: bool, cause: ServerCause<'_>) -> Mail {
    let subject = format!("Realserver {server} of virtual server {of} - {}", word(up));
    let body = match cause {
        ServerCause::Check { kind, detail } => {
            let first = check(kind, detail);
            match detail {
                // The first line already contains it.
                _ if matches!(kind, CheckerKind::Smtp(_)) => format!("=> {first} <="),
                Some(detail) => format!("=> {first} <=\n{detail}"),
                None => format!("=> {first} <="),
            }
        }
        ServerCause::ShuttingDown => "=> Shutting down <=".to_owned(),
        ServerCause::Removed => "=> Removing <=".to_owned(),
        ServerCause::Other(why) => format!("=> {why} <="),
    };
    Mail::new(subject, body)
}

fn check(kind: &CheckerKind, detail: Option<&str>) -> String {
    let good = detail.is_none();
    let word = |name: &str, success: &str| {
        format!("{name} {} on service", if good { success } else { "failed" })
    };
    match kind {
        CheckerKind::Http(_) if !good => "CHECK failed on service : HTTP request failed".to_owned(),
        CheckerKind::Smtp(_) if !good => {
            format!("CHECK failed on service : {}", detail.unwrap_or_default())
        }
        CheckerKind::Http(_) | CheckerKind::Smtp(_) => "CHECK succeed on service".to_owned(),
        CheckerKind::Dns(_) => word("DNS_CHECK:", "succeed"),
        CheckerKind::Misc(_) => word("MISC CHECK", "succeeded"),
        CheckerKind::Ping(_) => word("ICMP CHECK", "succeed"),
        // Keepalived sends no mail for this.
        CheckerKind::File(_) => word("FILE CHECK", "succeeded"),
        CheckerKind::Bfd(session) => word(&format!("BFD CHECK {session}"), "succeeded"),
        kind => word(&kind.keyword().replace('_', " "), "succeed"),
    }
}

/// Why a virtual server gained or lost its quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuorumCause {
    /// Its first state after the start.
    Starting,
    /// It changed.
    Changed,
    /// The daemon stops (`omega`). The text is that of a loss.
    ShuttingDown,
    /// A reload removed it. The text is that of a loss.
    Removed,
}

/// A `virtual_server` gained (`up`) or lost its quorum. `name` is that of
/// [`crate::event::Subject::VirtualServer`], `weight` the total weight of the servers that are up.
pub fn virtual_server(
    name: &str,
    up: bool,
    cause: QuorumCause,
    quorum: u32,
    hysteresis: u32,
    weight: i64,
) -> Mail {
    let starting = cause == QuorumCause::Starting;
    let what = match (starting, up) {
        (true, true) => "Starting with quorum up",
        (true, false) => "Starting with quorum down",
        (false, true) => "Gained quorum",
        (false, false) => "Lost quorum",
    };
    // For a loss the hysteresis is subtracted, but Keepalived prints the sign of a gain.
    let (quorum, hysteresis) = (i64::from(quorum), i64::from(hysteresis));
    let sum = if up || starting { quorum + hysteresis } else { quorum - hysteresis };
    let what = format!("=> {what} {quorum}+{hysteresis}={sum} <= {weight} <=");
    Mail::new(format!("Virtualserver {name} - {}", word(up)), what)
}

fn word(up: bool) -> &'static str {
    if up { "UP" } else { "DOWN" }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REAL: &str = "[198.51.100.11]:tcp:80";
    const VIRTUAL: &str = "[198.51.100.1]:tcp:80";

    fn pair(mail: &Mail) -> (&str, &str) {
        (&mail.subject, &mail.body)
    }

    #[test]
    fn vrrp_alerts_match_keepalived() {
        assert_eq!(
            pair(&instance("A", NotifyKind::Master).unwrap()),
            (
                "VRRP Instance A - Entering MASTER state",
                "=> VRRP Instance is now owning VRRP VIPs <="
            )
        );
        assert_eq!(
            pair(&instance("A", NotifyKind::Fault).unwrap()),
            (
                "VRRP Instance A - Entering FAULT state",
                "=> VRRP Instance is no longer owning VRRP VIPs <="
            )
        );
        assert_eq!(
            pair(&instance("A", NotifyKind::Deleted).unwrap()),
            ("VRRP Instance A - Deleted", "=> VRRP Deleted at reload <=")
        );
        assert_eq!(
            pair(&group("G1", NotifyKind::Backup).unwrap()),
            (
                "VRRP Group G1 - Entering BACKUP state",
                "=> All VRRP group instances are now in BACKUP state <="
            )
        );
        assert_eq!(
            pair(&group("G1", NotifyKind::Stop).unwrap()),
            ("VRRP Group G1 - Stopping", "=> All VRRP group instances are now stopping <=")
        );
    }

    #[test]
    fn real_server_alerts_match_keepalived() {
        let kind = CheckerKind::Tcp(probe::Target::of_server(0));
        let tcp = |detail| ServerCause::Check { kind: &kind, detail };
        assert_eq!(
            pair(&real_server(REAL, VIRTUAL, true, tcp(None))),
            (
                "Realserver [198.51.100.11]:tcp:80 of virtual server [198.51.100.1]:tcp:80 - UP",
                "=> TCP CHECK succeed on service <="
            )
        );
        assert_eq!(
            real_server(REAL, VIRTUAL, false, tcp(Some("connection refused"))).body,
            "=> TCP CHECK failed on service <=\nconnection refused"
        );
        assert_eq!(real_server(REAL, VIRTUAL, false, ServerCause::Removed).body, "=> Removing <=");
    }

    /// The numbers are from real mails of 2.2.7.
    #[test]
    fn quorum_alerts_match_keepalived() {
        let body = |up, cause, q, h, w| virtual_server("FWM 5", up, cause, q, h, w).body;
        let (starting, changed) = (QuorumCause::Starting, QuorumCause::Changed);
        assert_eq!(body(true, starting, 2, 1, 3), "=> Starting with quorum up 2+1=3 <= 3 <=");
        assert_eq!(body(false, starting, 1, 0, 0), "=> Starting with quorum down 1+0=1 <= 0 <=");
        assert_eq!(body(true, changed, 2, 1, 3), "=> Gained quorum 2+1=3 <= 3 <=");
        assert_eq!(body(false, changed, 2, 1, 0), "=> Lost quorum 2+1=1 <= 0 <=");
        assert_eq!(body(false, QuorumCause::Removed, 1, 0, 0), "=> Lost quorum 1+0=1 <= 0 <=");
        assert_eq!(
            virtual_server("FWM 5", false, changed, 1, 0, 0).subject,
            "Virtualserver FWM 5 - DOWN"
        );
    }
}
