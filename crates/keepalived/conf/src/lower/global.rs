//! `global_defs` and the simple top-level keywords.

use std::path::PathBuf;
use std::time::Duration;

use super::context::{Context, Words, Written, parse_integer};
use super::mail::SMTPS;
use super::slot::Read;
use crate::diagnostic::{IntoDiagnostic, Language, Scripts};
use crate::keywords::{BlockId, Keyword, Target, block};
use crate::model::command::Fifo;
use crate::model::global::{
    DynamicInterfaces, FlushOnStop, Iptables, LvsSyncDaemon, MailSecurity, RxBufsPolicy,
};
use crate::model::{Command, Global, Instance, Name, NotCompared};
use crate::tree::{Item, Token};

/// The global settings while they are being read.
#[derive(Default)]
pub(crate) struct GlobalDraft {
    pub(super) global: Global,
    /// `notify_fifo_script`, `vrrp_notify_fifo_script`, `lvs_notify_fifo_script`: they may precede their FIFOs.
    pub(crate) fifo_scripts: [Option<Command>; 3],
    /// Whether `smtp_server` has a port.
    pub(super) mail_port_written: bool,
}

impl GlobalDraft {
    /// A `global_defs` block.
    pub(super) fn block(&mut self, cx: &mut Context<'_>, items: &[Item]) {
        for item in items {
            if let Some(keyword) = cx.keyword(BlockId::GlobalDefs, item) {
                self.line(cx, item, keyword);
            }
        }
    }

    /// Reads a line of `global_defs`, or a top-level line.
    pub(super) fn line(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) {
        if keyword.name == "script_user" && self.global.script_user.is_none() {
            self.warn_of_scripts_above(cx, item);
        }
        let g = &mut self.global;
        if let Some(at) = cx.store(g, item, keyword) {
            g.origins.written(keyword.setting(), at);
            return;
        }
        let handled = default_of_instances(&mut g.vrrp.instances, cx, item, keyword)
            || cx.fill(self, item, keyword)
            || self.mail(cx, item, keyword)
            || self.special(cx, item, keyword);
        if !handled {
            cx.unhandled(keyword, item);
        }
    }

    /// Warns about scripts above the first `script_user` line, to which Keepalived does not apply it.
    fn warn_of_scripts_above(&self, cx: &mut Context<'_>, line: &Item) {
        // With these two users a script loses no privileges.
        let restricts = |user: &&Token| !matches!(user.as_str(), "root" | "keepalived_script");
        let Some(user) = line.args.first().filter(restricts) else { return };
        let once = [&self.global.startup_script, &self.global.shutdown_script];
        let commands = once.into_iter().chain(&self.fifo_scripts).flatten();
        for command in commands.filter(|command| command.user.is_none()) {
            Scripts::UserDiffers
                .warning(format!("this script runs as {}, unlike in Keepalived", user.as_str()))
                .at(
                    command.span,
                    "Keepalived runs it as root, or as keepalived_script if that exists",
                )
                .also(user.span, "Keepalived applies this only to the lines below")
                .help("add the user after the command: `root` if it needs root")
                .report_to(cx);
        }
    }

