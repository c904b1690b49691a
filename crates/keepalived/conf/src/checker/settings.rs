//! Settings shared by all health checks: connection target and timing.

use std::any::Any;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use findings::source::Span;
use probe::Target;
use serde::{Deserialize, Serialize};
use sys::script::ScriptCommand;

use super::{Check, CheckerKind};
use crate::diagnostic::{Balancing, IntoDiagnostic};
use crate::keywords::Role::Balancer;
use crate::keywords::Value::{Bool, Interface};
use crate::keywords::{
    Block, BlockId, Content, Field, IP, Keyword, LONG, U32, U32_MICROS, Value, Zero, int, micros,
    seconds,
};
use crate::lower::context::Context;
use crate::model::{Global, Host};
use crate::tree::Item;

/// A check of a real server. Rarely used data is boxed, because there may be tens of thousands.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Checker {
    pub kind: CheckerKind,
    pub schedule: Timing,
    /// `log_all_failures`: log each failed attempt.
    pub log_all_failures: bool,
    /// If the real server has one block per port: the index of the block whose weight this check changes.
    pub block: usize,
}

impl Checker {
    /// Instantiates the check for one real server. `script` is the resolved command of a `MISC_CHECK`; returns `None`
    /// if such a check has none.
    pub fn of_server(&self, server: SocketAddr, script: Option<&ScriptCommand>) -> Option<Self> {
        let mut checker = self.clone();
        checker.kind.targets().iter_mut().for_each(|target| target.complete(server));
        if let CheckerKind::Misc(misc) = &mut checker.kind {
            misc.script = Some(script?.clone());
        }
        Some(checker)
    }
}

/// When and how often a check is probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// `delay_loop`: from the end of a probe to the start of the next.
    pub delay_loop: Duration,
    /// `retry`: number of retries before the check is down.
    pub retry: u32,
    /// `delay_before_retry`: from a failure to the next probe.
    pub delay_before_retry: Duration,
    /// `warmup`: the first probe starts at a random time within this.
    pub warmup: Duration,
    /// `alpha`: down until the first success.
    pub alpha: bool,
    /// Number of targets, probed in turn (the urls of `HTTP_GET`); at least 1. All must succeed for
    /// the check to come up.
    pub steps: u32,
    /// Whether failures are also retried while the check is down (TCP_CHECK and similar); otherwise
    /// the next probe is after `delay_loop`.
    pub retry_when_down: bool,
    /// Delays count from the start of a probe (MISC_CHECK) instead of from its end.
    pub from_start: bool,
    /// `fast_recovery`: no delay between steps while the check is not up.
    pub fast_recovery: bool,
}

/// Check settings that a virtual server, a real server or a check can set. Each level inherits from the enclosing
/// block.
#[derive(Clone)]
pub(crate) struct CheckSettings {
    pub(crate) delay_loop: Duration,
    /// The virtual server's `delay_loop`: how long a script may run without `misc_timeout`.
    pub(crate) script_timeout: Duration,
    /// `None`, here and in the next two fields: the default depends on the kind of check.
    pub(crate) retry: Option<u32>,
    pub(crate) delay_before_retry: Option<Duration>,
    pub(crate) warmup: Option<Duration>,
    /// `None`: 5 s.
    pub(crate) connect_timeout: Option<(Duration, Span)>,
    pub(crate) virtualhost: Option<Box<str>>,
    pub(crate) alpha: bool,
    pub(crate) fast_recovery: bool,
    pub(crate) log_all_failures: bool,
}

impl CheckSettings {
    /// The defaults of a virtual server.
    pub(crate) fn new(global: &Global) -> Self {
        let delay_loop = Duration::from_secs(60);
        Self {
            delay_loop,
            script_timeout: delay_loop,
            retry: None,
            delay_before_retry: None,
            warmup: None,
            connect_timeout: None,
            virtualhost: None,
            alpha: false,
            fast_recovery: false,
            log_all_failures: global.lvs.log_all_failures,
        }
    }

    /// The schedule of a check of this kind.
    pub(super) fn schedule(&self, kind: &CheckerKind) -> Timing {
        let second = Duration::from_secs(1);
        let (retry, delay_before_retry) = match kind {
            CheckerKind::Http(_) => (1, 3 * second),
            CheckerKind::Dns(_) => (3, self.delay_loop),
            CheckerKind::Misc(_) => (0, second),
            _ => (1, second),
        };
        Timing {
            delay_loop: self.delay_loop,
            retry: self.retry.unwrap_or(retry),
            delay_before_retry: self.delay_before_retry.unwrap_or(delay_before_retry),
            warmup: self.warmup.unwrap_or(self.delay_loop),
            alpha: self.alpha,
            steps: match kind {
                CheckerKind::Http(http) => u32::try_from(http.pages.len()).unwrap_or(u32::MAX),
                _ => 1,
            },
            retry_when_down: matches!(kind, CheckerKind::Tcp(_) | CheckerKind::Smtp(_)),
            from_start: matches!(kind, CheckerKind::Misc(_)),
            fast_recovery: self.fast_recovery,
        }
    }
}

pub(super) const fn kw(
    name: &'static str,
    value: Value,
    default: &'static str,
    doc: &'static str,
) -> Keyword {
    Keyword::new(name, value, default, Balancer, doc)
}

