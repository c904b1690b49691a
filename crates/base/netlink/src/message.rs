//! The rtnetlink messages, one file per type of object: `put` encodes a request, `parse` decodes a
//! message of a dump or notification.

pub(crate) mod address;
pub(crate) mod link;
pub(crate) mod request;
pub(crate) mod route;
pub(crate) mod rule;
