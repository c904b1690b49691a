//! The built program, without a running daemon.

mod limits;
mod own_files;
mod saved_files;
