//! The keywords of `defaults`, `frontend`, `backend` and `listen`, except `option` and `timeout`.

pub(crate) mod balancing;
pub(crate) mod bind;
pub(crate) mod compression;
pub(crate) mod defaults;
pub(crate) mod option;
pub(crate) mod server;
pub(crate) mod spoe;
pub(crate) mod stats;
pub(crate) mod stick_table;

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use findings::source::Span;
use sample::Condition;

use crate::check;
use crate::diagnostics::{Consistency, Finding, Usage};
use crate::files::lua_files;
use crate::keyword::allowed_in::{ALL, BACK, FRONT, OWN};
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::reference::Support;
use crate::keyword::value::{
    AMOUNT, CHOICE, LIMIT, NAME, OFF, ON, SECONDS, TIME, UNSIGNED, push, put, range, set, text,
};
use crate::keyword::{Keyword, field_in, ignored, key, reason};
use crate::model::proxy::{Capture, Dispatch, EmailAlert, Kind, Mode, ServerState};
use crate::model::{Name, Proxy, When};
use crate::resolve::filter_sequence;
use crate::rule::{self, bandwidth, list, reply};
use crate::sections::global::joined;
use crate::sections::{cache, fcgi, log};
use crate::syntax::lexer::Word;

/// A proxy being parsed. A `defaults` section is a draft too, and the proxies that inherit from it start as copies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Draft {
    pub(crate) proxy: Proxy,
    pub(crate) checks: check::Draft,
    /// `default-server`
    pub(crate) server: server::Draft,
    /// The log format; the last keyword wins.
    pub(crate) log: Option<(LogFormat, Span)>,
    pub(crate) error_log: Option<Word>,
    pub(crate) structured_log: Option<Word>,
    /// `log global`
    pub(crate) log_global: bool,
    pub(crate) default_backend: Option<Word>,
    /// Whether there is a `bind` line, even an invalid one.
    pub(crate) has_bind: bool,
    pub(crate) switches: Vec<(Word, When)>,
    pub(crate) use_servers: Vec<(Word, When)>,
    /// `monitor-uri` and `monitor fail`
    pub(crate) monitor: (Option<String>, Vec<Condition>),
    /// `unique-id-format` and `unique-id-header`
    pub(crate) unique_id: (Option<Word>, Option<String>),
    /// The base of the proxy's relative paths, for files that are read after all proxies are parsed.
    pub(crate) folder: PathBuf,
    /// `server-state-file-name`
    pub(crate) state_file: Option<String>,
    /// `filter spoe`
    pub(crate) filters: Vec<(spoe::Filter, Span)>,
    /// `filter cache`
    pub(crate) caches: Vec<Name>,
    /// The names of all filters, and `filter-sequence`.
    pub(crate) sequence: filter_sequence::Draft,
    /// `use-fcgi-app`
    pub(crate) application: Option<Word>,
    /// Whether `option http-restrict-req-hdr-names` is set explicitly.
    pub(crate) restricts_names_explicitly: bool,
    /// Whether this is a proxy without its own `stats` line so far. A `defaults … from` section
    /// extends the inherited page instead.
    pub(crate) inherits_stats: bool,
    /// Whether `hide-version` is the default of a statistics page.
    pub(crate) hides_version: bool,
    /// The `mode` line.
    pub(crate) mode_span: Option<Span>,
    /// The lines whose meaning differs from HAProxy 2.6 if the proxy is in HTTP mode.
    pub(crate) changed_in_http: Vec<(crate::Change, Span)>,
    /// `option abortonclose`; `None`: the mode and the version decide.
    pub(crate) abort_on_close: Option<bool>,
    /// The proxy's ACLs, for formats that use `acl()`.
    pub(crate) acls: sample::Acls,
    /// The errors about unknown user groups in the rules of `defaults`, with their locations.
    pub(crate) unknown_groups: Vec<(Span, String)>,
    /// The rule types seen so far, as bits in the order of [`PHASES`].
    phases: u8,
    /// The servers without an `id`, with their locations.
    unnumbered: HashMap<Name, Span>,
}

