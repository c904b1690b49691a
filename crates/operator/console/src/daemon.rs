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
/// Those that have events: the roles that answer questions, in the order of their answers, and the proxies.
pub(crate) const ROLES: [&str; 3] = [FAILOVER, BALANCER, PROXY];

/// Time for a role to tell its state. Prometheus waits for 10 s, and must learn which role hangs.
const ROLE_TIMEOUT: Duration = Duration::from_secs(8);
/// Time for a proxy to tell its state.
const PROXY_TIMEOUT: Duration = Duration::from_millis(500);
/// During a reload the old process runs beside the new one.
const MAX_PROXIES: usize = 8;
/// How long a state is shown again.
const FRESH: Duration = Duration::from_millis(50);
/// The same for certificates: a thread that serves clients parses all of them for the answer.
const CERTIFICATES_FRESH: Duration = Duration::from_secs(30);

/// The supervisor, and what is known of the roles.
pub(crate) struct Link {
    pub(crate) roles: control::link::Link,
    seen: Latest<CachedStatus>,
    routers: Latest<Option<Snapshot>>,
    certificates: Latest<Vec<ServedCertificate>>,
}

/// The last answer, and when it was complete.
type Latest<T> = Mutex<Option<(Instant, Rc<T>)>>;

/// A state, and its JSON.
pub(crate) struct CachedStatus {
    pub(crate) status: Status,
    json: RefCell<Option<Rc<Vec<u8>>>>,
}

impl CachedStatus {
    /// The state as an answer.
    pub(crate) fn answer(&self) -> Response {
        let mut json = self.json.borrow_mut();
        let body = json.get_or_insert_with(|| Response::json(200, &self.status).body);
        Response::new(200, JSON, Rc::clone(body))
    }
}

impl Link {
    pub(crate) fn new(roles: control::link::Link) -> Self {
        Self {
            roles,
            seen: Mutex::default(),
            routers: Mutex::default(),
            certificates: Mutex::default(),
        }
    }

    /// Asks the supervisor. The state is asked for again afterwards if this changes it.
    pub(crate) async fn supervisor<T: DeserializeOwned>(
        &self,
        question: SupervisorRequest,
    ) -> Result<T, Problem> {
        let changes =
            matches!(question, SupervisorRequest::Reload { .. } | SupervisorRequest::Detail { .. });
        let answer = self.roles.value(question).await;
        if changes {
            self.forget().await;
        }
        Ok(answer?)
    }

    /// Asks a role that has to be there.
    pub(crate) async fn role(
        &self,
        role: &str,
        request: &impl ApiRequest,
    ) -> Result<Reply, Problem> {
        match self.roles.role(role, request).await? {
            Some(reply) => Ok(reply),
            None => Err(self.absence(role).await),
        }
    }

    /// Gives a role an order in the name of a client; returns its answer.
    pub(crate) async fn order(
        &self,
        role: &str,
        order: &impl ApiRequest,
        by: &str,
    ) -> Result<String, Problem> {
        let reply = self.role(role, &Attributed { order, by }).await;
        self.forget().await;
        match reply? {
            Reply::Done(text) => Ok(text),
            Reply::Error(reason) => Err(Problem::new(409, reason)),
            other => Err(unexpected(&other)),
        }
    }

    /// Why a role does not run.
    pub(crate) async fn absence(&self, role: &str) -> Problem {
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
        let look = async {
            let mut status = self.private_status().await?;
            status.withhold();
            Ok(CachedStatus { status, json: RefCell::default() })
        };
        fresh(&self.seen, FRESH, look).await
    }

    /// The same of the failover role alone, if it answers. No other role or proxy that hangs delays it.
    pub(crate) async fn routers(&self) -> Result<Rc<Option<Snapshot>>, Problem> {
        let look = async {
            Ok(match self.state(FAILOVER).await {
                Some(Ok(Reply::Snapshot(snapshot))) => Some(*snapshot),
                _ => None,
            })
        };
        fresh(&self.routers, FRESH, look).await
    }