    /// Handles the keywords that do not map to a field.
    fn special(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> bool {
        let g = &mut self.global;
        let word = |at: usize| item.args.get(at).map(|t| t.to_string());
        match keyword.name {
            "umask" => g.umask = umask(cx, item, keyword).unwrap_or(g.umask),
            "lvs_timeouts" => lvs_timeouts(cx, item, keyword, g),
            "vrrp_iptables" => {
                let input = word(0).unwrap_or_else(|| "INPUT".to_owned());
                let output = if item.args.is_empty() { Some("OUTPUT".to_owned()) } else { word(1) };
                g.firewall.iptables = Some(Iptables { input, output });
            }
            "vrrp_ipsets" => {
                g.firewall.ipsets = Some(item.args.iter().map(|t| t.to_string()).collect());
            }
            "enable_snmp_rfc" => (g.snmp.rfc_v2, g.snmp.rfc_v3) = (true, true),
            "enable_snmp_keepalived" => (g.snmp.vrrp, g.snmp.checker) = (true, true),
            // The preprocessor has handled it.
            "include_check" => {}
            _ => return false,
        }
        true
    }

    /// Merges settings that span two keywords, and applies defaults that depend on other values.
    pub(super) fn finish(mut self) -> Global {
        let g = &mut self.global;
        let fifos = [&mut g.notify_fifo, &mut g.vrrp_notify_fifo, &mut g.lvs_notify_fifo];
        for (fifo, script) in fifos.into_iter().zip(self.fifo_scripts) {
            if let Some(fifo) = fifo {
                fifo.script = script;
            }
        }
        if let Some((_, port)) = &mut g.mail.server
            && !self.mail_port_written
            && g.mail.security == MailSecurity::Tls
        {
            *port = SMTPS;
        }
        let written = |keyword: &str| g.origins.of(keyword).span();
        let v = &mut g.vrrp;
        if written("vmac_addr_prefix").is_none() {
            v.vmac_addr_prefix.clone_from(&v.vmac_prefix);
        }
        let instances = &mut *v.instances;
        if let (true, Some(span)) = (v.min_garp, written("vrrp_min_garp")) {
            if instances.origin("garp_master_delay").is_default() {
                instances.inherit("garp_master_delay", span).garp.delay = Duration::ZERO;
            }
            if instances.origin("garp_master_repeat").is_default() {
                instances.inherit("garp_master_repeat", span).garp.repeat = 1;
            }
        }
        if instances.origin("garp_lower_prio_delay").is_default() {
            instances.garp.lower_prio_delay = instances.garp.delay;
        }
        if instances.origin("garp_lower_prio_repeat").is_default() {
            instances.garp.lower_prio_repeat = instances.garp.repeat;
        }
        if let Some((on, span)) = g.smtp_alert(("smtp_alert_vrrp", g.mail.alert_vrrp)) {
            g.vrrp.instances.inherit("smtp_alert", span).smtp_alert = on;
        }
        let user = g.script_user.clone();
        let once = [&mut g.startup_script, &mut g.shutdown_script];
        let fifos = [&mut g.notify_fifo, &mut g.vrrp_notify_fifo, &mut g.lvs_notify_fifo];
        let readers = fifos.into_iter().flatten().map(|fifo| &mut fifo.script);
        for command in once.into_iter().chain(readers).flatten() {
            command.user = command.user.take().or_else(|| user.clone());
        }
        self.global
    }
}

/// Stores a global default in the template of all instances.
fn default_of_instances(
    instances: &mut Instance,
    cx: &mut Context<'_>,
    item: &Item,
    keyword: &Keyword,
) -> bool {
    let Target::DefaultOf(name) = keyword.target else { return false };
    let Some(own) = block(BlockId::VrrpInstance).find(name) else { return false };
    let row = Keyword { target: own.target, ..*keyword };
    if let Some(Some(span)) = cx.store(instances, item, &row) {
        instances.inherit(name, span);
    }
    true
}

/// `[allow_if_changes]`
impl Read for DynamicInterfaces {
    fn read(cx: &mut Context<'_>, item: &Item, _: &Keyword) -> Written<Self> {
        let known = [("allow_if_changes", Self::AllowTypeChanges)];
        let consequence = "interfaces may appear and disappear, and keep their type";
        let word = item.args.first();
        let types = word.and_then(|w| cx.one_of(w, "dynamic_interfaces", &known, consequence));
        Some((types.unwrap_or(Self::Allow), item.keyword.span))
    }
}

/// `[VS]`
impl Read for FlushOnStop {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        if item.args.is_empty() {
            return Some((Self::All, item.keyword.span));
        }
        cx.choice(item, keyword, &[("VS", Self::Own)], "the line is ignored")
    }
}

/// `MTU | ADVERT | BYTES`
impl Read for RxBufsPolicy {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let token = cx.argument(item, keyword)?;
        let policy = match (&**token, parse_integer(token)) {
            ("MTU" | "mtu", _) => Self::Mtu,
            ("ADVERT" | "advert", _) => Self::Advert,
            (_, Ok(bytes)) if (1..=i64::from(i32::MAX)).contains(&bytes) => {
                Self::Bytes(u32::try_from(bytes).ok()?)
            }
            (_, Ok(_)) => {
                cx.out_of_range(token, keyword.name, "1", &i32::MAX.to_string());
                return None;
            }
            _ => {
                let known = ["MTU", "ADVERT", "a number of bytes"];
                cx.unknown_word(token, keyword.name, &known, "the kernel's default is used");
                return None;
            }
        };
        Some((policy, token.span))
    }
}

/// `PATH [USER [GROUP]]`
impl Read for Fifo {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let (path, span) = PathBuf::read(cx, item, keyword)?;
        let user = cx.user(item.args.get(1..).unwrap_or_default());
        Some((Self { path, user, script: None, span: NotCompared(span) }, span))
    }
}

/// 31 days in seconds, the maximum IPVS timeout.
const LVS_MAX: i64 = 31 * 24 * 3600;

