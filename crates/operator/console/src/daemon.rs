//! Requests from the console to the supervisor and the other roles.
//!
//! The state of the roles is cached for 50 ms, however many clients request it, because a role does no other work
//! while it serialises its state.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use control::api::{ApiRequest, Attributed, Reply, Request};
use control::daemon::{Daemon, RoleState, Status};
use control::journal::PROXY;
use control::link::{Connection, Error};
use control::proxy::{ProxyReply, ProxyRequest, ProxyStatus, ServedCertificate};
use control::snapshot::Snapshot;
use control::supervisor::SupervisorRequest;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::request::{JSON, Problem, Response};

/// The role of the virtual routers.
pub(crate) const FAILOVER: &str = "failover";
/// The role of the virtual servers.
pub(crate) const BALANCER: &str = "balancer";
/// The sources of events: the roles that respond to requests, in the order of their responses, and the proxies.
pub(crate) const ROLES: [&str; 3] = [FAILOVER, BALANCER, PROXY];

/// Timeout for a role's state. Prometheus waits for 10 s, and must learn which role hangs.
const ROLE_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for a proxy's state.
const PROXY_TIMEOUT: Duration = Duration::from_millis(500);
/// During a reload the old process runs beside the new one.
const MAX_PROXIES: usize = 8;
/// How long a state is cached.
const STATE_MAX_AGE: Duration = Duration::from_millis(50);
/// How long certificates are cached. A proxy thread that serves clients parses all of them for each response.
const CERTIFICATES_MAX_AGE: Duration = Duration::from_secs(30);

/// The connection to the supervisor, and the cached state of the roles.
pub(crate) struct Link {
    pub(crate) roles: control::link::Link,
    cached: Cache<CachedStatus>,
    routers: Cache<Option<Snapshot>>,
    certificates: Cache<Vec<ServedCertificate>>,
}

/// The last response, and when it was complete.
type Cache<T> = Mutex<Option<(Instant, Rc<T>)>>;

/// A state, and its JSON.
pub(crate) struct CachedStatus {
    pub(crate) status: Status,
    json: RefCell<Option<Rc<Vec<u8>>>>,
}

impl CachedStatus {
    /// The state as a response.
    pub(crate) fn response(&self) -> Response {
        let mut json = self.json.borrow_mut();
        let body = json.get_or_insert_with(|| Response::json(200, &self.status).body);
        Response::new(200, JSON, Rc::clone(body))
    }
}

impl Link {
    pub(crate) fn new(roles: control::link::Link) -> Self {
        Self {
            roles,
            cached: Mutex::default(),
            routers: Mutex::default(),
            certificates: Mutex::default(),
        }
    }

    /// Sends a request to the supervisor. Invalidates the cached state if the request changes it.
    pub(crate) async fn supervisor<T: DeserializeOwned>(
        &self,
        request: SupervisorRequest,
    ) -> Result<T, Problem> {
        let changes =
            matches!(request, SupervisorRequest::Reload { .. } | SupervisorRequest::Detail { .. });
        let result = self.roles.value(request).await;
        if changes {
            self.invalidate().await;
        }
        Ok(result?)
    }

    /// Sends a request to a role that must be running.
    pub(crate) async fn role(
        &self,
        role: &str,
        request: &impl ApiRequest,
    ) -> Result<Reply, Problem> {
        match self.roles.role(role, request).await? {
            Some(reply) => Ok(reply),
            None => Err(self.absence_error(role).await),
        }
    }

    /// Sends a command to a role on behalf of a client, and returns the role's message.
    pub(crate) async fn command(
        &self,
        role: &str,
        command: &impl ApiRequest,
        by: &str,
    ) -> Result<String, Problem> {
        let reply = self.role(role, &Attributed { command, by }).await;
        self.invalidate().await;
        match reply? {
            Reply::Done(text) => Ok(text),
            Reply::Error(reason) => Err(Problem::new(409, reason)),
            other => Err(unexpected(&other)),
        }
    }

    /// The error for a role that is not running.
    pub(crate) async fn absence_error(&self, role: &str) -> Problem {
        let daemon: Result<Daemon, _> = self.roles.value(SupervisorRequest::Daemon).await;
        let is_wanted = daemon.is_ok_and(|daemon| daemon.roles.iter().any(|it| it.name == role));
        let needs = if role == FAILOVER { "vrrp_instance" } else { "virtual_server" };
        if is_wanted {
            Problem::new(503, format!("the {role} role is not running"))
                .hint("it is being restarted; the daemon's log shows why it exited")
        } else {
            let absent = Problem::new(404, format!("the configuration has no {needs}"));
            match role {
                FAILOVER => absent,
                _ => absent.hint("name a server of haproxy.cfg as BACKEND/SERVER; `standfast server list` shows them"),
            }
        }
    }

    /// The state of everything without free text, at most 50 ms old.
    pub(crate) async fn status(&self) -> Result<Rc<CachedStatus>, Problem> {
        let fetch = async {
            let mut status = self.private_status().await?;
            status.withhold();
            Ok(CachedStatus { status, json: RefCell::default() })
        };
        cached_or_fetch(&self.cached, STATE_MAX_AGE, fetch).await
    }

