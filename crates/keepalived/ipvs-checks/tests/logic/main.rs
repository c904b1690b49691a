//! Tests of check definitions and schedules, without I/O.

mod schedule;
mod spec;