    /// Something has changed.
    pub(crate) async fn forget(&self) {
        *self.routers.lock().await = None;
        *self.seen.lock().await = None;
    }

    /// What a role says of its state, if it runs.
    async fn state(&self, role: &str) -> Option<Result<Reply, Error>> {
        let mut connection = self.roles.connect(role).await.ok()??;
        let reply = timeout(ROLE_TIMEOUT, connection.ask(&Request::Status)).await;
        Some(reply.unwrap_or(Err(Error::Late)))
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
        let answers = self.ask_proxies(&ProxyRequest::Status).await.into_iter();
        let status = answers.map(|(reply, _)| match reply {
            Some(ProxyReply::Status(status)) => status,
            _ => ProxyStatus { silent: true, ..ProxyStatus::default() },
        });
        status.collect()
    }

    /// The certificates that they show to clients.
    pub(crate) async fn certificates(&self) -> Rc<Vec<ServedCertificate>> {
        let look = async {
            let answers = self.ask_proxies(&ProxyRequest::Certificates).await.into_iter();
            let served = answers.filter_map(|(reply, _)| match reply {
                Some(ProxyReply::Certificates(served)) => Some(served),
                _ => None,
            });
            Ok(served.flatten().collect())
        };
        fresh(&self.certificates, CERTIFICATES_FRESH, look).await.unwrap_or_default()
    }

    /// Asks all proxies of this machine: the first reply of each, if it came in time, and the connection.
    pub(crate) async fn ask_proxies(
        &self,
        request: &ProxyRequest,
    ) -> Vec<(Option<ProxyReply>, Connection)> {
        self.ask_proxies_within(request, PROXY_TIMEOUT).await
    }

    /// The same with another timeout for each proxy.
    pub(crate) async fn ask_proxies_within(
        &self,
        request: &ProxyRequest,
        limit: Duration,
    ) -> Vec<(Option<ProxyReply>, Connection)> {
        let mut proxies = Vec::new();
        while proxies.len() < MAX_PROXIES
            && let number = proxies.len()
            && let Ok(Some(mut proxy)) =
                self.roles.connect_by(SupervisorRequest::Proxy { number }).await
        {
            let answer = async {
                proxy.say(request).await?;
                proxy.reply_by(ProxyReply::parse).await
            };
            let reply = timeout(limit, answer).await.ok().and_then(Result::ok);
            proxies.push((reply, proxy));
        }
        proxies
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let problem = |error: &Error| Self::new(503, error.to_string());
        match &error {
            Error::Silent => problem(&error).hint("see the daemon's log for details"),
            Error::Gone(_) => problem(&error).hint("try again"),
            Error::Nothing | Error::Late => problem(&error),
            Error::Internal(cause) => internal(cause),
        }
    }
}

/// The last answer while it is younger than `age`, or else a new one.
async fn fresh<T>(
    latest: &Latest<T>,
    age: Duration,
    look: impl Future<Output = Result<T, Problem>>,
) -> Result<Rc<T>, Problem> {
    // Others wait here for the state that the first one asks for.
    let mut latest = latest.lock().await;
    if let Some((at, last)) = &*latest
        && at.elapsed() < age
    {
        return Ok(Rc::clone(last));
    }
    let new = Rc::new(look.await?);
    *latest = Some((Instant::now(), Rc::clone(&new)));
    Ok(new)
}

/// A system call or a part of ours that cannot fail has failed.
fn internal(error: impl std::fmt::Display) -> Problem {
    log::warn!("API: {error}");
    Problem::new(500, format!("internal error: {error}"))
}

/// A role answers something else than was asked.
pub(crate) fn unexpected(reply: &Reply) -> Problem {
    match reply {
        Reply::Error(reason) => Problem::new(409, reason.clone()),
        other => internal(format!("unexpected response: {other:?}")),
    }
}
