//! Stored formats and journals.

// The name that the shared fuzz targets use.
extern crate standfast_status as status;

mod corpus;
mod format_1;
mod subjects;
