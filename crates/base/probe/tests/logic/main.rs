//! The parsers of replies.

// The name that the shared fuzz targets use.
extern crate standfast_probe as probe;

mod replies;
mod udp_reply;
