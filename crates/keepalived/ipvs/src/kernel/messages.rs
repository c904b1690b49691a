//! Messages for rejected requests and for changes by other programs.

use std::io::{self, ErrorKind::NotFound};

use netlink::KernelError;
use netlink::ipvs::{Drift, Request, SyncRole};

use super::MAX_REPORTED;

/// The name that `ipvsadm` uses.
pub(crate) fn role_word(role: SyncRole) -> &'static str {
    match role {
        SyncRole::Master => "master",
        SyncRole::Backup => "backup",
    }
}

/// The text for refusals beyond [`MAX_REPORTED`].
pub(super) fn more_requests(count: usize) -> Option<String> {
    match count {
        0 => None,
        1 => Some("1 more request was refused".to_owned()),
        _ => Some(format!("{count} more requests were refused")),
    }
}

/// Changes by others: the first ones as text, and the number of the rest.
pub(super) fn describe_drifts(drifts: &[Drift]) -> Vec<String> {
    let mut texts: Vec<String> =
        drifts.iter().take(MAX_REPORTED).map(ToString::to_string).collect();
    let more = drifts.len().saturating_sub(MAX_REPORTED);
    if more > 0 {
        texts.push(format!("{more} more changes by another program"));
    }
    texts
}

/// Explains an error where the kernel's text is misleading.
pub(super) fn explain(request: &Request, error: &KernelError) -> String {
    match request {
        Request::NewService(_, service) | Request::SetService(_, service)
            if error.errno().is_some_and(|errno| io::Error::from(errno).kind() == NotFound) =>
        {
            let scheduler = &service.scheduler;
            match &service.engine {
                None => {
                    format!("the kernel has no scheduler {scheduler} (modprobe ip_vs_{scheduler})")
                }
                Some(engine) => format!(
                    "the kernel has no scheduler {scheduler} or no persistence engine {engine} \
                     (modprobe -a ip_vs_{scheduler} ip_vs_pe_{engine})"
                ),
            }
        }
        _ => {
            request.hint(error).map_or_else(|| error.to_string(), |hint| format!("{error}: {hint}"))
        }
    }
}

/// A request about services, as text.
pub(super) fn describe_failure(request: &Request) -> String {
    match request {
        Request::NewService(key, service) => {
            format!("the service {key} ({}) cannot be added", service.scheduler)
        }
        Request::SetService(key, service) => {
            format!("the service {key} ({}) cannot be changed", service.scheduler)
        }
        Request::DelService(key) => format!("the service {key} cannot be removed"),
        Request::NewDestination(key, address, to) => {
            format!("{address} ({}) cannot be added to {key}", to.forwarding)
        }
        Request::SetDestination(key, address, to) => {
            format!("{address} ({}) of {key} cannot be changed", to.forwarding)
        }
        Request::DelDestination(key, address) => {
            format!("{address} cannot be removed from {key}")
        }
        Request::SetTimeouts(_) => "timeouts cannot be set".to_owned(),
        Request::StartDaemon(daemon) => {
            let (role, interface) = (role_word(daemon.role), &daemon.interface);
            format!("the {role} daemon on {interface} cannot be started")
        }
        Request::StopDaemon(role) => format!("the {} daemon cannot be stopped", role_word(*role)),
        Request::Flush => "the table cannot be flushed".to_owned(),
    }
}