/// The log format that a proxy selects.
#[derive(Clone, Debug)]
pub(crate) enum LogFormat {
    Http,
    Https,
    Tcp,
    HttpClf,
    TcpClf,
    /// `log-format`
    Text(Word),
}

/// Kinds of rules in the order in which they are evaluated.
const PHASES: &[&str] = &["tcp-request", "http-request", "redirect", "use_backend", "use-server"];

impl Draft {
    /// A proxy with default settings.
    pub(crate) fn new() -> Self {
        let proxy = Proxy { max_session_server_connections: 5, retries: 3, ..Proxy::default() };
        Self { proxy, server: server::Draft::new(), ..Self::default() }
    }

    /// Sets the log format for `option httplog` and related keywords.
    pub(crate) fn log_format(&mut self, format: LogFormat, args: &mut Args<'_>) {
        if self.proxy.kind == Kind::Backend {
            let message = format!(
                "backend '{}' : '{}' directive is ignored in backends",
                self.proxy.name, args.keyword
            );
            args.warnings.push(Finding::warning(Usage::Misplaced, message).at(args.span, ""));
        }
        self.log = Some((format, args.span));
    }

    /// Records a rule's type, and warns if an earlier line is evaluated after this one.
    fn phase(&mut self, name: &str, args: &mut Args<'_>) {
        let Some(own) = PHASES.iter().position(|phase| *phase == name) else { return };
        let later =
            PHASES.iter().enumerate().skip(own + 1).find(|(at, _)| self.phases & (1 << at) != 0);
        if let Some((_, later)) = later {
            let article = if later.starts_with("http") { "an" } else { "a" };
            let message = format!(
                "a '{name}' rule placed after {article} '{later}' rule will still be processed before"
            );
            args.warnings.push(Finding::warning(Consistency::Order, message).at(args.span, ""));
        }
        self.phases |= 1 << own;
    }
}

macro_rules! rules {
    ($name:literal, $phase:literal, $list:expr, |$it:ident| $field:expr) => {
        key($name, "<action> [if|unless <condition>]", ALL, |context, draft: &mut Draft, args| {
            draft.phase($phase, args);
            let rule = rule::rule(context, args, $list)?;
            let $it = &mut draft.proxy;
            $field.extend(rule);
            Ok(())
        })
    };
}

macro_rules! removed {
    ($name:literal, $replacement:literal) => {
        key($name, "", ALL, |_, _: &mut Draft, args| {
            args.rest();
            let message = concat!(
                "The '",
                $name,
                "' directive is not supported anymore since HAProxy 2.1. Use ",
                $replacement
            );
            Err(Box::new(Finding::error(Usage::Removed, message).at(args.span, "")))
        })
        .with_support(Support::Refused(concat!("HAProxy 2.1 removed it; use ", $replacement)))
    };
}

