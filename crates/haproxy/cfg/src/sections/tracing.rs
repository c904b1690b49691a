//! The keywords for OpenTelemetry traces. HAProxy has none of them.

use std::sync::Arc;

use sample::Needs;

use crate::diagnostics::{Consistency, Finding, Usage};
use crate::keyword::allowed_in::{ANY, FRONT};
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::value::put;
use crate::keyword::{Keyword, key};
use crate::model::proxy::Mode;
use crate::model::tracing::{Collector, Header, Sampling};
use crate::model::url::Url;
use crate::model::{Config, Global, Proxy};
use crate::proxy::Draft;
use crate::resolve::kind;
use crate::tls::acme::hosts_address;

/// The path for traces in OTLP.
const DEFAULT_PATH: &str = "/v1/traces";
/// The headers that describe the exporter's message and connection.
const OWN_HEADERS: [&str; 6] = [
    "connection",
    "content-encoding",
    "content-length",
    "content-type",
    "host",
    "transfer-encoding",
];
/// The number of decimal places of a percentage that [`Sampling::ALL`] can express.
const DECIMALS: usize = 4;
const NOTE: &str = "exists only in Standfast";

pub(crate) static GLOBAL: &[Keyword<Global>] = &[
    key("tracing-collector", "<url>", ANY, |context, it: &mut Global, args| {
        put(&mut it.tracing.collector, Some(Arc::new(collector(context, args)?)))
    })
    .note(NOTE),
    key("tracing-service", "<name>", ANY, |_, it: &mut Global, args| {
        put(&mut it.tracing.service, Some((args.text("a service name")?, args.span)))
    })
    .note(NOTE),
    key("tracing-header", "<name> <value>", ANY, |_, it: &mut Global, args| {
        it.tracing.headers.push(header(args)?);
        Ok(())
    })
    .note(NOTE),
];

pub(crate) static PROXY: &[Keyword<Draft>] = &[key(
    "tracing-sample",
    "<percent>% [follow-parent [if|unless <condition>]]",
    FRONT,
    |context, draft: &mut Draft, args| {
        let sampling = args.on().then(|| sampling(context, args)).transpose()?;
        put(&mut draft.proxy.tracing, sampling.map(Arc::new))
    },
)
.negatable()
.note(NOTE)];

fn collector(context: &Context<'_>, args: &mut Args<'_>) -> Result<Collector, Fault> {
    let word = args.need("the URL of an OTLP/HTTP receiver")?;
    if word.text.split('/').nth(2).is_some_and(|authority| authority.contains('@')) {
        let message = "'tracing-collector' takes no user in its URL: use 'tracing-header'";
        return Err(bad(word, message));
    }
    let is_plain = word.text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
    let Some(mut url) = Url::parse(&word.text).filter(|url| is_plain && url.port != 0) else {
        return Err(bad(word, "'tracing-collector' expects a URL such as http://127.0.0.1:4318"));
    };
    if url.target == "/" {
        url.target = DEFAULT_PATH.to_owned();
    }
    Ok(Collector { url, address: hosts_address(context, &word.text), span: args.span })
}

/// Parses `tracing-header`. The value is a secret, so no error quotes it.
fn header(args: &mut Args<'_>) -> Result<Header, Fault> {
    let word = args.need("a header name and a value")?;
    let name = word.text.to_ascii_lowercase();
    if !http::list::is_token(name.as_bytes()) {
        return Err(bad(word, "'tracing-header' expects a header name, without a colon"));
    }
    if OWN_HEADERS.contains(&name.as_str()) {
        return Err(bad(word, format!("'tracing-header' cannot set '{name}'")));
    }
    let word = args.need("a header name and a value")?;
    if word.text.chars().any(char::is_control) {
        return Err(bad(word, "the value of 'tracing-header' has a control character"));
    }
    if let Some(more) = args.rest().first() {
        let message = "'tracing-header' takes one value: put quotes around a value with spaces";
        return Err(Box::new(Finding::error(Usage::Arguments, message).at(more.span, "")));
    }
    Ok(Header { name, value: word.text.clone(), span: args.span })
}

fn sampling(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Sampling, Fault> {
    let word = args.need("a percentage, such as 1%")?;
    let rate = rate(&word.text).ok_or_else(|| {
        let expected = format!("from 0% to 100%, with at most {DECIMALS} decimal places");
        bad(word, format!("'tracing-sample' expects a percentage {expected} (got '{}')", word.text))
    })?;
    context.missing = Needs::RESPONSE;
    let follow_parent = args.flag("follow-parent").then(|| context.when(args)).transpose();
    context.missing = Needs::empty();
    Ok(Sampling { rate, follow_parent: follow_parent?, span: args.span })
}

/// Converts a percentage to parts of [`Sampling::ALL`].
fn rate(text: &str) -> Option<u32> {
    let number = text.strip_suffix('%')?;
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction:0<DECIMALS$}");
    let is_valid = !whole.is_empty()
        && fraction.len() <= DECIMALS
        && digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|rate| is_valid && *rate <= Sampling::ALL)
}

