//! Health checks of a `real_server`: their keywords, their model and the lowering between the two.
//!
//! This file lists all checks and defines the simple ones. The others have their own modules, and `settings` has the
//! shared keywords.

mod dns;
mod file;
mod http;
mod misc;
mod settings;
mod udp;
mod url;

use std::time::Duration;

use findings::source::Span;
use probe::Target;
use probe::dns::Dns;
use probe::http::Http;
use probe::smtp::Smtp;
use probe::udp::Udp;
use serde::{Deserialize, Serialize};

pub use file::File;
pub use misc::Misc;
pub(crate) use settings::CheckSettings;
use settings::{ALPHA, CONNECTION, Common, SCHEDULE, checker, kw};
pub use settings::{Checker, Timing};

use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::Value::Block as Blk;
use crate::keywords::{Block, BlockId, Field, Keyword, TEXT};
use crate::lower::context::Context;
use crate::model::Ssl;
use crate::tree::Item;

/// The blocks of checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Check {
    Tcp,
    Http,
    Ssl,
    Url,
    Smtp,
    SmtpHost,
    Dns,
    Misc,
    Udp,
    Ping,
    File,
    Bfd,
}

/// The probe of a check, as [`probe`] types. Targets hold only the configured values: [`Target::complete`] fills in the
/// rest.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum CheckerKind {
    /// `TCP_CHECK`
    Tcp(Target),
    /// `HTTP_GET` and `SSL_GET`
    Http(Box<Http>),
    /// `SMTP_CHECK`
    Smtp(Box<Smtp>),
    /// `DNS_CHECK`
    Dns(Box<Dns>),
    /// `MISC_CHECK`
    Misc(Box<Misc>),
    /// `UDP_CHECK`
    Udp(Box<Udp>),
    /// `PING_CHECK`
    Ping(Target),
    /// `FILE_CHECK`
    File(Box<File>),
    /// `BFD_CHECK`: the name of an existing BFD instance.
    Bfd(Box<str>),
}

impl CheckerKind {
    /// The keyword of the check's block.
    pub const fn keyword(&self) -> &'static str {
        match self {
            Self::Tcp(_) => "TCP_CHECK",
            Self::Http(http) if http.tls.is_some() => "SSL_GET",
            Self::Http(_) => "HTTP_GET",
            Self::Smtp(_) => "SMTP_CHECK",
            Self::Dns(_) => "DNS_CHECK",
            Self::Misc(_) => "MISC_CHECK",
            Self::Udp(_) => "UDP_CHECK",
            Self::Ping(_) => "PING_CHECK",
            Self::File(_) => "FILE_CHECK",
            Self::Bfd(_) => "BFD_CHECK",
        }
    }

    /// The target of the check, as text.
    pub fn target(&self) -> String {
        match self {
            Self::Tcp(target) | Self::Ping(target) => target.to_string(),
            Self::Udp(udp) => udp.target.to_string(),
            Self::Http(http) => http.target.to_string(),
            Self::Smtp(smtp) => {
                let all: Vec<_> = smtp.targets.iter().map(ToString::to_string).collect();
                all.join(", ")
            }
            Self::Dns(dns) => format!("{} at {}", dns.name, dns.target),
            Self::Misc(misc) => misc.script.as_ref().map_or_else(
                || misc.command.name().to_owned(),
                |script| script.program.display().to_string(),
            ),
            Self::File(file) => file.file.to_string(),
            Self::Bfd(session) => session.to_string(),
        }
    }

    /// Whether it can change the server's weight.
    pub fn changes_weight(&self) -> bool {
        match self {
            Self::Misc(misc) => misc.dynamic,
            Self::File(_) => true,
            _ => false,
        }
    }

    /// Whether it depends on reported values and has no probes.
    pub fn is_reported(&self) -> bool {
        matches!(self, Self::File(_) | Self::Bfd(_))
    }

    /// The interfaces that its `bind_if` lines name.
    pub fn interfaces(&self) -> impl Iterator<Item = &str> {
        let targets: &[Target] = match self {
            Self::Tcp(target) | Self::Ping(target) => std::slice::from_ref(target),
            Self::Http(http) => std::slice::from_ref(&http.target),
            Self::Dns(dns) => std::slice::from_ref(&dns.target),
            Self::Udp(udp) => std::slice::from_ref(&udp.target),
            Self::Smtp(smtp) => &smtp.targets,
            Self::Misc(_) | Self::File(_) | Self::Bfd(_) => &[],
        };
        targets.iter().filter_map(|target| target.interface.as_deref())
    }

    /// The addresses that the check connects to. Only an `SMTP_CHECK` can have several.
    pub fn targets(&mut self) -> &mut [Target] {
        match self {
            Self::Tcp(target) | Self::Ping(target) => std::slice::from_mut(target),
            Self::Http(http) => std::slice::from_mut(&mut http.target),
            Self::Dns(dns) => std::slice::from_mut(&mut dns.target),
            Self::Udp(udp) => std::slice::from_mut(&mut udp.target),
            Self::Smtp(smtp) => &mut smtp.targets,
            Self::Misc(_) | Self::File(_) | Self::Bfd(_) => &mut [],
        }
    }
}

