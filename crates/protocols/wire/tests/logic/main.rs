//! The packet formats.

mod corpus;
mod formats;
mod golden;
mod properties;
