//! The `option …` and `timeout …` keywords of proxies.

use crate::Change;
use crate::diagnostics::{Finding, Usage};
use crate::keyword::allowed_in::{ALL, BACK, FRONT, FRONTEND};
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::reference::Support;
use crate::keyword::value::{SWITCH, TIMEOUT, put};
use crate::keyword::{Keyword, SectionInfo, done, field_in, ignored, key, misplaced};
use crate::model::proxy::{
    ConnectionMode, Dispatch, Forwarded, ForwardedFor, ForwardedValue, Timeouts,
};
use crate::proxy::{Draft, LogFormat};

/// An option that is on or off.
macro_rules! switch {
    ($name:literal, $allowed_in:expr, $field:ident) => {
        field_in($name, $allowed_in, SWITCH, |it: &mut Draft| &mut it.proxy.options.$field)
    };
}

macro_rules! mode {
    ($name:literal, $mode:expr) => {
        key($name, "", ALL, |_, draft: &mut Draft, args| {
            let mode = &mut draft.proxy.options.connection;
            if args.on() {
                *mode = $mode;
            } else if *mode == $mode {
                // `no` clears only this mode, not another one that `defaults` may have set.
                *mode = ConnectionMode::KeepAlive;
            }
            Ok(())
        })
        .negatable()
    };
}

macro_rules! timeout {
    ($name:literal, $allowed_in:expr, $field:ident) => {
        field_in($name, $allowed_in, TIMEOUT, |it: &mut Draft| &mut it.proxy.timeouts.$field)
    };
}

macro_rules! removed {
    ($name:literal, $allowed_in:expr, $replacement:literal, $field:ident) => {
        key($name, "<time>", $allowed_in, |_, draft: &mut Draft, args| {
            let message = concat!(
                "the '",
                $name,
                "' directive is not supported anymore since HAProxy 2.1. Use '",
                $replacement,
                "'"
            );
            let finding = Finding::deprecated(Usage::Removed, message).at(args.span, "");
            args.warnings.push(finding.suggest(args.span, $replacement));
            draft.proxy.timeouts.$field = args.time_or_never()?;
            Ok(())
        })
        .with_support(Support::Deprecated($replacement))
    };
}

