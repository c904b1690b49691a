//! Checks the general setup: mail, secrets, strict mode and empty configurations.

use std::collections::HashMap;

use findings::source::Span;

use super::Subject;
use super::tls_files::naming;
use crate::diagnostic::{Diagnostics, IntoDiagnostic, Setup};
use crate::model::Family;
use crate::model::vrrp::{Auth, HmacMode, Transport, Version};
use crate::tree::{Item, Tree};

pub(super) fn check(subject: &Subject<'_>, found: &mut Diagnostics) {
    mail(subject, found);
    secrets(subject, found);
    tokens(subject, found);
    strict(subject, found);
    strict_switched_off(subject, found);
    newer_adverts(subject, found);
    newer_bfd_port(subject, found);
    hop_limit(subject, found);
    tracked_directories(subject, found);
    empty(subject, found);
}

/// The first item of that name, depth first.
pub(crate) fn first<'a>(items: &'a [Item], keyword: &str) -> Option<&'a Item> {
    items.iter().find_map(|item| {
        if item.keyword.as_str() == keyword { Some(item) } else { first(item.items(), keyword) }
    })
}

fn mail(subject: &Subject<'_>, found: &mut Diagnostics) {
    let (model, mail) = (subject.model, &subject.model.global.mail);
    let requested = model
        .vrrp
        .iter()
        .map(|i| (i.smtp_alert, i.origin("smtp_alert")))
        .chain(model.sync_groups.iter().map(|g| (g.smtp_alert, g.origins.of("smtp_alert"))))
        .chain(model.virtual_servers.iter().map(|v| (v.smtp_alert, v.origins.of("smtp_alert"))))
        .find(|(alert, _)| *alert);
    // Real servers send mail by default, so they do not count as a request for alerts.
    let real = model.virtual_servers.iter().flat_map(|v| &v.real_servers).any(|r| r.smtp_alert);
    let missing = match (mail.recipients.is_empty(), mail.server.is_none()) {
        (true, true) => "no recipients and no server are configured",
        (true, false) => "no recipients are configured",
        (false, true) => "no server is configured",
        (false, false) => "",
    };
    if let (Some((_, origin)), false) = (requested, missing.is_empty())
        && let Some(span) = origin.span()
    {
        Setup::NoRecipients
            .warning(format!("mail alerts are enabled, but {missing}"))
            .at(span, "enabled here")
            .help("in global_defs: `notification_email { ADDRESS }` and `smtp_server HOST`")
            .report_to(found);
    }
    if requested.is_none()
        && !real
        && !mail.recipients.is_empty()
        && (!model.vrrp.is_empty() || !model.virtual_servers.is_empty())
        && let Some(item) = first(&subject.tree.items, "notification_email")
    {
        Setup::MailUnused.advice("no mail will be sent")
                .at(item.keyword.span, "recipients are configured, but no mail alerts are enabled")
                .help("add `smtp_alert` to the instances that should send mail, or to global_defs for all").report_to(found);
    }
}

/// Example passwords from tutorials.
const COMMON: [&str; 16] = [
    "1111",
    "11111111",
    "1234",
    "12345",
    "123456",
    "12345678",
    "password",
    "passw0rd",
    "secret",
    "keepalived",
    "k@l!ve1",
    "qwerty",
    "pass",
    "test",
    "admin",
    "root",
];

fn secrets(subject: &Subject<'_>, found: &mut Diagnostics) {
    let mut secret_span: Option<Span> = None;
    // There can be thousands of instances, so index them by name.
    let items: HashMap<&str, &Item> = subject
        .tree
        .items
        .iter()
        .filter(|item| item.keyword.as_str() == "vrrp_instance")
        .filter_map(|item| Some((item.arg(0)?.as_str(), item)))
        .collect();
    for instance in &subject.model.vrrp {
        let secret = match &instance.auth {
            Auth::None => continue,
            Auth::Pass(secret) | Auth::Ah(secret) => secret,
            Auth::Hmac(hmac) => {
                if hmac.keys.len() > instance.key_files.len() {
                    secret_span = secret_span.or(Some(instance.name.span));
                }
                continue;
            }
        };
        let block = items.get(&*instance.name);
        let Some(item) = block.and_then(|item| first(item.items(), "auth_pass")) else { continue };
        let span = item.arg(0).map_or(item.keyword.span, |word| word.span);
        secret_span = secret_span.or(Some(span));
        if COMMON.iter().any(|common| common.as_bytes() == secret.bytes()) {
            Setup::WeakPassword
                .advice(format!("the password of `{}` is a well-known example", instance.name))
                .at(span, "")
                .help("another group on the network with the same router id may use it too")
                .help(
                    "it is sent in clear text: for protection use auth_hmac or a dedicated network",
                )
                .report_to(found);
        }
    }
    let Some(at) = secret_span else { return };
    let path = subject.sources.file(at.file).path();
    if let Some(mode) = subject.environment.mode(path).filter(|mode| mode & 0o004 != 0) {
        Setup::ReadableSecret
            .advice(format!("{} is world-readable (mode {mode:04o})", path.display()))
            .at(at, "it contains a password")
            .help(format!("chmod 640 {}", path.display()))
            .report_to(found);
    }
}

