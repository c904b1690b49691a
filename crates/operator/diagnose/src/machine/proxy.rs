//! The proxy: file descriptors, certificates, directories and non-local binds.

use haproxy_cfg::outages;

use super::{HostFinding, HostSnapshot, Subject, programs};
use crate::node::endpoints;

const DAY: i64 = 24 * 60 * 60;
/// CAs renew a month before expiry, so less time than this means that the renewal has failed.
const EXPIRY_MARGIN: i64 = 14 * DAY;

pub(super) fn proxy(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let service = programs::proxy_service(subject.host);
    let is_hidden = subject.host.unchecked.iter().any(|(area, _)| *area == "programs");
    let runs = is_hidden || subject.host.programs.iter().any(|it| it.role == "haproxy");
    if !runs && subject.host.enabled.contains(service) {
        found.push(
            HostFinding::error(
                "proxy-does-not-run",
                format!("no proxy is running, although {service} is enabled"),
                "Clients are refused, and with `track_proxy` another node must hold the virtual IP. Once \
                 systemd reaches its restart limit, the proxy stays down.",
            )
            .fix(format!("journalctl -u {service} -n 50"))
            .fix("standfast check")
            .fix(format!("systemctl reset-failed {service}; systemctl start {service}")),
        );
    }
    let mut proxies = subject.host.programs.iter().filter(|it| it.role == "haproxy").peekable();
    let only_original = !is_hidden && proxies.peek().is_some() && proxies.all(|it| !it.is_ours);
    if only_original && subject.model.tracks().any(|it| !it.proxies.is_empty()) {
        found.push(
            HostFinding::error(
                "tracks-original",
                "`track_proxy` cannot see the HAProxy running here",
                "It tracks only Standfast's proxy, so it fails and causes FAULT or a lower priority.",
            )
            .fix("instead of `track_proxy`, use a vrrp_script with `pidof haproxy`"),
        );
    }
    for program in &subject.host.programs {
        let Some((used, limit)) = program.descriptors else { continue };
        if limit > 0 && used * 10 >= limit * 9 {
            found.push(
                HostFinding::error(
                    "descriptors-used-up",
                    format!(
                        "{} (process {}) uses {used} of {limit} file descriptors",
                        program.role, program.pid
                    ),
                    "Above the limit new connections wait or are refused, and checks fail.",
                )
                .fix(format!("prlimit --pid {} --nofile={}", program.pid, limit * 4))
                .fix("in the unit: LimitNOFILE=1048576"),
            );
        }
    }
    if !subject.host.unloaded_variables.is_empty() {
        let names = subject.host.unloaded_variables.join(", ");
        found.push(
            HostFinding::warning(
                "variables-not-loaded",
                format!("the proxy is running without the current value of {names}"),
                "A reload keeps the environment from startup, so a new variable is empty, even a password. \
                 A restart closes all connections.",
            )
            .fix(format!("systemctl daemon-reload; systemctl restart {service}")),
        );
    }
    for folder in &subject.host.missing_folders {
        found.push(
            HostFinding::error(
                "missing-folder",
                format!("{} of `{}` does not exist", folder.path.display(), folder.keyword),
                folder.consequence,
            )
            .fix(format!("install -d {}", folder.path.display()))
            .fix("in the unit: RuntimeDirectory=NAME, for a directory in /run"),
        );
    }
    let Some(config) = subject.proxy else { return };
    if let (Some(maxconn), Some(limit)) = (config.global.maxconn, subject.host.number("fs/nr_open"))
    {
        let needs = outages::descriptors(maxconn);
        if needs > limit {
            found.push(
                HostFinding::error(
                    "too-few-descriptors",
                    format!(
                        "maxconn {maxconn} needs {needs} file descriptors, but fs.nr_open is {limit}"
                    ),
                    "The proxy starts with a lower connection limit, or fails to start.",
                )
                .fix(format!("sysctl -w fs.nr_open={}", needs.next_power_of_two())),
            );
        }
    }
    let runs_ours = subject.host.programs.iter().any(|it| it.role == "haproxy" && it.is_ours);
    if !subject.host.has_haproxy || runs_ours || subject.host.enabled.contains("standfast-proxy") {
        return;
    }
    let binds = config.proxies.iter().filter(|it| !it.disabled).flat_map(|it| &it.binds);
    let mut shared = binds.filter(|it| !it.transparent).flat_map(endpoints);
    let Some(address) = shared.find(|it| subject.is_virtual(it.ip())) else { return };
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    if subject.host.number(&format!("net/{family}/ip_nonlocal_bind")) == Some(0) {
        found.push(
            HostFinding::error(
                "proxy-fails-on-backup",
                format!("as a BACKUP, HAProxy cannot listen on the virtual IP {}", address.ip()),
                "HAProxy fails to start, so clients are refused after a failover. Standfast's proxy is not \
                 affected.",
            )
            .fix(format!("sysctl -w net.{family}.ip_nonlocal_bind=1")),
        );
    }
}

