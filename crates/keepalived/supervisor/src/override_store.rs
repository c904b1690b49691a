//! The privileged processes that access the store of server overrides for a role or a proxy.

use std::os::unix::net::UnixStream;

use control::supervisor::fd;
use overrides::Store;
use overrides::node::Node;

/// The hidden argument that starts [`serve_role`]. The store, the API socket and the node's name follow.
pub const OVERRIDE_STORE_WORD: &str = "overrides";
/// The same for [`serve_proxy`].
pub const OVERRIDE_SENDER_WORD: &str = "send-overrides";

/// Changes the store for an unprivileged role, until that closes the connection. Returns the exit status.
pub fn serve_role(args: [&str; 3]) -> u8 {
    // A role that has exited needs no response.
    run(args, |role, node| drop(overrides::service::serve(role, node)))
}

/// Sends the overrides to a proxy that starts. If it has stopped waiting, all proxies get them on their own sockets.
pub fn serve_proxy(args: [&str; 3]) -> u8 {
    run(args, |proxy, mut node| {
        if overrides::proxies::send_initial(proxy).is_err() {
            // This process has no log. The proxy warns that the daemon has sent nothing.
            let _ = node.refresh_own_proxies();
        }
    })
}

fn run([path, socket, name]: [&str; 3], serve: fn(&UnixStream, Node)) -> u8 {
    match sys::inherited::take(fd::CHANNEL) {
        Ok(channel) => {
            serve(&channel.into(), Node::new(Store::new(path.into(), socket.into()), name.into()));
            0
        }
        Err(error) => {
            eprintln!("this command is for the supervisor only ({error})");
            1
        }
    }
}