pub(crate) static OPTIONS: &[Keyword<Draft>] = &[
    // ---- connection handling ------------------------------------------------------------------
    mode!("option http-keep-alive", ConnectionMode::KeepAlive),
    mode!("option http-server-close", ConnectionMode::ServerClose),
    mode!("option httpclose", ConnectionMode::Close),
    mode!("option forceclose", ConnectionMode::Close),
    mode!("option http-tunnel", ConnectionMode::KeepAlive)
        .note("the same as option http-keep-alive"),
    done(&["option http-no-delay"], ALL).note("not needed: data is never delayed").negatable(),
    switch!("option http-pretend-keepalive", BACK, pretend_keep_alive),
    switch!("option http-buffer-request", ALL, buffer_request),
    switch!("option http-ignore-probes", FRONT, ignore_probes),
    switch!("option http-use-proxy-header", FRONT, use_proxy_header),
    key("option abortonclose", "", ALL, |context, draft: &mut Draft, args| {
        if draft.proxy.kind.is_backend() || context.has_changed(Change::AbortOnClose, args.span) {
            draft.abort_on_close = Some(args.on());
        } else {
            let info = SectionInfo { bit: FRONTEND, section: "frontend", name: &draft.proxy.name };
            args.warnings.push(misplaced("option abortonclose", info, args.span));
        }
        Ok(())
    })
    .negatable(),
    switch!("option nolinger", ALL, no_linger),
    switch!("option disable-h2-upgrade", FRONT, no_upgrade),
    switch!("option idle-close-on-response", FRONT, idle_close_on_response),
    switch!("option independent-streams", ALL, independent_streams),
    switch!("option independant-streams", ALL, independent_streams),
    switch!("option clitcpka", FRONT, keep_alive_client),
    switch!("option srvtcpka", BACK, keep_alive_server),
    key("option tcpka", "", ALL, |_, draft: &mut Draft, args| {
        draft.proxy.options.keep_alive_client = args.on();
        draft.proxy.options.keep_alive_server = args.on();
        Ok(())
    })
    .negatable(),
    field_in("option tcp-smart-accept", FRONT, SWITCH, |it| &mut it.proxy.options.smart_accept),
    field_in("option tcp-smart-connect", BACK, SWITCH, |it| &mut it.proxy.options.smart_connect),
    // ---- headers ------------------------------------------------------------------------------
    key("option forwardfor", FORWARDED, ALL, |context, draft, args| {
        draft.proxy.options.forwarded_for = forwarded(context, args, "x-forwarded-for")?;
        draft.proxy.spans.forwarded_for = Some(args.span);
        Ok(())
    }),
    key("option originalto", FORWARDED, ALL, |context, draft, args| {
        put(&mut draft.proxy.options.original_to, forwarded(context, args, "x-original-to")?)
    }),
    key(
        "option forwarded",
        "[proto] [host] [by] [for] …",
        BACK,
        |context, draft: &mut Draft, args| {
            draft.proxy.options.forwarded = match args.on() {
                true => Some(forwarded_parameters(context, args)?),
                false => None,
            };
            Ok(())
        },
    )
    .negatable(),
    key("option http-restrict-req-hdr-names", "preserve|delete|reject", ALL, |_, draft, args| {
        draft.restricts_names_explicitly = true;
        draft.proxy.options.restrict_names =
            args.choice(&[("preserve", None), ("delete", Some(false)), ("reject", Some(true))])?;
        Ok(())
    }),
    switch!("option accept-invalid-http-request", FRONT, accept_invalid_request),
    switch!("option accept-invalid-http-response", BACK, accept_invalid_response),
    switch!("option accept-unsafe-violations-in-http-request", FRONT, accept_invalid_request),
    switch!("option accept-unsafe-violations-in-http-response", BACK, accept_invalid_response),
    switch!("option http-drop-request-trailers", BACK, drop_request_trailers),
    switch!("option http-drop-response-trailers", FRONT, drop_response_trailers),
    switch!("option h1-case-adjust-bogus-client", FRONT, adjust_case_client),
    switch!("option h1-case-adjust-bogus-server", BACK, adjust_case_server),
    // ---- logs ---------------------------------------------------------------------------------
    key("option httplog", "[clf]", ALL, |_, draft, args| {
        let format = if args.flag("clf") { LogFormat::HttpClf } else { LogFormat::Http };
        draft.log_format(format, args);
        Ok(())
    }),
    key("option httpslog", "", ALL, |_, draft, args| {
        draft.log_format(LogFormat::Https, args);
        Ok(())
    }),
    key("option tcplog", "[clf]", ALL, |_, draft, args| {
        let format = if args.flag("clf") { LogFormat::TcpClf } else { LogFormat::Tcp };
        draft.log_format(format, args);
        Ok(())
    }),
    switch!("option dontlognull", FRONT, dont_log_null),
    switch!("option dontlog-normal", FRONT, dont_log_normal),
    switch!("option logasap", FRONT, log_early),
    switch!("option log-separate-errors", FRONT, log_separate_errors),
    switch!("option log-health-checks", BACK, log_checks),
    switch!("option socket-stats", FRONT, socket_stats),
    switch!("option contstats", FRONT, continuous_stats),
    // ---- server selection ---------------------------------------------------------------------
    switch!("option allbackups", BACK, all_backups),
    switch!("option persist", BACK, persist),
    switch!("option checkcache", BACK, check_cache),
    switch!("option prefer-last-server", BACK, prefer_last_server),
    key("option redispatch", "[<interval>]", BACK, |context, draft: &mut Draft, args| {
        // Before 3.0, an interval of 0 enables the option, but no retry number triggers a redispatch.
        let span = args.span;
        let mut zero =
            || if context.has_changed(Change::RedispatchZero, span) { 0 } else { i32::MAX };
        draft.proxy.redispatch = match (args.on(), args.peek()) {
            (false, _) => 0,
            (true, None) => -1,
            // HAProxy reads a word such as `yes` as 0.
            (true, Some(text)) if text.starts_with(char::is_alphabetic) => zero(),
            (true, Some(_)) => match args.number(i32::MIN..=i32::MAX)? {
                0 => zero(),
                every => every,
            },
        };
        Ok(())
    })
    .negatable(),
    key("option transparent", "", BACK, |_, draft: &mut Draft, args| {
        put(&mut draft.proxy.dispatch, args.on().then_some(Dispatch::Transparent))
    })
    .also(&["transparent"])
    .negatable(),
    // ---- timeouts -----------------------------------------------------------------------------
    timeout!("timeout client", FRONT, client),
    timeout!("timeout server", BACK, server),
    timeout!("timeout connect", BACK, connect),
    timeout!("timeout check", BACK, check),
    timeout!("timeout queue", BACK, queue),
    timeout!("timeout http-keep-alive", ALL, keep_alive),
    timeout!("timeout http-request", ALL, request),
    timeout!("timeout tunnel", BACK, tunnel),
    timeout!("timeout tarpit", ALL, tarpit),
    timeout!("timeout client-fin", FRONT, client_fin),
    timeout!("timeout server-fin", BACK, server_fin),
    timeout!("timeout client-hs", FRONT, handshake),
    removed!("contimeout", BACK, "timeout connect", connect),
    removed!("clitimeout", FRONT, "timeout client", client),
    removed!("srvtimeout", BACK, "timeout server", server),
    // ---- accepted, but without effect ---------------------------------------------------------
    ignored(&["option use-small-buffers"], ALL).because("it tunes HAProxy's memory management"),
    done(&["option splice-auto", "option splice-request", "option splice-response"], ALL)
        .negatable()
        .note("long transfers are always spliced, unless `nosplice` is set"),
];

