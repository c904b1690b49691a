//! Resolves the log targets and log format of a proxy.

use std::sync::Arc;

use sample::{Format, Makes};

use super::{kind, report_error, warn};
use crate::context::Context;
use crate::diagnostics::Consistency;
use crate::lexer::Word;
use crate::model::proxy::{Kind, Mode};
use crate::model::server::Host;
use crate::model::{Config, Proxy};
use crate::proxy::{Draft, LogFormat};
use crate::small_sections;

/// Compiles a format that is not a log format.
pub(super) fn format_of(context: &mut Context<'_>, word: &Word) -> Option<Format> {
    let format = context.format(word);
    context.keep(format)
}

/// Compiles a log format.
pub(super) fn log_format_of(
    context: &mut Context<'_>,
    word: &Word,
    makes: Makes,
) -> Option<Format> {
    let format = context.log_format(word, makes);
    context.keep(format)
}

/// Resolves a proxy's log targets and formats.
pub(super) fn logs(draft: &mut Draft, context: &mut Context<'_>, config: &Config) {
    let proxy = &mut draft.proxy;
    let (what, name) = (kind(proxy.kind), Arc::clone(&proxy.name));
    if draft.log_global {
        proxy.logs.targets.extend(config.global.logs.iter().cloned());
    }
    crate::log::apply_rings(&mut proxy.logs.targets, &config.rings);
    if proxy.logs.tag.is_none() {
        proxy.logs.tag.clone_from(&config.global.log_tag);
    }
    if proxy.kind == Kind::Backend {
        return;
    }
    if let Some((_, _, length)) = &mut proxy.captured_cookie {
        *length = config.global.tune.captured_cookie.min(*length);
    }
    proxy.logs.error_format =
        draft.error_log.take().and_then(|word| log_format_of(context, &word, Makes::Line));
    proxy.logs.structured =
        draft.structured_log.take().and_then(|word| log_format_of(context, &word, Makes::Line));
    let Some((format, span)) = draft.log.take() else { return };
    let word = |text: &str| Word::synthetic(text, span);
    let format = match format {
        LogFormat::Http | LogFormat::Https | LogFormat::HttpClf
            if proxy.mode != Mode::Http && !proxy.disabled =>
        {
            let option = if matches!(format, LogFormat::Https) { "httpslog" } else { "httplog" };
            let message = format!(
                "'option {option}' not usable with {what} '{name}' (needs 'mode http'). Falling back to 'option tcplog'"
            );
            warn(context, Consistency::NeedsHttp, span, message);
            word(small_sections::TCP_LOG)
        }
        LogFormat::Http => word(small_sections::HTTP_LOG),
        LogFormat::Https => word(small_sections::HTTPS_LOG),
        LogFormat::HttpClf => word(small_sections::HTTP_CLF_LOG),
        LogFormat::Tcp => word(small_sections::TCP_LOG),
        LogFormat::TcpClf => word(small_sections::TCP_CLF_LOG),
        LogFormat::Text(word) => word,
    };
    proxy.logs.format = log_format_of(context, &format, Makes::Line);
    if proxy.logs.targets.is_empty() && !proxy.disabled {
        let message = format!("log format ignored for {what} '{name}' since it has no log address");
        warn(context, Consistency::NoLog, span, message);
    }
}

/// Whether a TCP proxy logs as soon as it connects. Connections may last for days, so as in
/// HAProxy, a line is logged at once if no format needs the end of the session. The error and
/// unique id formats count too.
pub(super) fn is_early(proxy: &Proxy) -> bool {
    let (logs, id) = (&proxy.logs, proxy.unique_id.as_ref().map(|(format, _)| &**format));
    let own = [&logs.format, &logs.structured, &logs.error_format].into_iter().flatten();
    proxy.mode == Mode::Tcp && logs.format.is_some() && !own.chain(id).any(Format::waits_for_end)
}

/// Checks that `log backend@…` names `mode log` backends, and that only these use log-specific settings.
pub(super) fn backends(context: &mut Context<'_>, config: &Config) {
    for word in std::mem::take(&mut context.log_backends) {
        if !config.proxies.iter().any(|it| it.takes_logs && *it.name == word.text) {
            let message = format!("there is no backend '{}' with 'mode log'", word.text);
            report_error(context, Consistency::Undefined, word.span, message);
        }
    }
    for proxy in &config.proxies {
        if proxy.balance.name == "sticky" && !proxy.takes_logs {
            let span = proxy.places.balance.unwrap_or(proxy.place);
            context.warn_no_effect("balance sticky (it is 'first')", span);
        }
        for server in &proxy.servers {
            if proxy.takes_logs && server.send_proxy.is_some() {
                context.warn_no_effect("send-proxy in 'mode log'", server.place);
            }
            if proxy.takes_logs && server.socks4.is_some() {
                context.warn_no_effect("socks4 in 'mode log'", server.place);
            }
            if proxy.takes_logs && server.namespace.is_some() {
                context.warn_no_effect("namespace in 'mode log'", server.place);
            }
            let is_ip = matches!(server.address.host, Host::Ip(_) | Host::Name(..));
            let why = match proxy.takes_logs {
                true if !is_ip => "'mode log' needs an IP address or a host name",
                true if server.takes_datagrams
                    && server.tls.as_ref().is_some_and(|it| it.traffic) =>
                {
                    "'ssl' is not supported with 'udp@'"
                }
                false if server.takes_datagrams => "'udp@' is supported only in 'mode log'",
                _ => continue,
            };
            let message = format!("'server {}/{}' : {why}", proxy.name, server.name);
            report_error(context, Consistency::Modes, server.place, message);
        }
    }
}
