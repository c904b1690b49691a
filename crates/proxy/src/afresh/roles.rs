//! What the file has in mind for the servers of a backend, and how a reload changes that.

use crate::health::with_tracked;
use crate::state::{ProxyState, ServerState, World};

/// What the file says of a server, whatever checks and operators do.
#[derive(PartialEq, Eq)]
struct Role {
    disabled: bool,
    backup: bool,
    weight: u32,
}

impl Role {
    fn of(world: &World, server: &ServerState) -> Self {
        let config = &server.config;
        Self { disabled: is_disabled(world, server), backup: config.backup, weight: config.weight }
    }

    fn is_active(&self) -> bool {
        !self.disabled && !self.backup && self.weight > 0
    }
}

/// Whether its line has `disabled`, or that of a server which it tracks.
pub(super) fn is_disabled(world: &World, server: &ServerState) -> bool {
    with_tracked(world, server).any(|it| it.config.disabled)
}

/// The backends and names of the servers that it tracks, directly or not.
fn tracks<'a>(
    world: &'a World,
    server: &'a ServerState,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let lines = with_tracked(world, server).filter_map(|it| it.config.track.as_ref());
    lines.map(|(backend, name)| (&**backend, &**name))
}

/// A backend that both configurations have.
pub(super) struct Reloaded<'a> {
    before: &'a World,
    old: &'a ProxyState,
    now: &'a World,
    new: &'a ProxyState,
}

impl<'a> Reloaded<'a> {
    /// `None`: the backend is new.
    pub(super) fn of(before: &'a World, now: &'a World, new: &'a ProxyState) -> Option<Self> {
        Some(Self { before, old: before.backend(&new.config.name)?, now, new })
    }

    /// Whether the file has the same servers as before, at the same places, in the same roles, and tracking the same ones.
    pub(super) fn offers_the_same(&self) -> bool {
        let mut pairs = self.old.servers.iter().zip(&self.new.servers);
        self.old.servers.len() == self.new.servers.len()
            && pairs.all(|(old, new)| {
                new.is(old)
                    && Role::of(self.before, old) == Role::of(self.now, new)
                    && old.config.address == new.config.address
                    && tracks(self.before, old).eq(tracks(self.now, new))
            })
    }

    /// Whether the file no longer keeps a server in reserve in a way in which it did. Operators drain one, and then write
    /// `disabled` into its line: who takes that out again wants it back.
    pub(super) fn has_raised(&self, server: &ServerState) -> bool {
        let Some(old) = self.old.server(&server.config.name) else { return false };
        let (old, new) = (Role::of(self.before, old), Role::of(self.now, server));
        old.disabled && !new.disabled
            || old.backup && !new.backup
            || old.weight == 0 && new.weight > 0
    }

    /// Whether the file has removed one of the active servers, or keeps it in reserve now.
    pub(super) fn has_retired(&self) -> bool {
        let mut active = self.old.servers.iter().filter(|it| Role::of(self.before, it).is_active());
        active.any(|old| {
            let new = self.new.server(&old.config.name);
            new.is_none_or(|new| !Role::of(self.now, new).is_active())
        })
    }
}
