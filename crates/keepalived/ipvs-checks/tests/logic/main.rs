//! What is checked, and when.

mod schedule;
mod spec;
