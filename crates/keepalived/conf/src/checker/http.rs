//! `HTTP_GET`, `SSL_GET`: pass if each URL returns the expected status, digest or text.

use probe::http::{Http, Page, Version};

use super::settings::{CONNECTION, CheckSettings, Common, SCHEDULE, checker, kw};
use super::{Check, CheckerKind};
use crate::keywords::Value::{Block as Blk, Bool, Path};
use crate::keywords::{Block, BlockId, Field, Keyword, TEXT, U32, int, special};
use crate::lower::context::{Context, Written};
use crate::lower::slot::Read;
use crate::model::Ssl;
use crate::tree::Item;

/// The settings of an HTTP check. `page` is the template for each `url`.
struct HttpSettings {
    http: Http,
    tls: tls::Settings,
    verify: Option<bool>,
    page: Page,
}

const HTTP: &[Keyword] = &[
    kw("nb_get_retry", int(0, U32), "", "The same as `retry`.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.retry))
        .deprecated("retry"),
    kw("virtualhost", TEXT, "the server's", "Value of the Host header.")
        .fills(&Field(|settings: &mut HttpSettings| &mut settings.page.host))
        .lenient(),
    kw(
        "http_protocol",
        special("1.0 | 1.0C | 1.1", "1.1", "2"),
        "1.0",
        "HTTP version; 1.0C adds `Connection: close`.",
    )
    .fills(&Field(|settings: &mut HttpSettings| &mut settings.http.version))
    .lenient(),
    kw("fast_recovery", Bool, "off", "No delay between URLs while the server is recovering.")
        .fills(&Field(|check: &mut CheckSettings| &mut check.fast_recovery)),
    kw("url", Blk(BlockId::Check(Check::Url)), "", "A URL to fetch. At least one is required."),
];

const TLS: &[Keyword] = &[
    kw("enable_sni", Bool, "off", "Send the server name (SNI) in the TLS handshake.")
        .fills(&Field(|settings: &mut HttpSettings| &mut settings.tls.sni)),
    kw(
        "sni_name",
        special("[NAME]", "example.net", ""),
        "virtualhost",
        "Server name to send as SNI.",
    )
    .since("2.4.4"),
    kw("tls_compliant", Bool, "off", "Require a clean TLS shutdown.")
        .fills(&Field(|settings: &mut HttpSettings| &mut settings.page.orderly))
        .since("2.3"),
];

const VERIFICATION: &[Keyword] = &[
    kw("verify", Bool, "as in `SSL`; on if `ca` is set here", "Verify the server's certificate.")
        .fills(&Field(|settings: &mut HttpSettings| &mut settings.verify))
        .ours(),
    kw("ca", Path, "as in `SSL`", "CA certificate file.")
        .fills(&Field(|settings: &mut HttpSettings| &mut settings.tls.ca))
        .ours(),
];

pub(super) const HTTP_GET: Block = checker(
    Check::Http,
    "HTTP_GET",
    "Passes if each URL returns the expected status, digest or text.",
    &[HTTP, TLS, CONNECTION, SCHEDULE],
);

pub(super) const SSL_GET: Block = checker(
    Check::Ssl,
    "SSL_GET",
    "HTTP check over TLS. The certificate is verified if `verify` is set, or `ca` is set here.",
    &[HTTP, TLS, VERIFICATION, CONNECTION, SCHEDULE],
);

impl Context<'_> {
    pub(super) fn http_check(
        &mut self,
        block: &Item,
        check: Check,
        common: &mut Common,
        ssl: Option<&Ssl>,
    ) -> Option<CheckerKind> {
        let mut settings = HttpSettings {
            http: Http {
                target: common.target.clone(),
                tls: None,
                tls_name: None,
                version: Version::default(),
                pages: Vec::new(),
            },
            tls: tls::Settings::default(),
            verify: None,
            page: Page {
                path: "/".to_owned(),
                host: common.check.virtualhost.as_deref().map(str::to_owned),
                ..Page::default()
            },
        };
        self.lines(block, check, common, &mut settings, |cx, settings, _, item, keyword| {
            match keyword.name {
                "sni_name" => {
                    settings.tls.sni = true;
                    settings.http.tls_name = item.args.first().map(|name| name.to_string());
                }
                "url" => {
                    // Most checks have one.
                    settings.http.pages.reserve_exact(1);
                    settings.http.pages.extend(cx.url(item, settings.page.clone()));
                }
                _ => return false,
            }
            true
        });
        let HttpSettings { mut http, tls, verify, .. } = settings;
        if http.pages.is_empty() {
            return self.incomplete_check(block, "`url`");
        }
        http.target = common.target.clone();
        http.tls = (check == Check::Ssl).then(|| merge_tls(tls, verify, ssl));
        Some(CheckerKind::Http(Box::new(http)))
    }
}

/// Merges the TLS settings of an `SSL_GET` with those of the `SSL` block.
fn merge_tls(own: tls::Settings, verify: Option<bool>, ssl: Option<&Ssl>) -> tls::Settings {
    // Keepalived loads the `ca` of `SSL` but verifies nothing, so that must not take servers down. A `ca` in the check
    // itself is a Standfast extension, and implies verification.
    let general = ssl.and_then(|ssl| ssl.verify);
    let verify = verify.or(general).unwrap_or(own.ca.is_some());
    tls::Settings {
        verify,
        ca: own.ca.or_else(|| ssl?.ca.clone()).filter(|_| verify),
        certificate: ssl.and_then(|ssl| ssl.certificate.clone()),
        key: ssl.and_then(|ssl| ssl.key.clone()),
        password: ssl.and_then(|ssl| Some(tls::Password::new(ssl.password.as_ref()?.bytes()))),
        ..own
    }
}

impl Read for Version {
    fn read(cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Written<Self> {
        let known = [
            ("1.0", Self::V10),
            ("1.0C", Self::V10Close),
            ("1.0c", Self::V10Close),
            ("1.1", Self::V11),
            ("1.1C", Self::V11),
            ("1.1c", Self::V11),
        ];
        cx.choice(item, keyword, &known, "1.0 is used")
    }
}
