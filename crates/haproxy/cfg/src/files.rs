//! Access to the environment, and the files other than haproxy.cfg that loading reads.

pub(crate) mod environment;
pub mod inputs;
pub(crate) mod lua_files;
pub(crate) mod lua_lists;
pub(crate) mod overlay;
pub(crate) mod side_files;
pub(crate) mod state_file;
pub mod stats_file;
