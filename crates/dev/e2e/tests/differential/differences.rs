//! Intended differences from Keepalived, as data. `docs/differences-keepalived.md` documents each
//! one. A scenario calls [`shows`] to find out which behaviour to expect.

use lab::subject::Subject;

/// A behaviour of Standfast that Keepalived 2.2.7 does not have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Difference {
    /// A virtual address that somebody deletes is put back at once. Keepalived says farewell,
    /// goes to BACKUP and elects itself again after its timer.
    PutsBack,
    /// The VRRP process is killed: the address stays, no other node notices. Keepalived's new
    /// process begins with removing the address.
    SurvivesKill,
    /// A planned stop keeps the address until the successor has it. Keepalived removes it first.
    MakesBeforeBreak,
    /// With `fast_takeover on` a master is watched by BFD, if both nodes do this.
    WatchesByBfd,
}

/// Whether `subject` shows the behaviour.
pub(crate) fn shows(subject: &Subject, _difference: Difference) -> bool {
    subject.is_standfast()
}