/// The parameters of `option forwarded`.
fn forwarded_parameters(
    context: &mut crate::keyword::context::Context<'_>,
    args: &mut Args<'_>,
) -> Result<Forwarded, Fault> {
    let mut parameters = Forwarded::default();
    if args.peek().is_none() {
        (parameters.scheme, parameters.client.0) = (true, ForwardedValue::Yes);
    }
    context.list = crate::rule::list::REQUEST;
    while let Some(word) = args.word() {
        let name = word.text.as_str();
        let (name, own) = match name.strip_suffix("-expr") {
            Some(name) => (name, false),
            None => (name, true),
        };
        let part = match name {
            "proto" if own => {
                parameters.scheme = true;
                continue;
            }
            "host" => &mut parameters.host,
            "by" => &mut parameters.by.0,
            "by_port" => &mut parameters.by.1,
            "for" => &mut parameters.client.0,
            "for_port" => &mut parameters.client.1,
            _ => {
                let message = format!(
                    "'{}' has no argument '{name}'; valid arguments are proto, host, by, \
                     by_port, for and for_port, all but proto also with -expr",
                    args.keyword
                );
                return Err(bad(word, message));
            }
        };
        *part = match own {
            true => ForwardedValue::Yes,
            false => ForwardedValue::As(context.expression(args.need("an expression")?)?),
        };
    }
    Ok(parameters)
}

/// Parses the network of `except`, whose address may be a host name that resolves to IPv4.
fn except_network(
    context: &mut crate::keyword::context::Context<'_>,
    word: &crate::syntax::lexer::Word,
) -> Result<sample::pattern::Net, Fault> {
    context.net(word).or_else(|fault| {
        let (name, mask) = word.text.split_once('/').unwrap_or((&word.text, "32"));
        let addresses = context.environment.addresses(name);
        let address = addresses.iter().find(|it| it.is_ipv4()).ok_or(fault)?;
        context.net(&word.with_text(format!("{address}/{mask}")))
    })
}

const FORWARDED: &str = "[except <net>] [header <name>] [if-none]";

fn forwarded(
    context: &mut crate::keyword::context::Context<'_>,
    args: &mut Args<'_>,
    header: &str,
) -> Result<Option<ForwardedFor>, Fault> {
    let mut parsed = ForwardedFor { except: Vec::new(), header: header.to_owned(), if_none: false };
    while let Some(word) = args.word_of_list() {
        match word.text.as_str() {
            "except" => {
                parsed.except = vec![except_network(context, args.need("<address>[/mask]")?)?];
            }
            "header" => parsed.header = args.text("a header name")?.to_lowercase(),
            "if-none" => parsed.if_none = true,
            _ => {
                let message = format!(
                    "'{}' only supports optional values: 'except', 'header' and 'if-none'",
                    args.keyword
                );
                return Err(bad(word, message));
            }
        }
    }
    Ok(Some(parsed))
}

/// The unset timeouts without which dead connections are never closed.
pub(crate) fn missing_timeouts(timeouts: &Timeouts, front: bool, back: bool) -> Vec<&'static str> {
    let mut list = Vec::new();
    if front && timeouts.client.is_none() {
        list.push("client");
    }
    if back && timeouts.connect.is_none() {
        list.push("connect");
    }
    if back && timeouts.server.is_none() {
        list.push("server");
    }
    list
}
