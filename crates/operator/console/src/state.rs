//! The state that all connections and tasks share.

pub(crate) mod slots;
