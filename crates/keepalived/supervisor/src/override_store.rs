//! The privileged process that changes the store of server overrides for an unprivileged role.

use std::os::unix::net::UnixStream;

use control::supervisor::fd;
use overrides::Store;
use overrides::node::Node;

/// The hidden argument, in place of a role's name, that starts this process. The store, the API socket and the node's
/// name follow.
pub const OVERRIDE_STORE_WORD: &str = "overrides";

/// Serves until the role closes the connection; returns the exit status.
pub fn run(path: &str, socket: &str, name: &str) -> u8 {
    match sys::inherited::take(fd::CHANNEL) {
        Ok(channel) => {
            let node = Node::new(Store::new(path.into(), socket.into()), name.to_owned());
            // A role that has exited needs no response.
            let _ = overrides::service::serve(&UnixStream::from(channel), node);
            0
        }
        Err(error) => {
            eprintln!("this command is for the supervisor only ({error})");
            1
        }
    }
}
