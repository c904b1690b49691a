//! Who has given the orders that are in force. Those of scripts end with these: see `afresh::scripted`.

use std::sync::Mutex;

use balance::health::Order;

use crate::state::lock;

/// Who gives an order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    /// By the runtime API or the statistics page.
    #[default]
    Operator,
    /// A script of the files with this `World::loaded`.
    Script(u64),
}

impl Origin {
    /// A script from before all that run.
    const GONE: Self = Self::Script(0);

    fn is_script_before(self, loaded: u64) -> bool {
        matches!(self, Self::Script(own) if own < loaded)
    }
}

/// What an order is about: it takes the place of the last one about the same. Workers tell each other these numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// Maintenance and drain of a server, the pause of a frontend.
    State = 0,
    Weight = 1,
    MaxConnections = 2,
    /// Up or down.
    Health = 3,
    /// On or off.
    Checks = 4,
    /// On or off, up or down.
    Agent = 5,
}

impl Subject {
    const ALL: [Self; 6] =
        [Self::State, Self::Weight, Self::MaxConnections, Self::Health, Self::Checks, Self::Agent];

    pub(crate) fn of(order: Order) -> Self {
        match order {
            Order::Ready
            | Order::Drain
            | Order::Maintain
            | Order::Maintained(_)
            | Order::Drained(_) => Self::State,
            Order::Up | Order::Stopping | Order::Down => Self::Health,
            Order::Check(_) => Self::Checks,
            Order::Agent(_) | Order::AgentUp | Order::AgentDown => Self::Agent,
        }
    }
}

/// Of one server or frontend. Locked before the pool.
#[derive(Debug, Default)]
pub(crate) struct Origins(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    /// By subject.
    last: [Origin; Subject::ALL.len()],
    /// Scripts from before this `World::loaded` may only change what is left of their own orders.
    since: u64,
}

impl Origins {
    /// Carries out an order. `None`: it comes from scripts that a reload has replaced.
    pub(crate) fn give<T>(
        &self,
        subject: Subject,
        origin: Origin,
        act: impl FnOnce() -> T,
    ) -> Option<T> {
        let mut known = lock(&self.0);
        if origin.is_script_before(known.since) && known.last[subject as usize] != origin {
            return None;
        }
        known.last[subject as usize] = origin;
        Some(act())
    }

    /// Takes no new orders from scripts before `loaded`.
    pub(crate) fn dismiss(&self, loaded: u64) {
        lock(&self.0).since = loaded;
    }

    /// Where such scripts have given the last order.
    pub(crate) fn left(&self) -> Vec<Subject> {
        let Known { last, since } = *lock(&self.0);
        Subject::ALL.into_iter().filter(|it| last[*it as usize].is_script_before(since)).collect()
    }

    /// Undoes one of these, unless another order has come meanwhile. `is_final`: the next reload need not do so again.
    pub(crate) fn end(&self, subject: Subject, is_final: bool, undo: impl FnOnce()) {
        let mut known = lock(&self.0);
        if known.last[subject as usize].is_script_before(known.since) {
            undo();
            known.last[subject as usize] = if is_final { Origin::default() } else { Origin::GONE };
        }
    }

    /// Undoes an order, unless it is from the scripts with this `World::loaded`.
    pub(crate) fn overrule(&self, subject: Subject, loaded: u64, undo: impl FnOnce()) {
        let known = lock(&self.0);
        if known.last[subject as usize] != Origin::Script(loaded) {
            undo();
        }
    }

    /// For the next worker: a bit for each subject on which a script has had the last word.
    pub(crate) fn bits(&self) -> u32 {
        let last = lock(&self.0).last;
        last.into_iter().enumerate().map(|(bit, it)| u32::from(it != Origin::Operator) << bit).sum()
    }

    /// Takes over [`Self::bits`].
    pub(crate) fn restore(&self, bits: u32) {
        let mut known = lock(&self.0);
        for (bit, origin) in known.last.iter_mut().enumerate() {
            if (bits >> bit) & 1 != 0 {
                *origin = Origin::GONE;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Origin, Origins, Subject};

    #[test]
    fn former_scripts_have_no_say() {
        let origins = Origins::default();
        assert_eq!(origins.give(Subject::State, Origin::Script(1), || 7), Some(7));
        origins.dismiss(2);
        assert_eq!(origins.left(), [Subject::State]);
        assert_eq!(origins.give(Subject::Weight, Origin::Script(1), || 7), None);
        assert_eq!(origins.give(Subject::State, Origin::Operator, || 7), Some(7));
        origins.end(Subject::State, true, || panic!("it is the operator's now"));
    }

    #[test]
    fn the_next_worker_knows_the_origins() {
        let (old, new) = (Origins::default(), Origins::default());
        old.give(Subject::Weight, Origin::Script(9), || ());
        old.give(Subject::State, Origin::Operator, || ());
        new.restore(old.bits());
        new.dismiss(2);
        assert_eq!(new.left(), [Subject::Weight]);
    }
}
