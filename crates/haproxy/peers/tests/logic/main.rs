//! Sessions of the peers protocol.

// The name that the shared fuzz targets use.
extern crate standfast_peers as peers;

mod corpus;
mod resync;