pub(crate) static KEYWORDS: &[Keyword<Draft>] = &[
    key("mode", "tcp|http|udp|log|spop", ALL, |context, draft: &mut Draft, args| {
        let word = args.need("a mode: 'tcp' or 'http'")?;
        draft.mode_span = Some(args.span);
        draft.proxy.is_log_backend = word.text == "log";
        draft.proxy.mode = match word.text.as_str() {
            "tcp" | "spop" | "log" => Mode::Tcp,
            "http" => Mode::Http,
            "udp" => Mode::Udp,
            "haterm" => {
                let why = "the built-in benchmark server is not supported";
                return Err(crate::keyword::arguments::unsupported("mode haterm", word.span, why));
            }
            "health" => {
                context.warn_no_effect(&format!("mode {}", word.text), word.span);
                Mode::Tcp
            }
            _ => {
                let message = format!("unknown proxy mode '{}'", word.text);
                return Err(Box::new(crate::keyword::similar(
                    message,
                    word,
                    ["tcp", "http", "udp"],
                )));
            }
        };
        Ok(())
    })
    .note("udp exists only in Standfast; health means tcp; haterm is refused"),
    key("bind", "<address>[,…] [<option>…]", FRONT & OWN, |context, draft: &mut Draft, args| {
        draft.has_bind = true;
        let bind = bind::line(context, args)?;
        draft.proxy.binds.push(bind);
        Ok(())
    })
    .note("rhttp@ is refused"),
    key("ssl-f-use", "crt <file> [<option>…]", FRONT & OWN, |context, _, args| {
        crate::tls::ssl_f_use(context, args)
    }),
    key("server", "<name> <address>[:<port>] [<option>…]", BACK & OWN, |context, draft, args| {
        context.saved.file = draft.state_path(context);
        let server = server::line(&draft.server, context, args)?;
        draft.add_server(server, args)
    }),
    key(
        "server-template",
        "<prefix> [<number>] <address>[:<port>] [<option>…]",
        BACK & OWN,
        |context, draft: &mut Draft, args| {
            context.saved.file = draft.state_path(context);
            for server in server::template(&draft.server, context, args)? {
                draft.add_server(server, args)?;
            }
            Ok(())
        },
    )
    .note("without a number, which only Standfast allows, each DNS record is a server"),
    key("default-server", "<option>…", BACK, |context, draft, args| {
        draft.server.defaults(context, args)
    }),
    // ---- rules --------------------------------------------------------------------------------
    key("acl", "<name> <criterion> [<flags>] [<operator>] <value>…", ALL, |context, _, args| {
        let name = args.need("an <acl> name and a criterion")?;
        let words = args.list();
        if words.is_empty() {
            return Err(args.missing("a criterion"));
        }
        context.acl(name, words)
    }),
    rules!("http-request", "http-request", list::REQUEST, |it| it.request_rules),
    rules!("http-response", "", list::RESPONSE, |it| it.response_rules),
    rules!("http-after-response", "", list::AFTER, |it| it.after_rules),
    key("quic-initial", "<action> [if|unless <condition>]", FRONT, |context, draft, args| {
        draft.proxy.initial_rules.push(rule::quic_initial(context, args)?);
        Ok(())
    }),
    rules!("tcp-request connection", "tcp-request", list::CONNECTION, |it| it.connection_rules),
    rules!("tcp-request session", "tcp-request", list::SESSION, |it| it.session_rules),
    rules!("tcp-request content", "tcp-request", list::CONTENT, |it| it.content_rules.0),
    rules!("tcp-response content", "", list::TCP_RESPONSE, |it| it.tcp_response_rules.0),
    field_in("tcp-request inspect-delay", ALL, TIME, |it| &mut it.proxy.content_rules.1),
    field_in("tcp-response inspect-delay", BACK, TIME, |it| &mut it.proxy.tcp_response_rules.1),
    key("redirect", rule::REDIRECT, OWN, |context, draft, args| {
        draft.phase("redirect", args);
        context.list = list::REQUEST;
        let redirect = rule::redirect(context, args, false)?;
        draft.proxy.redirects.push((redirect, context.when(args)?));
        Ok(())
    }),
    key("use_backend", "<backend> [if|unless <condition>]", FRONT & OWN, |context, draft, args| {
        draft.phase("use_backend", args);
        context.list = list::REQUEST;
        let word = args.need("a backend name")?.clone();
        draft.switches.push((word, context.when(args)?));
        Ok(())
    }),
    field_in("default_backend", FRONT, text("<backend>", "a backend name"), |it| {
        &mut it.default_backend
    }),
    key("use-server", "<server> if|unless <condition>", BACK & OWN, |context, draft, args| {
        draft.phase("use-server", args);
        let word = args.need("a server name")?.clone();
        draft.use_servers.push((word, required_when(context, args)?));
        Ok(())
    }),
    key("force-persist", "if|unless <condition>", BACK & OWN, |context, draft, args| {
        draft.proxy.persistence.push((true, required_when(context, args)?));
        Ok(())
    }),
    key("ignore-persist", "if|unless <condition>", BACK & OWN, |context, draft, args| {
        draft.proxy.persistence.push((false, required_when(context, args)?));
        Ok(())
    }),
    field_in("be-unpublished", BACK & OWN, ON, |it| &mut it.proxy.is_unpublished),
    key("force-be-switch", "if|unless <condition>", FRONT & OWN, |context, draft, args| {
        push(&mut draft.proxy.forced_switches, required_when(context, args))
    }),
    field_in("monitor-uri", FRONT, text("<path>", "an URI"), |it| &mut it.monitor.0),
    key("monitor fail", "if|unless <condition>", FRONT & OWN, |context, draft, args| {
        push(&mut draft.monitor.1, required_condition(context, args))
    }),
    key("stick-table", stick_table::ARGUMENTS, OWN, |context, draft: &mut Draft, args| {
        if draft.proxy.stick_table.is_some() {
            let message = format!("stick-table: '{}' already has a stick table", draft.proxy.name);
            return Err(Box::new(
                Finding::error(Consistency::Duplicate, message).at(args.span, ""),
            ));
        }
        set(&mut draft.proxy.stick_table, stick_table::table(context, args))
    }),
    key(
        "stick",
        "on|match|store-request|store-response <expression> [table <table>] [if|unless <condition>]",
        BACK & OWN,
        |context, draft, args| push(&mut draft.proxy.stick_rules, stick_table::rule(context, args)),
    ),
    // ---- server selection ---------------------------------------------------------------------
    key("balance", balancing::ARGUMENTS, BACK, |context, draft: &mut Draft, args| {
        draft.proxy.spans.balance = Some(args.span);
        draft.proxy.balance = balancing::balance(context, args)?;
        Ok(())
    })
    .note(
        "leasttime exists only in Standfast; sticky means first, except in mode log",
    ),
    key(
        "hash-type",
        "map-based|consistent [sdbm|djb2|wt6|crc32|none] [avalanche]",
        BACK,
        |_, draft, args| {
            draft.proxy.hash = balancing::hash_type(args)?;
            Ok(())
        },
    ),
    field_in("hash-preserve-affinity", BACK, CHOICE, |it| &mut it.proxy.affinity),
    field_in("hash-balance-factor", BACK, range(0, 100_000), |it| &mut it.proxy.balance_factor),
    key("cookie", balancing::COOKIE, BACK, |context, draft, args| {
        draft.proxy.spans.cookie = Some(args.span);
        let before = draft.proxy.cookie.take();
        set(&mut draft.proxy.cookie, balancing::cookie(context, args, before))
    }),
    field_in("dynamic-cookie-key", BACK, text("<key>", "a key"), |it| &mut it.proxy.cookie_key),
    key("persist", "rdp-cookie[(<name>)]", BACK, |context, draft, args| {
        let word = args.need("'rdp-cookie'")?;
        let name = match word.text.strip_prefix("rdp-cookie") {
            Some("") => Some("msts"),
            Some(name) => name.strip_prefix('(').and_then(|name| name.strip_suffix(')')),
            None => None,
        };
        let name = name.ok_or_else(|| args.missing("'rdp-cookie' or 'rdp-cookie(<name>)'"))?;
        let cookie = word.with_text(format!("req.rdp_cookie({name})"));
        set(&mut draft.proxy.rdp_cookie, context.expression(&cookie))
    }),
    field_in("max-session-srv-conns", FRONT, AMOUNT, |it| &mut it.proxy.max_session_server_connections),
    field_in("retries", BACK, AMOUNT, |it| &mut it.proxy.retries),
    key("retry-on", "<event>…", BACK, |context, draft: &mut Draft, args| {
        put(&mut draft.proxy.retry_on, balancing::retry_on(context, args)?)
    })
    .note("0rtt-rejected has no effect"),
    field_in("http-reuse", BACK, CHOICE, |it| &mut it.proxy.reuse),
    field_in("fullconn", BACK, UNSIGNED.or_none(), |it| &mut it.proxy.fullconn),
    key("max-keep-alive-queue", "<number>", BACK, |_, draft, args| {
        let number: i64 = args.number(-1..=i64::from(u32::MAX))?;
        draft.proxy.keep_alive_queue = u32::try_from(number).ok();
        Ok(())
    }),
    key(
        "source",
        "<address>[:<port>] [usesrc …] [interface <name>]",
        BACK,
        |context, draft, args| set(&mut draft.proxy.source, server::source(context, args)),
    ),
    key("http-send-name-header", "[<name>]", BACK, |_, draft, args| {
        put(&mut draft.proxy.name_header, args.word().map(|word| word.text.to_lowercase()))
    }),
    key("dispatch", "<address>:<port>", BACK & OWN, |context, draft, args| {
        let address = crate::sections::global::socket(context, args, None)?;
        let host = crate::model::server::Host::Ip(address.ip());
        let port = crate::model::server::Port::Fixed(address.port());
        draft.proxy.dispatch =
            Some(Dispatch::Address(crate::model::server::Address { host, port }));
        Ok(())
    }),
    key("load-server-state-from-file", "global|local|none", BACK, |_, draft, args| {
        let which = args.choice(&[("global", 0), ("local", 1), ("none", 2)])?;
        draft.proxy.server_state =
            [ServerState::Global, ServerState::Local(None), ServerState::None][which].clone();
        Ok(())
    }),
    key("server-state-file-name", "[use-backend-name|<file>]", BACK, |_, draft, args| {
        let name = args.word().map(|word| word.text.clone());
        draft.state_file = name.filter(|name| name != "use-backend-name");
        Ok(())
    }),
    key("http-check", "<action> …", BACK, |context, draft, args| {
        check::http_check(context, &mut draft.checks, args)
    }),
    key("tcp-check", "<action> …", BACK, |context, draft, args| {
        check::tcp_check(context, &mut draft.checks, args)
    }),
    field_in("external-check command", BACK, text("<command>", "a command"), |it| {
        &mut it.checks.command
    }),
    field_in("external-check path", BACK, text("<path>", "a path"), |it| &mut it.checks.path),
    // ---- logs and captures --------------------------------------------------------------------
    key("log", log::ARGUMENTS, ALL, |context, draft: &mut Draft, args| {
        log::line(context, args, &mut draft.proxy.logs.targets, &mut draft.log_global)
    })
    .negatable(),
    key("log-steps", "all|<step>[,…]", ALL, |_, draft: &mut Draft, args| {
        if draft.proxy.kind == Kind::Backend {
            let message = format!("backend '{}' : 'log-steps' is ignored in backends", draft.proxy.name);
            args.warnings.push(Finding::warning(Usage::Misplaced, message).at(args.span, ""));
        }
        crate::sections::log_profile::steps(&mut draft.proxy.logs.steps, args)
    }),
    key("log-format", "<format>", ALL, |_, draft, args| {
        let word = args.need("an argument")?;
        draft.log_format(LogFormat::Text(word.clone()), args);
        Ok(())
    }),
    field_in("error-log-format", FRONT, text("<format>", "an argument"), |it| &mut it.error_log),
    field_in("log-format-sd", FRONT, text("<format>", "an argument"), |it| &mut it.structured_log),
    field_in("log-tag", ALL, text("<tag>", "a tag for use in syslog"), |it| &mut it.proxy.logs.tag),
    key("capture request", "header <name> len <length>", FRONT & OWN, |context, _, args| {
        let capture = header_capture(args)?;
        context.captures[0].push(capture);
        Ok(())
    }),
    key("capture response", "header <name> len <length>", FRONT & OWN, |context, _, args| {
        let capture = header_capture(args)?;
        context.captures[1].push(capture);
        Ok(())
    }),
    key("declare capture", "request|response len <length>", FRONT & OWN, |context, _, args| {
        let side = args.choice(&[("request", false), ("response", true)])?;
        args.choice(&[("len", ())])?;
        context.new_slot(side, args.number(1..=usize::MAX)?);
        Ok(())
    }),
    key("capture cookie", "<name> len <length>", FRONT & OWN, |_, draft, args| {
        let name = args.text("<cookie_name> 'len' <len>")?;
        args.choice(&[("len", ())])?;
        let (name, prefix) = match name.strip_suffix('=') {
            Some(name) => (name.to_owned(), false),
            None => (name, true),
        };
        draft.proxy.captured_cookie = Some((name, prefix, args.number(0..=usize::MAX)?));
        Ok(())
    }),
    field_in("unique-id-format", ALL, text("<format>", "an argument"), |it| &mut it.unique_id.0),
    key("unique-id-header", "<name>", FRONT, |_, draft, args| {
        set(&mut draft.unique_id.1, args.text("a header name").map(|it| it.to_lowercase()))
    }),
    // ---- error pages --------------------------------------------------------------------------
    key("errorfile", "<status> <file>", ALL, |context, draft, args| {
        let page = reply::errorfile(context, args)?;
        page.into_iter().for_each(|page| reply::put(&mut draft.proxy.errors, page));
        Ok(())
    }),
    key("errorloc", "<status> <url>", ALL, |context, draft, args| {
        errorloc(context, draft, args, 302)
    }),
    key("errorloc302", "<status> <url>", ALL, |context, draft, args| {
        errorloc(context, draft, args, 302)
    }),
    key("errorloc303", "<status> <url>", ALL, |context, draft, args| {
        errorloc(context, draft, args, 303)
    }),
    key("errorfiles", "<section> [<status>…]", ALL, |context, draft, args| {
        reply::errorfiles(context, args, &mut draft.proxy.errors)
    }),
    key("http-error", reply::CONTENT, ALL, |context, draft, args| {
        reply::put(&mut draft.proxy.errors, reply::http_error(context, args)?);
        Ok(())
    }),
    // ---- general settings ---------------------------------------------------------------------
    field_in("disabled", ALL, ON, |it| &mut it.proxy.disabled),
    field_in("enabled", ALL, OFF, |it| &mut it.proxy.disabled),
    field_in("id", OWN, range(1, i32::MAX as u64), |it| &mut it.proxy.id),
    key("guid", "<guid>", OWN, |_, draft: &mut Draft, args| {
        draft.proxy.spans.guid = Some(args.span);
        put(&mut draft.proxy.guid, Some(args.need("a GUID")?.text.as_str().into()))
    }),
    key("description", "<text>", OWN, |_, draft, args| {
        put(&mut draft.proxy.description, Some(joined(args)))
    }),
    field_in("maxconn", FRONT, LIMIT, |it| &mut it.proxy.maxconn),
    field_in("backlog", FRONT, LIMIT, |it| &mut it.proxy.backlog),
    field_in("rate-limit sessions", FRONT, LIMIT, |it| &mut it.proxy.session_rate),
    field_in("clitcpka-cnt", FRONT, AMOUNT, |it| &mut it.proxy.options.probes_client.count),
    field_in("clitcpka-idle", FRONT, SECONDS, |it| &mut it.proxy.options.probes_client.idle),
    field_in("clitcpka-intvl", FRONT, SECONDS, |it| &mut it.proxy.options.probes_client.interval),
    field_in("srvtcpka-cnt", BACK, AMOUNT, |it| &mut it.proxy.options.probes_server.count),
    field_in("srvtcpka-idle", BACK, SECONDS, |it| &mut it.proxy.options.probes_server.idle),
    field_in("srvtcpka-intvl", BACK, SECONDS, |it| &mut it.proxy.options.probes_server.interval),
    field_in("email-alert mailers", ALL, text("<section>", "a 'mailers' section"), |it| {
        &mut email(it).mailers
    }),
    field_in("email-alert from", ALL, text("<address>", "an address"), |it| &mut email(it).from),
    field_in("email-alert to", ALL, text("<address>", "an address"), |it| &mut email(it).to),
    field_in("email-alert myhostname", ALL, NAME, |it| &mut email(it).host),
    key("email-alert level", "<level>", ALL, |_, draft, args| {
        email(draft).level = log::level(args)?;
        Ok(())
    }),
    // ---- removed ------------------------------------------------------------------------------
    key("reqadd", "<header> [if|unless <condition>]", ALL, |context, draft: &mut Draft, args| {
        let rule = legacy_add_header(context, args, "http-request add-header")?;
        draft.proxy.request_rules.push(rule);
        Ok(())
    })
    .with_support(Support::Deprecated("http-request add-header")),
    key("rspadd", "<header> [if|unless <condition>]", ALL, |context, draft: &mut Draft, args| {
        let rule = legacy_add_header(context, args, "http-response add-header")?;
        draft.proxy.response_rules.push(rule);
        Ok(())
    })
    .with_support(Support::Deprecated("http-response add-header")),
    key("block", "if|unless <condition>", OWN, |context, draft: &mut Draft, args| {
        args.warnings.push(
            Finding::deprecated(Usage::Removed, "The 'block' directive is not supported anymore since HAProxy 2.1. Use 'http-request deny'")
                .at(args.span, "")
                .suggest(args.span, "http-request deny"),
        );
        let mut none = Args::new("block", args.span, &[], args.prefix);
        let reply = reply::parse(context, &mut none, 403)?;
        let action = crate::model::action::Action::Deny(Box::new(reply));
        let condition = Some(required_condition(context, args)?);
        draft.proxy.request_rules.push(crate::model::action::Rule {
            span: args.span,
            action,
            condition,
            needs: sample::Needs::empty(),
            expressions: Vec::new(),
        });
        Ok(())
    })
    .with_support(Support::Deprecated("http-request deny")),
    removed!(
        "reqrep",
        "'http-request replace-path', 'http-request replace-uri' or 'http-request replace-header' instead"
    ),
    removed!("reqirep", "'http-request replace-header' instead"),
    removed!("reqdel", "'http-request del-header' instead"),
    removed!("reqidel", "'http-request del-header' instead"),
    removed!("reqdeny", "'http-request deny' instead"),
    removed!("reqideny", "'http-request deny' instead"),
    removed!("reqtarpit", "'http-request tarpit' instead"),
    removed!("reqitarpit", "'http-request tarpit' instead"),
    removed!("reqallow", "'http-request allow' instead"),
    removed!("reqiallow", "'http-request allow' instead"),
    removed!("reqpass", "'http-request allow' instead"),
    removed!("reqipass", "'http-request allow' instead"),
    removed!("reqsetbe", "'use_backend' instead"),
    removed!("reqisetbe", "'use_backend' instead"),
    removed!("rsprep", "'http-response replace-header' instead"),
    removed!("rspirep", "'http-response replace-header' instead"),
    removed!("rspdel", "'http-response del-header' instead"),
    removed!("rspidel", "'http-response del-header' instead"),
    removed!("rspdeny", "'http-response deny' instead"),
    removed!("rspideny", "'http-response deny' instead"),
    key("filter spoe", "[engine <name>] config <file>", OWN, |_, draft, args| {
        draft.sequence.declare("spoe");
        draft.filters.push((spoe::filter(args)?, args.span));
        Ok(())
    }),
    key("filter compression", "", OWN, |_, draft: &mut Draft, _| {
        draft.sequence.declare("comp-req");
        draft.sequence.declare("comp-res");
        Ok(())
    }),
    key("filter comp-req", "", OWN, |_, draft: &mut Draft, _| {
        draft.sequence.declare("comp-req");
        put(&mut compression::of(draft).request.is_enabled, true)
    }),
    key("filter comp-res", "", OWN, |_, draft: &mut Draft, _| {
        draft.sequence.declare("comp-res");
        put(&mut compression::of(draft).response.is_enabled, true)
    }),
    key("filter cache", "<cache>", OWN, |context, draft, args| {
        draft.sequence.declare("cache");
        push(&mut draft.caches, cache::named(context, args))
    }),
    key("filter bwlim-in", bandwidth::ARGUMENTS, OWN, |context, draft, args| {
        draft.sequence.declare("bwlim-in");
        push(&mut draft.proxy.bandwidth, bandwidth::filter(context, args, true))
    }),
    key("filter bwlim-out", bandwidth::ARGUMENTS, OWN, |context, draft, args| {
        draft.sequence.declare("bwlim-out");
        push(&mut draft.proxy.bandwidth, bandwidth::filter(context, args, false))
    }),
    key("filter fcgi-app", "<name>", OWN, |context, draft, args| {
        draft.sequence.declare("fcgi-app");
        fcgi::use_app(context, draft, args)
    }),
    // The first matching row wins, so this one must follow all other filters.
    key("filter", "lua.<name> …", OWN, |context, draft: &mut Draft, args| {
        let word = args.need("the name of a filter")?;
        if word.text.starts_with("lua.") {
            draft.proxy.script_filters.push(lua_files::filter(context, args, word)?);
        } else if ["opentracing", "trace"].contains(&&*word.text) {
            args.rest();
            context.warn_no_effect("filter", args.span.to(word.span));
        } else {
            return Err(bad(word, format!("'filter' : unknown keyword '{}'", word.text)));
        }
        draft.sequence.declare(&word.text);
        Ok(())
    })
    .note("the filters opentracing and trace have no effect"),
    key("filter-sequence", "request|response <filter>[,…]", OWN, |_, draft: &mut Draft, args| {
        draft.sequence.line(args)
    })
    .note("it orders Lua filters and disables the filters that it omits; compression cannot precede a Lua filter"),
    key("use-fcgi-app", "<name>", ALL, |context, draft, args| fcgi::use_app(context, draft, args)),
    // ---- accepted, but without effect ---------------------------------------------------------
    ignored(&["bind-process"], ALL).because(reason::ONE_PROCESS),
    ignored(&["crt"], ALL).because("use ssl-f-use, or crt on the bind line"),
    ignored(&["grace"], ALL).because("use grace in the global section"),
];