/// Reports unusable API token files.
fn tokens(subject: &Subject<'_>, found: &mut Diagnostics) {
    for (keyword, path) in subject.model.global.api.token_files() {
        if let Some(why) = subject.environment.token(path)
            && let Some(item) = naming(&subject.tree.items, &[keyword], path)
        {
            let help = match path.is_absolute() {
                // Overwriting the file would keep its mode, and lock out clients that have the token.
                true if subject.environment.mode(path).is_some() => {
                    "it needs mode 600 or 640, and 32 to 64 characters, as `openssl rand -hex 32` prints".to_owned()
                }
                true => format!("(umask 077; openssl rand -hex 32 > {})", path.display()),
                false => format!("put the token into a file: `{keyword} /etc/keepalived/FILE`"),
            };
            // A word that is not an absolute path may be the token itself.
            let name = path.to_str().filter(|_| path.is_absolute()).unwrap_or_default();
            Setup::UnusableToken
                .warning(format!("{} contains no valid token: {why}", path.display()))
                .at(item.arg(0).map_or(item.keyword.span, |word| word.span), "")
                .help(help)
                .naming(name)
                .report_to(found);
        }
    }
}

/// The `auth_pass` line of an instance.
pub(crate) fn password_item<'a>(tree: &'a Tree, instance: &str) -> Option<&'a Item> {
    first(tree.instance(instance)?.items(), "auth_pass")
}

fn strict(subject: &Subject<'_>, found: &mut Diagnostics) {
    let iptables = first(&subject.tree.items, "vrrp_iptables").filter(|it| it.args.is_empty());
    let affected: Vec<_> = subject
        .model
        .vrrp
        .iter()
        .filter(|i| i.strict && !i.is_owner() && !i.accept && !i.vips.is_empty())
        .collect();
    let Some(first) = affected.first() else { return };
    let Some(span) = first.origin("strict_mode").span() else { return };
    let names: Vec<String> = affected.iter().take(3).map(|i| format!("`{}`", i.name)).collect();
    let more = if affected.len() > 3 { " and others" } else { "" };
    let mut diagnostic = Setup::StrictDropsTraffic
        .warning(format!("the addresses of {}{more} will not respond", names.join(", ")))
        .at(span, "strict mode drops traffic to them, including ping");
    if let Some(vip) = first.vips.first() {
        diagnostic = diagnostic.also(vip.span, "for example this one");
    }
    if let Some(line) = iptables {
        let text = "this allowed the traffic in Keepalived 1.3, but does not here";
        diagnostic = diagnostic.also(line.keyword.span, text);
    }
    diagnostic = if first.version == Version::V3 {
        diagnostic.help("write `accept` in the instance, or remove vrrp_strict")
    } else {
        diagnostic.help("remove vrrp_strict, or use version 3 with `accept`")
    };
    if affected.iter().any(|it| password_item(subject.tree, &it.name).is_some()) {
        diagnostic = diagnostic.help(
            "remove `authentication` along with vrrp_strict: it would take effect, and a node that is still strict would become a second MASTER",
        );
    }
    diagnostic.report_to(found);
}

/// Keepalived 2.2.7 ignores the argument of `vrrp_strict`. Strict mode disables authentication and `vmac_xmit_base`:
/// the kernel delivers adverts from the virtual MAC only to our VMAC, where we would not listen.
fn strict_switched_off(subject: &Subject<'_>, found: &mut Diagnostics) {
    let globals = subject.tree.items.iter().filter(|it| it.keyword.as_str() == "global_defs");
    let mut lines = globals.flat_map(Item::items);
    let Some(line) = lines.rfind(|it| it.keyword.as_str() == "vrrp_strict") else { return };
    let instances = subject.model.vrrp.iter();
    let mut inheriting = instances.filter(|it| it.origin("strict_mode").written_at().is_none());
    let affected = inheriting.find_map(|it| {
        if matches!(it.auth, Auth::Pass(_) | Auth::Ah(_)) {
            return Some((it, "rejects this node's adverts", "authentication"));
        }
        let by_base = it.vmac_xmit_base && it.own_device.is_some() && !it.transport.is_unicast();
        by_base.then_some((it, "sends adverts that this node does not receive", "`vmac_xmit_base`"))
    });
    let Some((instance, what, dropped)) = affected else { return };
    Setup::StrictInKeepalived
        .warning(format!("a node with Keepalived 2.2.7 {what} for `{}`", instance.name))
        .at(
            line.line_span,
            format!("2.2.7 treats this as on and drops {dropped}; Standfast does not"),
        )
        .help("both become MASTER; first remove the line on all nodes at once")
        .report_to(found);
}

