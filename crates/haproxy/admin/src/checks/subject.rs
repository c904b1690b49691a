//! The server under check, and one check of it from start to verdict.

use std::cell::OnceCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use haproxy_cfg::model::check::{
    CheckKind, Checks, Conversation, ConversationStep as Step, LoginAction, MysqlLogin,
};
use haproxy_cfg::model::server::{ClientTls, Source};
use proxy_core::state::{Generation, ProxyState, ServerState};
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_select::health::{Status, Verdict};
use proxy_select::select::Usable;
use proxy_transport::tls::Connector;

use super::connection::{CheckConnection, ConnectSpec, Deadline};
use super::external::{self, ChildReaper};
use super::script;

/// A server of a backend.
#[derive(Clone, Debug)]
pub(super) struct Subject {
    pub(super) generation: Arc<Generation>,
    pub(super) proxy: Arc<ProxyState>,
    pub(super) server: Arc<ServerState>,
    /// Created by the first check that needs it.
    tls_connector: OnceCell<Result<Arc<Connector>, String>>,
}

impl Subject {
    pub(super) fn new(
        generation: &Arc<Generation>,
        proxy: &Arc<ProxyState>,
        server: &Arc<ServerState>,
    ) -> Self {
        Self {
            generation: Arc::clone(generation),
            proxy: Arc::clone(proxy),
            server: Arc::clone(server),
            tls_connector: OnceCell::new(),
        }
    }

    /// Switches to the active generation. `false`: the server is gone or has other settings, so another task checks it.
    pub(super) fn refresh(&mut self) -> bool {
        self.switch_generation(|old, new| std::ptr::eq(old, new))
    }

    /// Like [`Self::refresh`], for a task that continues while address and check are unchanged.
    pub(super) fn follow_reloads(&mut self) -> bool {
        self.tls_connector.take();
        self.switch_generation(|old, new| Arc::ptr_eq(&old.checks, &new.checks))
    }

    fn switch_generation(&mut self, is_same: fn(&ServerState, &ServerState) -> bool) -> bool {
        let Some(generation) = self.generation.process.newer(&self.generation) else { return true };
        let proxy = generation.backend(&self.proxy.config.name).cloned();
        let named = |proxy: &Arc<ProxyState>| {
            proxy.servers.get(proxy.server_index(&self.server.config.name)?).cloned()
        };
        let server = proxy.as_ref().and_then(named).filter(|it| is_same(&self.server, it));
        let (Some(proxy), Some(server)) = (proxy, server) else { return false };
        (self.generation, self.proxy, self.server) = (generation, proxy, server);
        true
    }

    /// If a traffic handshake may have failed, makes the next check do a full handshake. A resumed session exchanges no
    /// certificates, and could be resumed forever.
    pub(super) fn reset_suspect_tls_sessions(&mut self) {
        if self.server.checks.suspects_tls_sessions.swap(false, Relaxed) {
            self.tls_connector.take();
        }
    }

    /// The TLS settings of the server line, except for ALPN: a check does not speak the protocols that traffic
    /// negotiates.
    pub(super) fn tls(&self, alpn: Option<&[Vec<u8>]>) -> Result<Arc<Connector>, Verdict> {
        let make = || {
            let settings = ClientTls {
                alpn: self.server.config.check.alpn.clone(),
                ..self.server.config.tls.as_deref().cloned().unwrap_or_default()
            };
            proxy_transport::tls::new_connector(&settings)
        };
        let config = self.tls_connector.get_or_init(make).clone();
        let config = config.map_err(|why| Verdict::new(Status::SocketError).info(why))?;
        Ok(match alpn {
            Some(alpn) if !alpn.is_empty() => config.offering(alpn.to_vec()),
            _ => config,
        })
    }

    /// `source` of the server or of its backend.
    pub(super) fn source(&self) -> Option<&Source> {
        self.server.config.source.as_ref().or(self.proxy.config.source.as_ref())
    }

    /// The network namespace from which the server is checked.
    pub(super) fn namespace(&self) -> Option<&str> {
        self.server.config.namespace.as_deref().filter(|name| *name != "*")
    }

    /// The check settings that apply to the server.
    pub(super) fn checks(&self) -> &Checks {
        self.proxy.config.checks_of(&self.server.config)
    }