fn lvs_timeouts(cx: &mut Context<'_>, item: &Item, keyword: &Keyword, global: &mut Global) {
    if cx.argument(item, keyword).is_none() {
        return;
    }
    let mut words = Words::after(item);
    while let Some(word) = words.next() {
        let field = match &**word {
            "tcp" => &mut global.lvs.timeout_tcp,
            "tcpfin" => &mut global.lvs.timeout_tcp_fin,
            "udp" => &mut global.lvs.timeout_udp,
            _ => {
                cx.unknown_word(
                    word,
                    keyword.name,
                    &["tcp", "tcpfin", "udp"],
                    "the word is ignored",
                );
                continue;
            }
        };
        let Some(value) = words.next() else {
            cx.missing(item, keyword);
            return;
        };
        if let Some((seconds, _)) = cx.integer_token(value, keyword.name, 0, LVS_MAX) {
            *field = Some(Duration::from_secs(seconds.unsigned_abs()));
        }
    }
}

impl Read for LvsSyncDaemon {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let first = cx.argument(item, keyword)?;
        let daemon = Self::new(cx.interface(first, keyword.name)?, None);
        Some((sync_daemon(cx, item, keyword, daemon), first.span))
    }
}

/// Parses the options after the interface.
fn sync_daemon(
    cx: &mut Context<'_>,
    item: &Item,
    keyword: &Keyword,
    mut daemon: LvsSyncDaemon,
) -> LvsSyncDaemon {
    let mut words = Words::after(item);
    words.next();
    while let Some(word) = words.next() {
        let range = match &**word {
            "id" => (0, 255),
            "maxlen" => (1, 65_507),
            "port" => (1, 65_535),
            "ttl" => (1, 255),
            "inst" | "group" => (0, 0),
            _ if daemon.instance.is_none() => {
                daemon.instance = Some(Name::new(&**word, word.span));
                continue;
            }
            _ if daemon.id.is_none() && word.parse::<u8>().is_ok() => {
                Language::Deprecated
                    .deprecated("the id of `lvs_sync_daemon` is given without its keyword")
                    .at(word.span, "taken as the id")
                    .suggest(word.span, format!("id {}", &**word))
                    .report_to(cx);
                daemon.id = word.parse().ok();
                continue;
            }
            _ => {
                let known = ["inst", "id", "maxlen", "port", "ttl", "group"];
                cx.unknown_word(word, keyword.name, &known, "the word is ignored");
                continue;
            }
        };
        let Some(value) = words.next() else {
            cx.missing(item, keyword);
            break;
        };
        match &**word {
            "inst" => daemon.instance = Some(Name::new(&**value, value.span)),
            "group" => {
                daemon.group = cx.ip_token(value, "group", &[4, 6]).map(|(ip, _)| ip);
            }
            what => {
                let Some((number, _)) = cx.integer_token(value, what, range.0, range.1) else {
                    continue;
                };
                match what {
                    "id" => daemon.id = u8::try_from(number).ok(),
                    "maxlen" => daemon.max_len = u16::try_from(number).ok(),
                    "port" => daemon.port = u16::try_from(number).ok(),
                    _ => daemon.ttl = u8::try_from(number).ok(),
                }
            }
        }
    }
    daemon
}

fn umask(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<u32> {
    let token = cx.argument(item, keyword)?;
    let text: String = item.args.iter().map(|t| &*t.text).collect();
    let mask = permission_bits(&text);
    if mask.is_none() {
        Language::OutOfRange
            .error("`umask` takes permission bits")
            .at(token.span, "0 to 0777, or names such as IWGRP|IRWXO")
            .help("0177 is used")
            .report_to(cx);
    }
    mask
}

/// Reads a umask: a number (octal with a leading 0, hexadecimal with 0x) or names of bits joined by `|`.
#[must_use]
pub fn permission_bits(text: &str) -> Option<u32> {
    let number = if let Some(hex) = text.strip_prefix("0x") {
        u32::from_str_radix(hex, 16).ok()
    } else if text.len() > 1 && text.starts_with('0') {
        u32::from_str_radix(text, 8).ok()
    } else if text.starts_with(|c: char| c.is_ascii_digit()) {
        text.parse().ok()
    } else {
        text.split('|').map(mode_bit).try_fold(0, |bits, bit| Some(bits | bit?))
    };
    number.filter(|mask| *mask <= 0o777)
}

fn mode_bit(name: &str) -> Option<u32> {
    let name = name.trim().strip_prefix("S_").unwrap_or(name.trim()).strip_prefix('I')?;
    let (bits, class) = match name.strip_prefix("RWX") {
        Some(class) => (7, class),
        None => {
            let class = name.get(1..)?;
            match name.as_bytes().first()? {
                b'R' => (4, class),
                b'W' => (2, class),
                b'X' => (1, class),
                _ => return None,
            }
        }
    };
    match class {
        "USR" | "U" => Some(bits << 6),
        "GRP" | "G" => Some(bits << 3),
        "OTH" | "O" => Some(bits),
        _ => None,
    }
}
