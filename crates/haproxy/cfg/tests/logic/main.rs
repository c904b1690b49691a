//! How haproxy.cfg is read and checked.

mod checks;
mod corpus;
mod file_encodings;
mod filters;
mod keywords;
mod language;
mod outages;
mod pasted;
mod versions;