pub(super) const fn checker(
    id: Check,
    title: &'static str,
    doc: &'static str,
    keywords: &'static [&'static [Keyword]],
) -> Block {
    Block { id: BlockId::Check(id), title, doc, content: Content::Keywords(keywords) }
}

const PERIOD: Value = micros(1, LONG * 1_000_000);
const PORT: Value = int(1, 65_535);

/// Keywords of all checks that open a connection.
pub(super) const CONNECTION: &[Keyword] = &[
    kw("connect_ip", IP, "the server's", "Address to connect to."),
    kw("connect_port", PORT, "the server's", "Address to connect to.").zero(Zero::Ignored),
    kw(
        "bindto",
        IP,
        "the kernel's choice",
        "Source address; ignored for a server of the other address family.",
    )
    .fills(&Field(|target: &mut Target| &mut target.bind_address)),
    kw("bind_port", PORT, "the kernel's choice", "Source port; ignored without `bindto`.")
        .zero(Zero::Ignored)
        .fills(&Field(|target: &mut Target| &mut target.bind_port)),
    kw("bind_if", Interface, "", "Interface to bind to.")
        .fills(&Field(|target: &mut Target| &mut target.interface)),
    kw("connect_timeout", micros(1, U32_MICROS), "5", "Connection timeout.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.connect_timeout)),
    kw("fwmark", int(0, U32), "0: none", "Firewall mark of the check's packets.")
        .fills(&Field(|target: &mut Target| &mut target.mark)),
];

/// Keywords of all checks that probe periodically.
pub(super) const SCHEDULE: &[Keyword] = &[
    kw(
        "delay_loop",
        PERIOD,
        "the server's",
        "Time from the end of one check to the start of the next.",
    )
    .fills(&Field(|check: &mut CheckSettings| &mut check.delay_loop)),
    kw("retry", int(0, U32), "1; DNS 3; MISC 0", "Retries before the check counts as failed.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.retry)),
    kw(
        "delay_before_retry",
        seconds(0, LONG),
        "1; HTTP 3; DNS delay_loop",
        "Delay before a retry.",
    )
    .fills(&Field(|check: &mut CheckSettings| &mut check.delay_before_retry)),
    kw("warmup", seconds(0, LONG), "delay_loop", "Maximum random delay before the first check.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.warmup)),
    ALPHA,
    kw("log_all_failures", Bool, "checker_log_all_failures", "Log every failed attempt.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.log_all_failures)),
];

pub(super) const ALPHA: Keyword =
    kw("alpha", Bool, "the server's", "Start as down until the first success.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.alpha));

/// The settings that all kinds of check share.
pub(super) struct Common {
    pub(super) check: CheckSettings,
    pub(super) target: Target,
    /// The last `connect_ip` is not a valid address.
    pub(super) has_invalid_ip: bool,
}

impl Common {
    pub(super) const fn new(check: CheckSettings, target: Target) -> Self {
        Self { check, target, has_invalid_ip: false }
    }
}

impl Context<'_> {
    /// Reads the lines of a check. `own` holds the settings of this kind of check. `special` handles keywords that do
    /// not map to a field, and returns whether it handled the line.
    pub(super) fn lines<T: Any>(
        &mut self,
        block: &Item,
        check: Check,
        common: &mut Common,
        own: &mut T,
        mut special: impl FnMut(&mut Self, &mut T, &mut Common, &Item, &Keyword) -> bool,
    ) {
        for (item, keyword) in self.lines_before_blocks(BlockId::Check(check), block) {
            let known = self.fill(own, item, keyword)
                || self.fill(&mut common.check, item, keyword)
                || self.fill(&mut common.target, item, keyword)
                || special(self, own, common, item, keyword);
            if known {
                continue;
            }
            let to = &mut common.target.to;
            match keyword.name {
                "connect_ip" => {
                    let read = self.ip(item, keyword);
                    to.set_ip(read.map_or(to.ip(), |(ip, _)| unspecified_to_loopback(ip)));
                    common.has_invalid_ip = read.is_none();
                }
                "connect_port" => {
                    to.set_port(self.number(item, keyword).map_or(to.port(), |(port, _)| port));
                }
                _ => self.unhandled(keyword, item),
            }
        }
        let timeout = common.check.connect_timeout;
        common.target.timeout = timeout.map_or(Duration::from_secs(5), |(timeout, _)| timeout);
        common.target.mark = common.target.mark.filter(|mark| *mark != 0);
    }

    /// Advises against a timeout that is longer than the check interval.
    pub(crate) fn check_timeout(
        &mut self,
        checker: &Checker,
        (timeout, span): (Duration, Span),
        server: &Host,
    ) {
        let delay = checker.schedule.delay_loop;
        let what = match checker.kind {
            CheckerKind::Misc(_) => "misc_timeout",
            _ => "connect_timeout",
        };
        if timeout <= delay {
            return;
        }
        Balancing::SlowCheck
            .advice(format!(
                "a check of {server} can take {} s but runs every {} s",
                timeout.as_secs_f64(),
                delay.as_secs_f64()
            ))
            .at(span, format!("{what} is longer than delay_loop"))
            .help("a server that hangs is detected only after the longer of the two")
            .report_to(self);
    }
}

/// Maps the unspecified address to loopback, as the kernel does on connect. In a [`Target`] it would mean the real
/// server.
fn unspecified_to_loopback(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    }
}
