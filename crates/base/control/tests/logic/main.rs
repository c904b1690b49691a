//! Tests without I/O.

mod subjects;