    /// Whether the server currently gets requests.
    pub(super) fn is_up(&self) -> bool {
        lock(&self.server.health).usable() != Usable::No
    }

    /// `backend/server`
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.proxy.config.name, self.server.config.name)
    }

    /// Checks the server once.
    pub(super) async fn check(&self, reaper: &Rc<ChildReaper>) -> Verdict {
        let started = clock::tick();
        let interval = self.server.config.check.interval;
        let mut deadline = Deadline::new(self, interval);
        let result = match &self.checks().kind {
            CheckKind::Http(steps) => script::run(self, steps, true, &mut deadline).await,
            CheckKind::Tcp(steps) => script::run(self, steps, false, &mut deadline).await,
            CheckKind::External { command, path } => {
                Ok(external::run(self, command, path.as_deref(), interval, reaper).await)
            }
            CheckKind::Connect => self.run_protocol(None, &mut deadline).await,
            CheckKind::Protocol(it) => self.run_protocol(Some(it), &mut deadline).await,
        };
        let verdict = result.unwrap_or_else(|verdict| verdict);
        Verdict { took: clock::since(started), ..verdict }
    }

    /// Connects as the server line says, and runs the built-in protocol check, if any.
    async fn run_protocol(
        &self,
        conversation: Option<&Conversation>,
        deadline: &mut Deadline,
    ) -> Result<Verdict, Verdict> {
        let spec = ConnectSpec::new(self, None, (None, false))?;
        let graceful_close = conversation.is_some_and(|it| it.graceful_close);
        let mut connection = CheckConnection::open(&spec, graceful_close, deadline).await?;
        let Some(Conversation { steps, .. }) = conversation else {
            let status = if connection.secure { Status::L6Ok } else { Status::L4Ok };
            return Ok(Verdict::new(status));
        };
        let mut last = Verdict::new(Status::L7Ok);
        // With a graceful close, connecting counts as a step of its own.
        for (step, number) in steps.iter().zip(if graceful_close { 2.. } else { 1.. }) {
            match step {
                Step::Send(bytes) => connection.send(bytes, deadline).await?,
                Step::SendAt(bytes) => {
                    let now = sys::clock::unix_now().as_secs();
                    connection.send(&bytes(now as u32), deadline).await?;
                }
                Step::MysqlLogin(login) => {
                    last = log_in(login.clone(), &mut connection, deadline).await?;
                }
                Step::Expect(expected) => loop {
                    if connection.ended && connection.input.is_empty() {
                        let text = format!("TCPCHK got an empty response at step {number}");
                        return Err(Verdict::new(expected.on_close).info(text));
                    }
                    match expected.evaluate(
                        connection.input.bytes(),
                        connection.ended || connection.input.is_full(),
                    ) {
                        None => connection.receive(expected.on_timeout, deadline).await?,
                        Some(verdict) => {
                            last = verdict?;
                            break;
                        }
                    }
                },
            }
        }
        Ok(last)
    }
}

/// Runs a MySQL login. The connection's input holds the server's greeting.
async fn log_in(
    mut login: MysqlLogin,
    connection: &mut CheckConnection,
    deadline: &Deadline,
) -> Result<Verdict, Verdict> {
    loop {
        match login.handle(connection.input.bytes()) {
            Some(LoginAction::Send(bytes)) => connection.send(&bytes, deadline).await?,
            Some(LoginAction::Quit(verdict, bytes)) => {
                // The login has succeeded, even if the server has closed the connection since.
                let _ = connection.send(bytes, deadline).await;
                return Ok(verdict);
            }
            Some(LoginAction::Fail(verdict)) => return Err(verdict),
            None if connection.ended || connection.input.is_full() => {
                return Err(Verdict::new(Status::L7Response));
            }
            None => connection.receive(Status::L7Timeout, deadline).await?,
        }
    }
}

/// The verdict when a local resource, such as descriptors, is lacking. The server's state stays unchanged.
pub(super) fn postponed(reason: impl Into<String>) -> Verdict {
    Verdict::new(Status::Checked).info(reason.into())
}

/// The verdict for a server whose name is not resolved yet.
pub(super) fn no_address() -> Verdict {
    Verdict::new(Status::SocketError).info("the server has no address yet")
}