/// The finding for a proxy that the daemon cannot reach. `None`: no Standfast proxy is running.
pub fn unreachable_proxy(host: &HostSnapshot) -> Option<HostFinding> {
    let proxy = host.programs.iter().find(|it| it.role == "haproxy" && it.is_ours)?;
    let finding = HostFinding::error(
        "proxy-socket-gone",
        format!(
            "the proxy is running (process {}), but its socket in /run/standfast is missing",
            proxy.pid
        ),
        "It serves clients, but its status cannot be queried. `track_proxy` treats it as down, at the \
         latest after an upgrade or restart of the daemon. Restarting the proxy recreates the socket and \
         closes its connections.",
    );
    Some(finding.fix(programs::service_command(host, "restart", programs::proxy_service(host))))
}

/// Checks CA certificates, revocation lists and intermediate certificates, which also expire.
fn ca_files(host: &HostSnapshot, reload: &str, found: &mut Vec<HostFinding>) {
    for (path, until) in &host.expiring_ca_files {
        let (path, why) = (
            path.display(),
            "After expiry, every client or server that is verified against this file is rejected.",
        );
        let finding = if *until < host.now {
            HostFinding::error(
                "authority-expired",
                format!("all CA certificates in {path} have expired"),
                why,
            )
        } else {
            let what = format!(
                "the last CA certificate in {path} expires within {} day(s)",
                (until - host.now) / DAY + 1
            );
            HostFinding::warning("authority-expires", what, why)
        };
        found.push(finding.fix("add the CA's new certificate to the file").fix(reload));
    }
    for path in &host.expired_crls {
        found.push(
            HostFinding::error(
                "revocation-list-expired",
                format!("a revocation list in {} has expired", path.display()),
                "Every client or server with a certificate from that CA is rejected, whether revoked or not.",
            )
            .fix("install the CA's current CRL, and remove CRLs for keys that the CA no longer uses")
            .fix(reload),
        );
    }
    for (path, issuers) in &host.missing_crls {
        let Some(first) = issuers.first() else { continue };
        let others = match issuers.len() - 1 {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        found.push(
            HostFinding::warning(
                "revocation-list-missing",
                format!("{} has no revocation list for the CA '{first}'{others}", path.display()),
                "With `crl-file`, every CA in a chain needs a CRL, including the root. Clients and servers \
                 whose chain has a CA without one are rejected.",
            )
            .fix("add a CRL signed with the CA's current key, or remove the CA from `ca-file`")
            .fix(reload),
        );
    }
    for path in &host.unloaded_crls {
        found.push(
            HostFinding::warning(
                "revocation-list-not-loaded",
                format!(
                    "{} has changed, but the proxy still uses the previous revocation list",
                    path.display()
                ),
                "Newly revoked certificates are still accepted. Once the old list expires, all \
                 certificates from that CA are rejected.",
            )
            .fix(reload),
        );
    }
    for path in &host.expired_chains {
        found.push(
            HostFinding::warning(
                "chain-expired",
                format!("the intermediate certificate in {} has expired", path.display()),
                "Clients that do not have a newer one refuse to connect.",
            )
            .fix("install the CA's current chain in the file")
            .fix(reload),
        );
    }
}

pub(super) fn certificates(subject: &Subject<'_>, found: &mut Vec<HostFinding>) {
    let reload =
        programs::service_command(subject.host, "reload", programs::proxy_service(subject.host));
    ca_files(subject.host, &reload, found);
    for certificate in &subject.host.certificates {
        let left = certificate.until - subject.host.now;
        let path = certificate.path.display();
        let served = certificate.served_until.map(|until| until - subject.host.now);
        if let Some(served) = served.filter(|served| *served < left.min(EXPIRY_MARGIN)) {
            let end = if served <= 0 { "has expired" } else { "expires soon" };
            found.push(
                HostFinding::error(
                    "certificate-not-loaded",
                    format!(
                        "{path} has changed, but the proxy still serves the previous certificate, which {end}"
                    ),
                    "The proxy reads the file on reload, so the renewal hook should reload it.",
                )
                .fix(&reload),
            );
            continue;
        }
        let is_overdue = left <= 0 || certificate.overdue <= subject.host.now;
        if is_overdue && served.is_some_and(|served| served > left.max(0)) {
            let end = if left <= 0 { "has expired" } else { "expires soon" };
            found.push(
                HostFinding::warning(
                    "certificate-not-saved",
                    format!("{path} {end}, but the proxy serves a newer certificate from memory"),
                    "A reload or restart reverts to the certificate in the file.",
                )
                .fix("write the new certificate into that file before the next reload"),
            );
            continue;
        }
        let finding = if left <= 0 {
            let what = match -left / DAY {
                0 => format!("{path} expired today"),
                1 => format!("{path} expired yesterday"),
                days => format!("{path} expired {days} days ago"),
            };
            HostFinding::error(
                "certificate-expired",
                what,
                "Peers that verify it refuse the connection.",
            )
        } else if is_overdue {
            let what = match left / DAY {
                0 => format!("{path} expires today"),
                1 => format!("{path} expires tomorrow"),
                days => format!("{path} expires in {days} days"),
            };
            HostFinding::warning(
                "certificate-expires",
                what,
                "It should have been renewed by now. After it expires, clients cannot connect.",
            )
        } else {
            continue;
        };
        found.push(if certificate.is_managed {
            finding.fix("echo 'acme status' | socat - UNIX:/run/haproxy/admin.sock")
        } else if certificate.is_of_frontend {
            finding.fix("certbot renew").fix(&reload)
        } else {
            finding.fix("install a new certificate in the file").fix(&reload)
        });
    }
}
