//! Groups the states of objects for the page's colours and summary, and for `;problems`.

use std::ops::AddAssign;

use super::object::Object;

/// A group of states, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    Up,
    Unchecked,
    /// A server that has no address from DNS, such as a spare slot of a `server-template`.
    Unresolved,
    Maintenance,
    Drain,
    /// Up, but the last checks have failed.
    Failing,
    Full,
    Down,
}

impl Condition {
    const ALL: [Self; 8] = [
        Self::Up,
        Self::Unchecked,
        Self::Unresolved,
        Self::Maintenance,
        Self::Drain,
        Self::Failing,
        Self::Full,
        Self::Down,
    ];

    pub(super) fn of(object: &Object<'_>) -> Self {
        match object.status() {
            "OPEN" | "UP" => Self::Up,
            "no check" => Self::Unchecked,
            "MAINT (resolution)" => Self::Unresolved,
            "FULL" => Self::Full,
            "PAUSED" | "WAITING" => Self::Maintenance,
            status if status.starts_with("MAINT") => Self::Maintenance,
            status if status.starts_with("DRAIN") || status.starts_with("NOLB") => Self::Drain,
            status if status.starts_with("UP") => Self::Failing,
            _ => Self::Down,
        }
    }

    pub(super) fn is_problem(self) -> bool {
        self > Self::Unresolved
    }

    /// The CSS class with its colour.
    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Unchecked | Self::Unresolved => "unchecked",
            Self::Maintenance => "maintenance",
            Self::Drain => "drain",
            Self::Failing | Self::Full => "changing",
            Self::Down => "down",
        }
    }

    /// The words after a count of objects.
    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Unchecked => "without checks",
            Self::Unresolved => "without address",
            Self::Maintenance => "in maintenance",
            Self::Drain => "draining",
            Self::Failing => "going down",
            Self::Full => "full",
            Self::Down => "down",
        }
    }
}

/// The number of objects in each condition.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Tally([usize; Condition::ALL.len()]);

impl Tally {
    pub(super) fn count(&mut self, condition: Condition) {
        self.0[condition as usize] += 1;
    }

    /// The conditions that occur, from the best to the worst, with their counts.
    pub(super) fn counts(self) -> impl Iterator<Item = (Condition, usize)> {
        Condition::ALL.into_iter().zip(self.0).filter(|(_, count)| *count > 0)
    }

    pub(super) fn total(self) -> usize {
        self.0.iter().sum()
    }
}

impl AddAssign for Tally {
    fn add_assign(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own += other);
    }
}