/// Keeps `tracing-sample` only in frontends with `mode http`, and checks that a collector exists.
pub(crate) fn resolve(proxy: &mut Proxy, context: &mut Context<'_>, global: &Global) {
    let Some(sampling) = proxy.tracing.take().filter(|_| proxy.kind.is_frontend()) else { return };
    let (what, name) = (kind(proxy.kind), &proxy.name);
    let finding = if proxy.mode != Mode::Http {
        let message = format!("'tracing-sample' ignored for {what} '{name}' (needs 'mode http')");
        Finding::warning(Consistency::NeedsHttp, message)
            .help("add 'no tracing-sample' to a section that inherits the line")
    } else if global.tracing.collector.is_none() {
        let message = format!("'tracing-sample' of {what} '{name}' has no collector");
        Finding::error(Consistency::Undefined, message)
            .help("add 'tracing-collector <url>' to the 'global' section")
    } else {
        proxy.tracing = Some(sampling);
        return;
    };
    context.findings.push(finding.at(sampling.span, ""));
}

/// Runs after all proxies: reports the tracing lines of `global` that have no effect.
pub(crate) fn finish(context: &mut Context<'_>, config: &Config) {
    let tracing = &config.global.tracing;
    let Some(collector) = &tracing.collector else {
        let service = tracing.service.iter().map(|(_, span)| ("tracing-service", *span));
        let headers = tracing.headers.iter().map(|header| ("tracing-header", header.span));
        for (keyword, span) in service.chain(headers) {
            let message = format!("'{keyword}' needs 'tracing-collector'");
            context.findings.push(Finding::error(Consistency::Undefined, message).at(span, ""));
        }
        return;
    };
    if config.proxies.iter().all(|proxy| proxy.tracing.is_none()) {
        let message = "'tracing-collector' gets no spans: no HTTP frontend has 'tracing-sample'";
        let finding = Finding::warning(Consistency::Unused, message).at(collector.span, "");
        context.findings.push(finding.help("add 'tracing-sample 1%' to a frontend"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Loaded, Memory, Options};

    const COLLECTOR: &str = "tracing-collector http://127.0.0.1:4318";

    fn load(global: &str, frontend: &str) -> Loaded {
        let text = format!(
            "global\n {global}\nfrontend f\n mode http\n timeout client 1s\n bind :80\n {frontend}\n"
        );
        let files = Memory::new().with("/h.cfg", text).with("/etc/hosts", "192.0.2.7 otel\n");
        crate::load(&["/h.cfg".into()], &Options::default(), &files)
    }

    #[test]
    fn a_rate_is_an_exact_percentage() {
        let valid = ["0%", "0.0001%", "1%", "12.5%", "100%"].map(rate);
        assert_eq!(valid, [0, 1, 10_000, 125_000, 1_000_000].map(Some));
        for text in ["1", "0.01", "%", ".5%", "-1%", "+1%", "100.1%", "0.00001%", "1e1%", "1.2.3%"]
        {
            assert_eq!(rate(text), None, "{text}");
        }
    }

    #[test]
    fn a_url_without_a_path_gets_the_default_otlp_path() {
        for (url, target) in [("http://otel:4318", "/v1/traces"), ("http://otel/a?b", "/a?b")] {
            let config = load(&format!("tracing-collector {url}"), "tracing-sample 1%").config;
            let collector = config.unwrap().global.tracing.collector.unwrap();
            assert_eq!(collector.url.target, target);
            assert_eq!(collector.address, Some([192, 0, 2, 7].into()));
        }
    }

    #[test]
    fn invalid_or_ineffective_lines_are_reported_without_secrets() {
        for (global, frontend, expected) in [
            ("", "tracing-sample 1%", "of frontend 'f' has no collector"),
            (COLLECTOR, "", "gets no spans"),
            (COLLECTOR, "tracing-sample 1%\n no tracing-sample", "gets no spans"),
            (COLLECTOR, "tracing-sample 1%\n mode tcp", "needs 'mode http'"),
            (COLLECTOR, "tracing-sample 1% if TRUE", "unexpected argument 'if'"),
            ("tracing-service a", "", "needs 'tracing-collector'"),
            ("tracing-header a hunter2", "", "needs 'tracing-collector'"),
            ("tracing-header a Bearer hunter2", "", "takes one value"),
            ("tracing-header a: hunter2", "", "without a colon"),
            ("tracing-header Host hunter2", "", "cannot set 'host'"),
            ("tracing-header a hunter2\\r\\nb:c", "", "control character"),
            ("tracing-header a \"$UNSET\"", "", "the secret is empty"),
            ("tracing-header a \"Bearer $UNSET\"", "", "the secret is empty"),
            ("tracing-collector otel:4318", "", "expects a URL"),
            ("tracing-collector http://a:hunter2@otel", "", "takes no user"),
        ] {
            let findings = load(global, frontend).findings;
            let messages: Vec<_> = findings.iter().map(|it| &it.message).collect();
            assert!(messages.iter().any(|it| it.contains(expected)), "{expected}: {messages:?}");
            assert!(!messages.iter().any(|it| it.contains("hunter2")), "{messages:?}");
        }
    }
}