impl Draft {
    /// The path of the backend's server state file.
    fn state_path(&self, context: &Context<'_>) -> Option<PathBuf> {
        let path = match (&self.proxy.server_state, &self.state_file) {
            (ServerState::None, _) => return None,
            (ServerState::Global, _) => &context.global.server_state.as_ref()?.0,
            (ServerState::Local(_), Some(name)) => Path::new(name),
            (ServerState::Local(_), None) => Path::new(&*self.proxy.name),
        };
        Some(context.state_path(path))
    }

    fn add_server(
        &mut self,
        server: crate::model::server::Server,
        args: &Args<'_>,
    ) -> Result<(), Fault> {
        // As in HAProxy, an `id` distinguishes two servers with the same name.
        if let Some(first) = self.unnumbered.get(&server.name).filter(|_| server.id == 0) {
            let message = format!(
                "backend '{}', another server named '{}' was already defined, please use distinct names",
                self.proxy.name, server.name
            );
            let finding = Finding::error(Consistency::Duplicate, message).at(args.span, "");
            return Err(Box::new(finding.also(*first, "here")));
        }
        if server.id == 0 {
            self.unnumbered.insert(Arc::clone(&server.name), server.span);
        }
        self.proxy.servers.push(Arc::new(server));
        Ok(())
    }
}

