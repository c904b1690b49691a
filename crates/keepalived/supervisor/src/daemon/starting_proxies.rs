//! The socket on which a proxy that starts gets the server overrides (`overrides::proxies`).

use std::io;
use std::os::unix::net::UnixStream;

use control::sockets::{DIRECTORY, Listener, Service};
use sys::event_loop::{Interest, Token};

use super::Supervisor;

pub(super) const STARTING_PROXY: Token = Token(8);

impl Supervisor {
    /// Creates the socket if there is none or its file was deleted. Proxies may have started meanwhile, so they all get
    /// the overrides.
    pub(super) fn listen_for_proxies(&mut self) {
        if self.starting_proxies.as_ref().is_some_and(|it| it.path().exists()) {
            return;
        }
        self.close_proxy_socket();
        // A proxy may run as any user. `serve_starting_proxy` checks it.
        sys::fsafe::set_umask(0);
        let listener = Listener::published(Service::Overrides);
        sys::fsafe::set_umask(self.settings.umask);
        let listener = listener.and_then(|listener| {
            self.events.register(&listener.socket, STARTING_PROXY, Interest::Readable)?;
            Ok(listener)
        });
        self.starting_proxies = listener.inspect_err(|it| log::debug!("{DIRECTORY}: {it}")).ok();
        if self.override_store().0.exists() {
            // With a connection that is already closed, the process sends them to all proxies.
            self.send_overrides(UnixStream::pair().map(|(connection, _)| connection));
        }
    }

    pub(super) fn serve_starting_proxy(&mut self) {
        match self.starting_proxies.as_ref().map(|it| it.socket.accept()) {
            Some(Ok((client, _))) => {
                let user = sys::process::user_at_other_end(&client);
                if user.is_some_and(|it| Service::Proxy.is_offered_by(it)) {
                    self.send_overrides(Ok(client));
                }
            }
            // Without a free descriptor, the socket would stay readable.
            Some(Err(error)) if error.kind() != io::ErrorKind::WouldBlock => {
                log::warn!("proxies that start get no overrides until the next reload: {error}");
                self.close_proxy_socket();
            }
            _ => {}
        }
    }

    fn send_overrides(&mut self, proxy: io::Result<UnixStream>) {
        if let Err(error) = proxy.and_then(|it| self.start_override_sender(it)) {
            log::warn!("cannot send the server overrides to a proxy: {error}");
        }
    }

    fn close_proxy_socket(&mut self) {
        if let Some(listener) = self.starting_proxies.take() {
            let _ = self.events.deregister(&listener.socket);
        }
    }
}
