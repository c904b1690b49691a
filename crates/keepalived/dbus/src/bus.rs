//! The connection to the system bus: sends signals, replies to calls, and reconnects when it is lost.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

use control::api::{Attributed, Reply, RouterRequest};
use control::daemon::Verdict;
use control::link::Link;
use control::supervisor::SupervisorRequest;
use tokio::time::{sleep, timeout};
use zbus::connection::Builder;
use zbus::export::futures_core::Stream as _;
use zbus::fdo::Error;
use zbus::message::{Flags, Header, Message, Type};
use zbus::names::InterfaceName;
use zbus::{Connection, DynamicType, MessageStream, Variant};

use crate::follow::FAILOVER;
use crate::objects::{Call, CallResult, Change, DAEMON, INSTANCE, number};
use crate::role::Service;

/// Timeout for connecting to the bus and for its responses.
const BUS_TIMEOUT: Duration = Duration::from_secs(10);
/// Pauses between attempts to connect.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// Serves the bus forever. A connection problem is logged once.
pub(crate) async fn serve(service: Rc<Service>) {
    let (mut pause, mut is_logged) = (FIRST_PAUSE, false);
    let mut names = service.name.subscribe();
    loop {
        let name = names.borrow_and_update().clone();
        match connect(&name).await {
            Ok(messages) => {
                log::info!("D-Bus: serving {name}");
                is_logged = tokio::select! {
                    () = serve_connection(&service, messages) => true,
                    _ = names.changed() => false,
                };
                service.bus.take();
                if is_logged {
                    log::warn!("D-Bus: lost the connection to the bus; reconnecting");
                }
                pause = FIRST_PAUSE;
            }
            Err(reason) => {
                if !std::mem::replace(&mut is_logged, true) {
                    log::warn!("D-Bus: cannot register {name} yet: {reason}");
                }
            }
        }
        sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

async fn connect(name: &str) -> Result<MessageStream, String> {
    // A second daemon of this machine must not take the name away.
    let builder = Builder::system()
        .name(name.to_owned())
        .allow_name_replacements(false)
        .method_timeout(BUS_TIMEOUT);
    match timeout(BUS_TIMEOUT, builder.build_message_stream()).await {
        Ok(Ok(messages)) => Ok(messages),
        Ok(Err(zbus::Error::NameTaken)) => Err("another process owns this name".to_owned()),
        Ok(Err(zbus::Error::FDO(error))) if matches!(*error, Error::AccessDenied(_)) => {
            Err(format!("{error}; a policy file in /etc/dbus-1/system.d must allow it"))
        }
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("the bus does not respond".to_owned()),
    }
}

/// Serves a connection until it ends.
async fn serve_connection(service: &Rc<Service>, mut messages: MessageStream) {
    let bus = Connection::from(&messages);
    service.bus.replace(Some(bus.clone()));
    emit_daemon_signal(service, "VrrpStarted").await;
    let states = service.objects.borrow().states();
    emit_state_changes(service, states).await;
    while let Some(message) = next(&mut messages).await {
        if let Ok(message) = message
            && message.message_type() == Type::MethodCall
        {
            handle_call(service, &bus, message).await;
        }
    }
}

async fn next(messages: &mut MessageStream) -> Option<zbus::Result<Message>> {
    poll_fn(|context| Pin::new(&mut *messages).poll_next(context)).await
}

/// Replies to a call. A call that another process carries out gets its reply when that has finished.
async fn handle_call(service: &Rc<Service>, bus: &Connection, message: Message) {
    let header = message.header();
    let body = message.body();
    let arguments = body
        .deserialize::<(&str, &str)>()
        .map(|(one, two)| vec![one, two])
        .or_else(|_| body.deserialize::<&str>().map(|one| vec![one]))
        .or_else(|_| body.deserialize::<(&str, &str, Variant<'_>)>().map(|it| vec![it.0, it.1]));
    let call = Call {
        path: header.path().map_or("/", |path| path.as_str()),
        interface: header.interface().map(InterfaceName::as_str),
        method: header.member().map_or("", |member| member.as_str()),
        arguments: arguments.unwrap_or_default(),
    };
    let result = match call.method {
        "Ping" | "GetMachineId" if call.interface == Some("org.freedesktop.DBus.Peer") => {
            handle_peer_call(call.method)
        }
        _ => service.objects.borrow().handle_call(&call),
    };
    match result {
        Ok(CallResult::Nothing) => reply(bus, &header, Ok(&())).await,
        Ok(CallResult::Text(text)) => reply(bus, &header, Ok(&text)).await,
        Ok(CallResult::Value(_) | CallResult::Values(_)) if service.is_stale.get() => {
            let error = Error::Failed(format!("the {FAILOVER} role does not respond"));
            reply::<()>(bus, &header, Err(error)).await;
        }
        Ok(CallResult::Value(value)) => reply(bus, &header, Ok(&value)).await,
        Ok(CallResult::Values(values)) => reply(bus, &header, Ok(&values)).await,
        Err(error) => reply::<()>(bus, &header, Err(error)).await,
        Ok(command @ (CallResult::Command(_) | CallResult::Reload)) => {
            let (service, bus, message) = (Rc::clone(service), bus.clone(), message.clone());
            tokio::task::spawn_local(async move {
                let header = message.header();
                let by = caller(&bus, &header).await;
                let done = match command {
                    CallResult::Command(command) => {
                        send_command(&service.link, &command, &by).await
                    }
                    _ => reload(&service.link, by).await,
                };
                reply(&bus, &header, done.as_ref().map_err(|it| Error::Failed(it.clone()))).await;
            });
        }
    }
}

fn handle_peer_call(method: &str) -> Result<CallResult, Error> {
    if method == "Ping" {
        return Ok(CallResult::Nothing);
    }
    let id = std::fs::read_to_string("/etc/machine-id");
    id.map(|id| CallResult::Text(id.trim().to_owned())).map_err(|it| Error::Failed(it.to_string()))
}

async fn reply<B: serde::Serialize + DynamicType>(
    bus: &Connection,
    call: &Header<'_>,
    result: Result<&B, Error>,
) {
    if call.primary().flags().contains(Flags::NO_REPLY_EXPECTED) {
        return;
    }
    let sent = match result {
        Ok(body) => bus.reply(call, body).await,
        Err(error) => bus.reply_dbus_error(call, error).await,
    };
    if let Err(error) = sent {
        log::debug!("D-Bus: cannot send a reply: {error}");
    }
}

/// Describes the caller, for the log and the journal.
async fn caller(bus: &Connection, call: &Header<'_>) -> String {
    let sender = call.sender().map_or("", |sender| sender.as_str());
    let query = async |method: &str| {
        let bus_itself = "org.freedesktop.DBus";
        let path = "/org/freedesktop/DBus";
        let reply = bus.call_method(Some(bus_itself), path, Some(bus_itself), method, &sender);
        reply.await.ok()?.body().deserialize::<u32>().ok()
    };
    match (query("GetConnectionUnixProcessID").await, query("GetConnectionUnixUser").await) {
        (Some(pid), Some(uid)) => {
            format!("{} by D-Bus", sys::users::describe_process_user(pid, uid))
        }
        _ => format!("{sender} on D-Bus"),
    }
}

async fn send_command(link: &Link, command: &RouterRequest, by: &str) -> Result<(), String> {
    match link.role(FAILOVER, &Attributed { command, by }).await {
        Ok(Some(Reply::Done(_))) => Ok(()),
        Ok(Some(Reply::Error(reason))) => Err(reason),
        Ok(Some(other)) => Err(format!("unexpected reply: {other:?}")),
        Ok(None) => Err("the failover role is not running".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

async fn reload(link: &Link, by: String) -> Result<(), String> {
    let verdict = link.value::<Verdict>(SupervisorRequest::Reload { dry_run: false, by }).await;
    verdict.map_err(|error| error.to_string())?.refused.map_or(Ok(()), Err)
}

/// Emits a signal of the daemon's object, if the bus is connected.
pub(crate) async fn emit_daemon_signal(service: &Service, signal: &str) {
    let path = service.objects.borrow().daemon();
    emit(service, &path, DAEMON, signal, &()).await;
}

/// Emits the signals for state changes of instances.
pub(crate) async fn emit_state_changes(
    service: &Service,
    changes: impl IntoIterator<Item = Change>,
) {
    for (path, state) in changes {
        let state = number(state);
        emit(service, &path, INSTANCE, "VrrpStatusChange", &state.0).await;
        let values = HashMap::from([("State", Variant::from(state))]);
        let changed = (INSTANCE, values, Vec::<&str>::new());
        emit(service, &path, "org.freedesktop.DBus.Properties", "PropertiesChanged", &changed)
            .await;
    }
}

async fn emit<B: serde::Serialize + DynamicType>(
    service: &Service,
    path: &str,
    interface: &str,
    signal: &str,
    body: &B,
) {
    let Some(bus) = service.bus.borrow().clone() else { return };
    if let Err(error) = bus.emit_signal(None::<&str>, path, interface, signal, body).await {
        log::debug!("D-Bus: cannot send {signal}: {error}");
    }
}

/// Emits the signals for the daemon's shutdown.
pub(crate) async fn end(service: &Service) {
    let changes = service.objects.borrow_mut().end();
    emit_state_changes(service, changes).await;
    emit_daemon_signal(service, "VrrpStopped").await;
    let bus = service.bus.take();
    if let Some(bus) = bus
        && let Err(error) = bus.flush().await
    {
        log::debug!("D-Bus: {error}");
    }
}