fn required_when(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<When, Fault> {
    Ok(When { span: args.span, condition: Some(required_condition(context, args)?) })
}

fn required_condition(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Condition, Fault> {
    context.list = list::REQUEST;
    context
        .condition(args)?
        .ok_or_else(|| args.missing("either 'if' or 'unless' followed by a condition"))
}

fn header_capture(args: &mut Args<'_>) -> Result<Capture, Fault> {
    args.choice(&[("header", ())])?;
    let header = args.text("'header' <header_name> 'len' <len>")?.to_lowercase();
    args.choice(&[("len", ())])?;
    Ok(Capture { header, length: args.number(0..=usize::MAX)? })
}

fn errorloc(
    context: &mut Context<'_>,
    draft: &mut Draft,
    args: &mut Args<'_>,
    status: u16,
) -> Result<(), Fault> {
    let page = reply::errorloc(context, args, status)?;
    page.into_iter().for_each(|page| reply::put(&mut draft.proxy.errors, page));
    Ok(())
}

fn email(draft: &mut Draft) -> &mut EmailAlert {
    draft.proxy.email.get_or_insert_with(|| EmailAlert { level: 1, ..EmailAlert::default() })
}

/// `reqadd` and `rspadd`: `Name:\ value`.
fn legacy_add_header(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    replacement: &str,
) -> Result<crate::model::action::Rule, Fault> {
    let message = format!(
        "The '{}' directive is not supported anymore since HAProxy 2.1. Use '{replacement}' instead",
        args.keyword
    );
    args.warnings.push(Finding::deprecated(Usage::Removed, message).at(args.span, ""));
    let text = args.text("<header> as an argument")?;
    let (name, value) = text.split_once(':').unwrap_or((&text, ""));
    let value = sample::Format::literal(value.trim());
    let action = crate::rule::action::headers::add(name.trim().to_owned(), value)?;
    context.list = list::REQUEST;
    Ok(crate::model::action::Rule {
        span: args.span,
        action,
        condition: context.condition(args)?,
        needs: sample::Needs::empty(),
        expressions: Vec::new(),
    })
}