/// Keepalived 2.2.7 ignores keywords of later versions, including those that change the adverts.
fn newer_adverts(subject: &Subject<'_>, found: &mut Diagnostics) {
    let affected = subject.model.vrrp.iter().find_map(|it| {
        let signs = matches!(&it.auth, Auth::Hmac(hmac) if hmac.mode != HmacMode::ReceiveOnly);
        let as_v2 = it.v3_checksum_as_v2 && it.version == Version::V3 && it.family == Family::V4;
        let line = if signs {
            first(subject.tree.instance(&it.name)?.items(), "auth_hmac").map(|it| it.line_span)
        } else {
            it.origin("v3_checksum_as_v2").span().filter(|_| as_v2)
        };
        Some((it, line?))
    });
    let Some((instance, line)) = affected else { return };
    Setup::NewerAdverts
        .advice(format!(
            "a node with Keepalived 2.2.7 rejects this node's adverts for `{}`",
            instance.name
        ))
        .at(line, "unknown to that version, which ignores it")
        .help("both become MASTER; remove this while such a node is in the group")
        .report_to(found);
}

/// Keepalived 2.2.7 ignores `multihop`, and stays on the single-hop port.
fn newer_bfd_port(subject: &Subject<'_>, found: &mut Diagnostics) {
    let Some(session) = subject.model.bfd_instances.iter().find(|it| it.multihop) else { return };
    Setup::NewerBfdPort
        .advice(format!("a neighbour with Keepalived 2.2.7 does not respond to `{}`", session.name))
        .at(session.name.span, "has `multihop`: Standfast uses port 4784, 2.2.7 uses 3784")
        .help("if this session has worked with 2.2.7 on either side, remove `multihop`")
        .report_to(found);
}

/// Keepalived 2.2.7 leaves the hop limit of unicast adverts to the kernel. The peer's `max_ttl` is probably like ours.
fn hop_limit(subject: &Subject<'_>, found: &mut Diagnostics) {
    for instance in &subject.model.vrrp {
        let Transport::Unicast { peers } = &instance.transport else { continue };
        if instance.family == Family::V6
            && instance.origin("unicast_ttl").is_default()
            && peers.iter().any(|peer| peer.max_ttl.is_some_and(|max| max <= 64))
        {
            Setup::HopLimitTooHigh
                .warning("a peer with the same `max_ttl` rejects this node's adverts")
                .at(instance.name.span, "sends the hop limit 255, where Keepalived 2.2.7 sends 64")
                .help("both become MASTER; write `unicast_ttl 64`")
                .report_to(found);
        }
    }
}

/// Keepalived does not track a file whose directory is missing.
fn tracked_directories(subject: &Subject<'_>, found: &mut Diagnostics) {
    for file in &subject.model.track_files {
        let mut uses = subject.model.tracks().flat_map(|it| &it.files);
        if uses.any(|it| *it.name == *file.name && it.weight.value == 0 && it.weight.reverse)
            && let Some(directory) = file.path.parent().filter(|it| it.is_absolute())
            && subject.environment.is_missing(directory)
        {
            Setup::NoTrackedDirectory
                .warning(format!("there is no directory {}", directory.display()))
                .at(file.name.span, "causes FAULT in Standfast; Keepalived does not track it")
                .help("create the directory before the daemon starts")
                .report_to(found);
        }
    }
}

fn empty(subject: &Subject<'_>, found: &mut Diagnostics) {
    let m = subject.model;
    let is_empty = m.vrrp.is_empty()
        && m.announcements.is_empty()
        && m.virtual_servers.is_empty()
        && m.bfd_instances.is_empty()
        && m.static_addresses.is_empty()
        && m.static_routes.is_empty()
        && m.static_rules.is_empty();
    // Invalid blocks have already been reported.
    let has_blocks = subject.tree.items.iter().any(|item| {
        matches!(
            item.keyword.as_str(),
            "vrrp_instance" | "announce_instance" | "virtual_server" | "bfd_instance"
        )
    });
    if is_empty && !has_blocks {
        Setup::NothingToRun.advice("the configuration defines nothing to run").report_to(found);
    }
}