    /// The state of the failover role alone, if it responds. A hung proxy or other role does not delay it.
    pub(crate) async fn routers(&self) -> Result<Rc<Option<Snapshot>>, Problem> {
        let fetch = async {
            Ok(match self.state(FAILOVER).await {
                Some(Ok(Reply::Snapshot(snapshot))) => Some(*snapshot),
                _ => None,
            })
        };
        cached_or_fetch(&self.routers, STATE_MAX_AGE, fetch).await
    }

    /// Drops the cached state after a change.
    pub(crate) async fn invalidate(&self) {
        *self.routers.lock().await = None;
        *self.cached.lock().await = None;
    }

    /// The state that a role reports, if it is running.
    async fn state(&self, role: &str) -> Option<Result<Reply, Error>> {
        let mut connection = self.roles.connect(role).await.ok()??;
        let reply = timeout(ROLE_TIMEOUT, connection.request(&Request::Status)).await;
        Some(reply.unwrap_or(Err(Error::RoleTimeout)))
    }

    /// The state of everything with its free text. Only for root.
    pub(crate) async fn private_status(&self) -> Result<Status, Problem> {
        let (failover, balancer, proxies, daemon) = tokio::join!(
            self.state(FAILOVER),
            self.state(BALANCER),
            self.proxies(),
            self.roles.value(SupervisorRequest::Daemon)
        );
        let mut status = Status { daemon: daemon?, proxies, ..Status::default() };
        for (name, reply) in ROLES.into_iter().zip([failover, balancer]) {
            match reply {
                Some(Ok(Reply::Snapshot(snapshot))) => status.failover = Some(*snapshot),
                Some(Ok(Reply::Balancing(balancing))) => status.balancing = Some(*balancing),
                Some(_) => {
                    let role = status.daemon.roles.iter_mut().find(|role| role.name == name);
                    if let Some(role) = role.filter(|role| role.state == RoleState::Running) {
                        role.state = RoleState::Silent;
                    }
                }
                None => {}
            }
        }
        Ok(status)
    }

    /// The proxies of this machine.
    async fn proxies(&self) -> Vec<ProxyStatus> {
        let replies = self.query_proxies(&ProxyRequest::Status).await.into_iter();
        let status = replies.map(|(reply, _)| match reply {
            Some(ProxyReply::Status(status)) => status,
            _ => ProxyStatus { silent: true, ..ProxyStatus::default() },
        });
        status.collect()
    }

    /// The certificates that the proxies serve to clients.
    pub(crate) async fn certificates(&self) -> Rc<Vec<ServedCertificate>> {
        let fetch = async {
            let replies = self.query_proxies(&ProxyRequest::Certificates).await.into_iter();
            let served = replies.filter_map(|(reply, _)| match reply {
                Some(ProxyReply::Certificates(served)) => Some(served),
                _ => None,
            });
            Ok(served.flatten().collect())
        };
        cached_or_fetch(&self.certificates, CERTIFICATES_MAX_AGE, fetch).await.unwrap_or_default()
    }

    /// Queries all proxies of this machine. Returns the first reply of each, if it came in time, and the connection.
    pub(crate) async fn query_proxies(
        &self,
        request: &ProxyRequest,
    ) -> Vec<(Option<ProxyReply>, Connection)> {
        self.query_proxies_within(request, PROXY_TIMEOUT).await
    }

    /// Like [`Self::query_proxies`], with another timeout for each proxy.
    pub(crate) async fn query_proxies_within(
        &self,
        request: &ProxyRequest,
        limit: Duration,
    ) -> Vec<(Option<ProxyReply>, Connection)> {
        let mut proxies = Vec::new();
        while proxies.len() < MAX_PROXIES
            && let number = proxies.len()
            && let Ok(Some(mut proxy)) =
                self.roles.connect_with(SupervisorRequest::Proxy { number }).await
        {
            let exchange = async {
                proxy.send(request).await?;
                proxy.reply_with(ProxyReply::parse).await
            };
            let reply = timeout(limit, exchange).await.ok().and_then(Result::ok);
            proxies.push((reply, proxy));
        }
        proxies
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let problem = |error: &Error| Self::new(503, error.to_string());
        match &error {
            Error::SupervisorTimeout => problem(&error).hint("see the daemon's log for details"),
            Error::ConnectionLost(_) => problem(&error).hint("try again"),
            Error::NoResult | Error::RoleTimeout => problem(&error),
            Error::Internal(cause) => internal(cause),
        }
    }
}

/// The cached value while it is younger than `age`, or else a new one.
async fn cached_or_fetch<T>(
    cache: &Cache<T>,
    age: Duration,
    fetch: impl Future<Output = Result<T, Problem>>,
) -> Result<Rc<T>, Problem> {
    // Concurrent clients wait here for the result of the first one's query.
    let mut cache = cache.lock().await;
    if let Some((at, last)) = &*cache
        && at.elapsed() < age
    {
        return Ok(Rc::clone(last));
    }
    let new = Rc::new(fetch.await?);
    *cache = Some((Instant::now(), Rc::clone(&new)));
    Ok(new)
}

/// Logs an unexpected internal failure, and turns it into status 500.
fn internal(error: impl std::fmt::Display) -> Problem {
    log::warn!("API: {error}");
    Problem::new(500, format!("internal error: {error}"))
}

/// The error for a reply that does not match its request.
pub(crate) fn unexpected(reply: &Reply) -> Problem {
    match reply {
        Reply::Error(reason) => Problem::new(409, reason.clone()),
        other => internal(format!("unexpected response: {other:?}")),
    }
}
