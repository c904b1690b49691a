//! `external-check`: runs the administrator's command, with the server's details in arguments and environment
//! variables.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Endpoint;
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::model::server::Host;
use proxy_io::lock::lock;
use proxy_select::health::{Status, Verdict};
use sys::process::in_path;
use sys::script::{Outcome, ScriptCommand};
use tokio::sync::OwnedMutexGuard;
use tokio::task::spawn_local;
use tokio::time::timeout;

use super::subject::{Subject, postponed};

pub(super) use probe::command::ChildReaper;

/// The search path for programs, unless `external-check path` is set.
const PATH: &str = "/bin:/usr/bin";
/// How long a command waits for the one from before a reload. That one may hang, and the reload may have fixed it.
const PREVIOUS_COMMAND_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits for the server's last command. One that takes too long does not delay later ones too.
async fn wait_for_previous_command(subject: &Subject) -> OwnedMutexGuard<()> {
    let command = &subject.server.checks.command;
    loop {
        let last = Arc::clone(&*lock(command));
        if let Ok(turn) = timeout(PREVIOUS_COMMAND_TIMEOUT, last.lock_owned()).await {
            return turn;
        }
        *lock(command) = Arc::default();
    }
}

/// Runs the command; its exit status is the verdict.
pub(super) async fn run(
    subject: &Subject,
    command: &str,
    path: Option<&str>,
    time_limit: Duration,
    reaper: &Rc<ChildReaper>,
) -> Verdict {
    let program = in_path(command, OsStr::new(path.unwrap_or(PATH)));
    let command = with_arguments_and_environment(ScriptCommand::new(program), subject, path);
    let owner = Arc::as_ptr(&subject.server).addr() as u64;
    let (turn, reaper) = (wait_for_previous_command(subject).await, Rc::clone(reaper));
    // Use a separate task, which no reload cancels: a script that leaves its lock behind fails from then on.
    let running = spawn_local(async move {
        let _turn = turn;
        probe::command::outcome(&command, time_limit, owner, &reaper).await
    });
    let outcome = match running.await {
        Ok(Ok(outcome)) => outcome,
        Ok(Err(shortage)) => return postponed(shortage.reason),
        Err(error) => return postponed(error.to_string()),
    };
    match outcome {
        Outcome::Exited(0) => Verdict::new(Status::ProcessOk),
        Outcome::Exited(status) => Verdict::new(Status::ProcessError).code(status.into()),
        Outcome::Signalled(_) => Verdict::new(Status::ProcessError).code(-1),
        Outcome::TimedOut => Verdict::new(Status::ProcessTimeout),
        // All servers of the backend have this command, so a failure would empty it.
        Outcome::NotStarted(reason) => postponed(reason),
    }
}

/// Adds HAProxy's arguments and environment variables to the command.
fn with_arguments_and_environment(
    command: ScriptCommand,
    subject: &Subject,
    path: Option<&str>,
) -> ScriptCommand {
    let proxy = &*subject.proxy.config;
    let server = &*subject.server.config;
    let listener = proxy.binds.iter().flat_map(|bind| &bind.endpoints).find_map(|it| match it {
        Endpoint::Ip(address) => Some((address.ip().to_string(), address.port().to_string())),
        Endpoint::Unix(path) => Some((path.display().to_string(), String::new())),
        _ => None,
    });
    let (proxy_address, proxy_port) = listener.unwrap_or_default();
    let (server_address, server_port) =
        match (&server.address.host, subject.server.address_without_client()) {
            (Host::Unix(path), _) => (path.display().to_string(), String::new()),
            (_, Some(address)) => (address.ip().to_string(), address.port().to_string()),
            _ => Default::default(),
        };
    let or_unused = |text: &String| match text.is_empty() {
        true => "NOT_USED".to_owned(),
        false => text.clone(),
    };
    let wanted = [&proxy_address, &proxy_port, &server_address, &server_port].map(or_unused);
    let flag = |it: bool| u8::from(it).to_string();
    let protocol = match (proxy.mode, server.protocol.as_deref()) {
        (Mode::Tcp, _) => "tcp",
        (Mode::Udp, _) => "udp",
        (Mode::Http, Some("h2")) => "h2",
        (Mode::Http, _) => "h1",
    };
    let variables = [
        ("HAPROXY_PROXY_NAME", proxy.name.to_string()),
        ("HAPROXY_PROXY_ID", proxy.id.to_string()),
        ("HAPROXY_PROXY_ADDR", proxy_address),
        ("HAPROXY_PROXY_PORT", proxy_port),
        ("HAPROXY_SERVER_NAME", server.name.to_string()),
        ("HAPROXY_SERVER_ID", server.id.to_string()),
        ("HAPROXY_SERVER_ADDR", server_address),
        ("HAPROXY_SERVER_PORT", server_port),
        ("HAPROXY_SERVER_MAXCONN", server.maxconn.to_string()),
        (
            "HAPROXY_SERVER_CURCONN",
            subject.server.counters.sessions.load(Ordering::Relaxed).to_string(),
        ),
        ("HAPROXY_SERVER_SSL", flag(server.tls.as_ref().is_some_and(|tls| tls.traffic))),
        ("HAPROXY_SERVER_PROTO", protocol.to_owned()),
    ];
    let mut all = inherited(&subject.generation.config);
    let path = path.map(|path| ("PATH", path.to_owned()));
    all.extend(variables.into_iter().chain(path).map(|(name, value)| (name.to_owned(), value)));
    let variables = Some(all.iter().map(|(name, value)| format!("{name}={value}")).collect());
    ScriptCommand { variables, ..command }.with_args(wanted)
}

/// With `preserve-env`: the process environment, as modified by the configuration.
fn inherited(config: &Config) -> BTreeMap<String, String> {
    if !config.global.checks_inherit_environment {
        return BTreeMap::new();
    }
    let text =
        |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
    config.environment.all(std::env::vars_os()).into_iter().filter_map(text).collect()
}