/// The checks that a `real_server` may have.
pub(crate) const CHECKS: &[Keyword] = &[
    kw("TCP_CHECK", Blk(BlockId::Check(Check::Tcp)), "", "Connect."),
    kw("HTTP_GET", Blk(BlockId::Check(Check::Http)), "", "HTTP check."),
    kw("SSL_GET", Blk(BlockId::Check(Check::Ssl)), "", "HTTPS check."),
    kw("SMTP_CHECK", Blk(BlockId::Check(Check::Smtp)), "", "SMTP check."),
    kw("DNS_CHECK", Blk(BlockId::Check(Check::Dns)), "", "DNS check."),
    kw("MISC_CHECK", Blk(BlockId::Check(Check::Misc)), "", "Script check."),
    kw("UDP_CHECK", Blk(BlockId::Check(Check::Udp)), "", "UDP check."),
    kw("PING_CHECK", Blk(BlockId::Check(Check::Ping)), "", "ICMP echo check."),
    kw("FILE_CHECK", Blk(BlockId::Check(Check::File)), "", "Read a number from a tracked file."),
    kw("BFD_CHECK", Blk(BlockId::Check(Check::Bfd)), "", "Track a BFD session."),
];

/// The keywords of each check, in the order of the reference page.
pub(crate) const BLOCKS: &[Block] = &[
    checker(
        Check::Tcp,
        "TCP_CHECK",
        "Passes if a TCP connection succeeds.",
        &[
            CONNECTION,
            SCHEDULE,
            &[kw("nb_get_retry", TEXT, "", "Retries of HTTP checks.").obsolete("use retry")],
        ],
    ),
    http::HTTP_GET,
    http::SSL_GET,
    url::URL,
    checker(
        Check::Smtp,
        "SMTP_CHECK",
        "Passes if the server greets with 220 and responds to HELO with 250.",
        &[
            &[
                kw("helo_name", TEXT, "smtpchecker.keepalived.org", "Name to send in HELO.")
                    .fills(&Field(|smtp: &mut Smtp| &mut smtp.helo))
                    .lenient(),
                kw(
                    "host",
                    Blk(BlockId::Check(Check::SmtpHost)),
                    "",
                    "Another address to connect to. A single address can be set directly in SMTP_CHECK.",
                ),
            ],
            CONNECTION,
            SCHEDULE,
        ],
    ),
    checker(Check::SmtpHost, "SMTP_CHECK host", "Another address to connect to.", &[CONNECTION]),
    dns::DNS_CHECK,
    misc::MISC_CHECK,
    udp::UDP_CHECK,
    checker(
        Check::Ping,
        "PING_CHECK",
        "Passes if an ICMP echo request gets a reply. `bindto` is ignored.",
        &[CONNECTION, SCHEDULE],
    ),
    file::FILE_CHECK,
    checker(
        Check::Bfd,
        "BFD_CHECK",
        "Passes while a BFD session is up.",
        &[&[
            kw("name", TEXT, "", "Name of a `bfd_instance` that is defined above.").lenient(),
            ALPHA,
        ]],
    ),
];

