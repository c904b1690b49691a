//! Reports what the kernel refuses, and what other programs do to our addresses, routes and rules.

use control::Severity;
use control::record::REMOVED;
use role::Frame;
use vrrp::Engine;

use super::netlink_port::name_by_netlink_port;
use crate::kernel::{KernelNotice, Owner};
use crate::view::View;

pub(crate) fn log_kernel_notice(notice: KernelNotice, engine: &Engine, frame: &mut Frame) {
    let (owner, severity, kind, text, hint) = match notice {
        KernelNotice::Refused { owner, text, error } => {
            let text = format!("the kernel rejected {text}: {error}");
            (owner, Severity::Error, "kernel-refused", text, Some("retrying until it is added"))
        }
        KernelNotice::Added { owner, text } => {
            (owner, Severity::Info, "kernel-accepted", format!("{text} has now been added"), None)
        }
        KernelNotice::Duplicate { owner, ip } => {
            let text =
                format!("{ip} failed duplicate address detection, and was added again without it");
            (owner, Severity::Info, "kernel-accepted", text, None)
        }
        KernelNotice::RemovalFailed { owner, text, error } => {
            let text = format!("cannot remove {text}: {error}");
            (owner, Severity::Error, "kernel-keeps", text, Some("retrying until it is removed"))
        }
        KernelNotice::Removed { owner, text, times, slowed, by } => {
            let slowly = if slowed { "; from now on once a second" } else { "" };
            let by = by.and_then(name_by_netlink_port);
            let hint = (times == 1 || by.is_some()).then(|| removal_hint(by.as_deref()));
            let by = by.as_deref().unwrap_or("another program");
            let text =
                format!("{text} was removed by {by}; restoring it (occurrence {times}){slowly}");
            (owner, Severity::Warning, REMOVED, text, hint)
        }
    };
    let name = owner_name(owner, engine);
    let prefix = name.map(|name| format!("({name}) ")).unwrap_or_default();
    frame.record_event(severity, name, kind, prefix + &text, hint.map(str::to_owned));
}

/// The problems with kernel objects that no instance's status shows.
pub(super) fn kernel_problems(View { kernel, engine, routers, .. }: View<'_>) -> Vec<String> {
    let statics = kernel.missing_statics().map(|(text, reason)| {
        let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
        format!("static {text} could not be set{reason}")
    });
    let stuck = kernel.stuck().map(|(owner, text, error)| {
        let name = match owner {
            Owner::Static => "static".to_owned(),
            Owner::Announced => "announced".to_owned(),
            Owner::Router(_) => format!("{}:", owner_name(owner, engine).unwrap_or_default()),
        };
        format!("{name} {text} could not be removed: {error}")
    });
    let strays = routers.ids().filter_map(|router| {
        let owner = Owner::Router(router);
        let strays = kernel.strays(owner);
        let ((ip, link), others) = strays.split_first()?;
        let more = match others.len() {
            0 => String::new(),
            count => format!(" (and {count} more)"),
        };
        let name = owner_name(owner, engine)?;
        Some(format!("{name} is not MASTER, but another program has set {ip} on {link}{more}"))
    });
    statics.chain(stuck).chain(strays).collect()
}

fn owner_name(owner: Owner, engine: &Engine) -> Option<&str> {
    let Owner::Router(router) = owner else { return None };
    engine.config(router).map(|config| config.name.as_str())
}

/// How to stop a program from removing addresses.
fn removal_hint(program: Option<&str>) -> &'static str {
    match program {
        Some("systemd-network") => {
            "in the .network file of the interface: KeepConfiguration=yes, and ManageForeignRoutes=no in \
             networkd.conf"
        }
        // An unmanaged interface gets no lease renewal, and no address at the next boot.
        Some("NetworkManager") => {
            "find out why it reconfigures the interface: journalctl -u NetworkManager; make the \
             interface unmanaged only if something else sets its primary address"
        }
        Some(_) => "find out why it does this, or stop it",
        None => {
            "systemd-networkd and NetworkManager do this when they reconfigure an interface: for \
             systemd-networkd set KeepConfiguration= or ManageForeignRoutes=no; for \
             NetworkManager see its journal"
        }
    }
}
