//! Intended differences from Keepalived, as data. `docs/differences-keepalived.md` documents each
//! one. A scenario calls [`shows`] to find out which behaviour to expect.

use lab::subject::Subject;

/// A behaviour of Standfast that Keepalived 2.2.7 does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Difference {
    /// A virtual address that another program deletes is restored at once. Keepalived sends priority 0, enters BACKUP
    /// and becomes MASTER again after its timer.
    RestoresAddress,
    /// When the VRRP process is killed, the address stays and no other node notices. Keepalived's new process first
    /// removes the address.
    SurvivesKill,
    /// A planned stop keeps the address until the successor has it. Keepalived removes it first.
    MakesBeforeBreak,
    /// With `fast_takeover on` on both nodes, BFD monitors the master.
    MonitorsByBfd,
}

/// Whether `subject` shows the behaviour.
pub(crate) fn shows(subject: &Subject, _difference: Difference) -> bool {
    subject.is_standfast()
}