impl Context<'_> {
    /// Lowers a check's block, and returns its explicit timeout; `None` if the check is unusable. `settings` are
    /// inherited from the real server. `port` is the port to probe if it differs from the clients' port, else 0.
    pub(crate) fn checker(
        &mut self,
        block: &Item,
        check: Check,
        settings: &CheckSettings,
        port: u16,
        ssl: Option<&Ssl>,
    ) -> Option<(Checker, Option<(Duration, Span)>)> {
        let mut common = Common::new(settings.clone(), Target::of_server(port));
        let c = &mut common;
        let kind = match check {
            Check::Tcp => CheckerKind::Tcp(self.target_only(block, check, c)),
            Check::Ping => self.ping(block, c),
            Check::Http | Check::Ssl => self.http_check(block, check, c, ssl)?,
            Check::Smtp => self.smtp(block, c),
            Check::Dns => self.dns(block, c),
            Check::Misc => self.misc(block, c)?,
            Check::Udp => self.udp(block, c)?,
            Check::File => self.file_check(block, c)?,
            Check::Bfd => self.bfd_check(block, c)?,
            // These are nested in other checks.
            Check::Url | Check::SmtpHost => return None,
        };
        // In Keepalived such a check never has a result, except for SMTP. Probing the real server instead might take a
        // working server down. With `alpha` the server has never been up.
        if common.has_invalid_ip && check != Check::Smtp && !common.check.alpha {
            self.incomplete_check(block, "usable `connect_ip`");
            return None;
        }
        let schedule = common.check.schedule(&kind);
        let log_all_failures = common.check.log_all_failures;
        let timeout = common.check.connect_timeout.filter(|_| !kind.is_reported());
        Some((Checker { kind, schedule, log_all_failures, block: 0 }, timeout))
    }

    /// A check without keywords of its own.
    fn target_only(&mut self, block: &Item, check: Check, common: &mut Common) -> Target {
        self.lines(block, check, common, &mut (), |_, (), _, _, _| false);
        common.target.clone()
    }

    fn ping(&mut self, block: &Item, common: &mut Common) -> CheckerKind {
        for item in block.items().iter().filter(|item| &*item.keyword == "bindto") {
            Language::NoEffect
                .warning("`bindto` has no effect in a PING_CHECK, as in Keepalived")
                .unreported()
                .at(item.keyword.span, "the kernel chooses the source address")
                .report_to(self);
        }
        CheckerKind::Ping(self.target_only(block, Check::Ping, common))
    }

    fn smtp(&mut self, block: &Item, common: &mut Common) -> CheckerKind {
        let helo = "smtpchecker.keepalived.org".to_owned();
        let mut smtp = Smtp { helo, targets: Vec::new() };
        let outer = Common::new(common.check.clone(), common.target.clone());
        self.lines(block, Check::Smtp, common, &mut smtp, |cx, smtp, _, item, keyword| {
            if keyword.name != "host" {
                return false;
            }
            let mut host = Common::new(outer.check.clone(), outer.target.clone());
            smtp.targets.push(cx.target_only(item, Check::SmtpHost, &mut host));
            true
        });
        // A check with `host` blocks has its own target only if it has a connection setting, even just
        // `connect_timeout`. Observed with 2.2.7.
        let default_target = Target { timeout: common.target.timeout, ..outer.target };
        if smtp.targets.is_empty()
            || common.target != default_target
            || common.check.connect_timeout != outer.check.connect_timeout
        {
            smtp.targets.insert(0, common.target.clone());
        }
        CheckerKind::Smtp(Box::new(smtp))
    }

    fn bfd_check(&mut self, block: &Item, common: &mut Common) -> Option<CheckerKind> {
        let mut session = None;
        self.lines(block, Check::Bfd, common, &mut (), |cx, (), _, item, keyword| {
            if keyword.name != "name" {
                return false;
            }
            if let Some(token) = cx.argument(item, keyword)
                && cx.is_session_for_checkers(token)
            {
                session = Some(Box::from(&**token));
            }
            true
        });
        let Some(session) = session else { return self.incomplete_check(block, "usable `name`") };
        Some(CheckerKind::Bfd(session))
    }

    /// Reports a check that lacks a required setting.
    fn incomplete_check(&mut self, block: &Item, what: &str) -> Option<CheckerKind> {
        Language::Incomplete
            .error(format!("`{}` has no {what}", &*block.keyword))
            .at(block.keyword.span, "this checker is not used")
            .report_to(self);
        None
    }
}
