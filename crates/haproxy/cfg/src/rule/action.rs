//! The table of rule actions and their parsers. An action that edits a message or changes a setting is just a row
//! in a submodule of `action`. An action that waits, contacts another service or sends a response has a variant and
//! a row here, and is executed in `proxy-core/src/rules.rs`.

mod counters;
mod edit;
mod header_lists;
pub(crate) mod headers;
pub(crate) mod patterns;
mod settings;
mod start_line;

use std::sync::Arc;
use std::time::Duration;

pub use edit::{Edit, Message, Refused};
pub use headers::replace_headers;
use sample::{Expression, Format, Origin, variables};

use crate::files::lua_files;
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::{Keyword, Table, ignored, reason, similar};
use crate::model::Name;
use crate::model::action::{AuthRequest, BodyAmount, Redirect, Reply, Set};
use crate::model::log::LogAction;
use crate::model::proxy::BandwidthLimit;
use crate::rule::list::{
    self, ALL, ALL_EXCEPT_AFTER, BOTH, CONNECTION, HTTP, REQUEST, RESPONSE, TCP, TCP_RESPONSE,
};
use crate::rule::reply::CONTENT;
use crate::rule::{REDIRECT, bandwidth, capture, index, inside, redirect, reply, time, variable};
use crate::sections::cache;

/// The action of an `http-request`, `http-response`, `http-after-response`, `tcp-request` or
/// `tcp-response` rule. The table rows below define which rule sets allow each action.
/// `proxy-core/src/rules.rs` executes them.
#[derive(Clone, Debug)]
pub enum Action {
    /// `set-header`, `set-path`, `set-tos` and all other actions that only modify a message or a setting.
    Edit(Edit),

    /// `allow`, `accept`: stops the evaluation of this rule set.
    Allow,
    /// `deny`: by default with 403 for requests and 502 for responses.
    Deny(Box<Reply>),
    /// `tarpit`: responds after `timeout tarpit`, by default with 500.
    Tarpit(Box<Reply>),
    /// `return`
    Return(Box<Reply>),
    /// `redirect`
    Redirect(Box<Redirect>),
    /// `auth`: the realm.
    Authenticate(Option<String>),
    /// `reject`: closes the connection without a response.
    Reject,
    /// `silent-drop`: drops the connection without notifying the client, or with a reset that
    /// expires after `rst-ttl` hops.
    SilentDrop {
        /// The TTL of the reset; `None`: no reset is sent.
        rst_ttl: Option<u8>,
    },
    /// `close` of `tcp-response`.
    Close,

    /// `early-hint`
    EarlyHint(String, Format),

    /// `do-log`
    Log(LogAction),

    /// `set-var`, `set-var-fmt`
    SetVariable(variables::Name, Set, variables::Conditions),
    /// `unset-var`
    UnsetVariable(variables::Name),
    /// `capture`
    Capture {
        /// The sample to capture.
        value: Expression,
        slot: usize,
        /// The maximum length in bytes.
        length: usize,
    },
    /// `track-sc0` and so on.
    Track {
        /// The number of the sticky counter: 0, 1, 2, …
        counter: usize,
        key: Expression,
        /// The table; `None`: the proxy's own.
        table: Option<String>,
    },
    /// `set-bandwidth-limit`: applies a filter of the rule's own proxy.
    LimitBandwidth {
        name: Name,
        /// The filter. It is resolved after the whole section is parsed, because it may be declared below the rule.
        filter: Option<Arc<BandwidthLimit>>,
        /// Overrides of the filter's limit in bytes and period in milliseconds.
        rate: Box<[Option<Expression>; 2]>,
    },
    /// `expect-proxy layer4`
    ExpectProxy,
    /// `expect-netscaler-cip layer4`
    ExpectNetscaler,
    /// `switch-mode http`, with the argument of `proto`.
    SwitchToHttp(Option<String>),
    /// `pause`: milliseconds.
    Pause(Expression),
    /// `wait-for-body time t [at-least n]`
    WaitForBody(Option<Duration>, BodyAmount),
    /// `use-service prometheus-exporter`
    Prometheus,
    /// `lua.name`
    Script {
        name: Arc<str>,
        arguments: Vec<String>,
        /// The proxy that has the rule; `None` in `defaults`.
        proxy: Option<Arc<str>>,
    },
    /// `use-service lua.name`
    Service(Arc<str>),

    /// `cache-use`: the cache.
    UseCache(Name),
    /// `cache-store`: the cache.
    StoreInCache(Name),

    /// `send-spoe-group`: the engine and the group.
    SendGroup(String, String),

    /// `auth-request`
    AuthRequest(Box<AuthRequest>),

    /// `do-resolve(var,resolvers[,ipv4|ipv6])`
    Resolve {
        /// The variable that receives the address.
        variable: variables::Name,
        /// The `resolvers` section.
        resolvers: String,
        /// The preferred family: IPv4 for `Some(false)`, otherwise IPv6.
        v6: Option<bool>,
        /// The host name to resolve.
        name: Expression,
    },
}

/// A row of the action table.
pub(crate) type Row = Keyword<Option<Action>>;

/// Reads the arguments of an action.
type Read = fn(&mut Context<'_>, &mut Args<'_>) -> Result<Action, Fault>;

/// Builds a row from the name, the usage text, the rule sets that allow the action, and its parser.
macro_rules! action {
    ($name:literal, $arguments:expr, $allowed_in:expr, $read:expr) => {
        crate::keyword::key($name, $arguments, $allowed_in, |context, action, args| {
            let read: crate::rule::action::Read = $read;
            *action = Some(read(context, args)?);
            Ok(())
        })
    };
}
use action;

/// One row for each action, grouped by topic.
pub(crate) static ACTIONS: Table<Option<Action>> = &[
    FINAL,
    headers::ROWS,
    header_lists::ROWS,
    start_line::ROWS,
    VARIABLES,
    counters::ROWS,
    settings::ROWS,
    SERVICES,
    patterns::ROWS,
    IGNORED,
];

/// Actions that respond, close the connection or stop rule evaluation.
static FINAL: &[Row] = &[
    action!("allow", "", HTTP, |_, _| Ok(Action::Allow)),
    action!("accept", "", TCP | TCP_RESPONSE, |_, _| Ok(Action::Allow)),
    action!("reject", "", REQUEST | TCP | TCP_RESPONSE, |_, _| Ok(Action::Reject)),
    action!("silent-drop", "[rst-ttl <ttl>]", ALL_EXCEPT_AFTER, |_, args| {
        let rst_ttl = args.flag("rst-ttl").then(|| args.number(1..=255)).transpose()?;
        Ok(Action::SilentDrop { rst_ttl })
    }),
    action!("close", "", TCP_RESPONSE, |_, _| Ok(Action::Close)),
    action!("deny", CONTENT, BOTH, |context, args| {
        let status = if context.list == RESPONSE { 502 } else { 403 };
        Ok(Action::Deny(Box::new(reply::parse(context, args, status)?)))
    }),
    action!("tarpit", CONTENT, REQUEST, |context, args| {
        Ok(Action::Tarpit(Box::new(reply::parse(context, args, 500)?)))
    }),
    action!("return", CONTENT, BOTH, |context, args| {
        Ok(Action::Return(Box::new(reply::parse(context, args, 200)?)))
    }),
    action!("redirect", REDIRECT, BOTH, |context, args| {
        Ok(Action::Redirect(Box::new(redirect(context, args, true)?)))
    }),
    action!("auth", "[realm <realm>]", REQUEST, |_, args| {
        let realm = args.flag("realm").then(|| args.text("a realm")).transpose()?;
        Ok(Action::Authenticate(realm))
    }),
];

/// Actions that store data about a connection or a message.
static VARIABLES: &[Row] = &[
    action!("set-var", "(<variable>[,<condition>…]) <expression>", ALL, |context, args| {
        let (name, when) = variable(context, args)?;
        let value = context.next_expression(args)?;
        Ok(Action::SetVariable(name, Set::Expression(value), when))
    }),
    action!("set-var-fmt", "(<variable>[,<condition>…]) <format>", ALL, |context, args| {
        let (name, when) = variable(context, args)?;
        let value = context.next_value_format(args)?;
        Ok(Action::SetVariable(name, Set::Format(value), when))
    }),
    action!("unset-var", "(<variable>)", ALL, |context, args| {
        Ok(Action::UnsetVariable(variable(context, args)?.0))
    }),
    action!("do-log", "[profile <name>]", ALL, |context, args| {
        let origin = match context.list {
            CONNECTION => Origin::TcpRequestConnection,
            list::SESSION => Origin::TcpRequestSession,
            list::CONTENT => Origin::TcpRequestContent,
            TCP_RESPONSE => Origin::TcpResponseContent,
            REQUEST => Origin::HttpRequest,
            RESPONSE => Origin::HttpResponse,
            _ => Origin::HttpAfterResponse,
        };
        crate::sections::log_profile::action(context, args, origin).map(Action::Log)
    }),
    action!("capture", "<expression> len <length> | id <slot>", HTTP | list::CONTENT, capture),
    action!(
        "track-sc",
        "<expression> [table <table>]",
        ALL_EXCEPT_AFTER & !TCP_RESPONSE,
        |context, args| {
            let counter = index(args, 0)?;
            let key = context.next_expression(args)?;
            let mut table = args.flag("table").then(|| context.table(args)).transpose()?;
            // While a frontend's response rules run, the current proxy is the backend, so name the table explicitly.
            if table.is_none() && context.list == RESPONSE && context.section != "defaults" {
                context.tables.push(inside(args)?.with_text(&*context.name));
                table = Some(context.name.clone());
            }
            Ok(Action::Track { counter, key, table })
        }
    )
    .note("append the counter's number to the name, as in track-sc0"),
];

const RESOLVE: &str = "(<variable>,<resolvers>[,ipv4|ipv6]) <expression>";

/// Actions that make the proxy wait or contact another service.
static SERVICES: &[Row] = &[
    action!("expect-proxy", "layer4", CONNECTION, |_, args| {
        args.choice(&[("layer4", ())])?;
        Ok(Action::ExpectProxy)
    }),
    action!("expect-netscaler-cip", "layer4", CONNECTION, |_, args| {
        args.choice(&[("layer4", ())])?;
        Ok(Action::ExpectNetscaler)
    }),
    action!("switch-mode", "http [proto <name>]", list::CONTENT, |_, args| {
        args.choice(&[("http", ())])?;
        let protocol = args.flag("proto").then(|| args.text("a protocol")).transpose()?;
        Ok(Action::SwitchToHttp(protocol))
    }),
    action!("pause", "<time or expression>", BOTH, |context, args| {
        time(context, args).map(Action::Pause)
    }),
    action!("wait-for-body", "time <time> [at-least <size>] [use-large-buffer]", BOTH, |context, args| {
        let (mut time, mut min, mut capacity) = (None, None, None);
        loop {
            if args.flag("time") {
                time = Some(args.time()?);
            } else if args.flag("at-least") {
                min = Some(args.size()? as u64);
            } else if args.flag("use-large-buffer") {
                let size = context.global.tune.large_buffer;
                capacity = Some(size.ok_or_else(|| args.missing("'tune.bufsize.large' in 'global'"))?);
            } else {
                break;
            }
        }
        let time = time.ok_or_else(|| args.missing("time <time>"))?;
        // For both arguments, 0 means no limit.
        let time = Some(time).filter(|time| !time.is_zero());
        Ok(Action::WaitForBody(time, BodyAmount { at_least: min.filter(|min| *min > 0), capacity }))
    }),
    action!("use-service", "<service>", REQUEST | list::CONTENT, |context, args| {
        let word = args.need("a service name")?;
        match word.text.as_str() {
            name if name.starts_with("lua.") => lua_files::service(context, word),
            "prometheus-exporter" if context.list == REQUEST => Ok(Action::Prometheus),
            "prometheus-exporter" => {
                Err(bad(word, "this service requires HTTP: use 'http-request use-service'"))
            }
            name => {
                let message = format!("'use-service' : unknown service '{name}'");
                Err(Box::new(similar(message, word, ["prometheus-exporter"]).naming(name)))
            }
        }
    }),
    action!("do-resolve", RESOLVE, REQUEST | list::CONTENT, |context, args| {
        let arguments = inside(args)?;
        let mut parts = arguments.text.split(',');
        let (name, resolvers) =
            (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
        let v6 = match parts.next() {
            Some("ipv4") => Some(false),
            Some("ipv6") => Some(true),
            _ => None,
        };
        let variable = context.variable(&arguments.with_text(name), &[])?;
        let name = context.next_expression(args)?;
        Ok(Action::Resolve { variable, resolvers: resolvers.to_owned(), v6, name })
    }),
    action!(
        "auth-request",
        "<backend> <path> [method <method>] [take <header>[,…]] [give <header>[,…]] [trust-forwarded] [continue]",
        REQUEST,
        |context, args| {
            let what = "2 arguments: <backend> <path>";
            let backend = args.text(what)?;
            let path = context.format(args.need(what)?)?;
            let (mut method, mut request_headers, mut response_headers) = ("GET".to_owned(), Vec::new(), Vec::new());
            let (mut trust_forwarded, mut continue_on_deny) = (false, false);
            loop {
                if args.flag("method") {
                    let word = args.need("a method")?;
                    method = word.text.clone();
                    if !method.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
                        return Err(bad(word, format!("'{method}' is not a valid method")));
                    }
                } else if args.flag("take") {
                    request_headers.extend(header_names(args)?);
                } else if args.flag("give") {
                    response_headers.extend(header_names(args)?);
                } else if args.flag("trust-forwarded") {
                    trust_forwarded = true;
                } else if args.flag("continue") {
                    continue_on_deny = true;
                } else {
                    break;
                }
            }
            let request = AuthRequest { backend, path, method, request_headers, response_headers, trust_forwarded, continue_on_deny };
            Ok(Action::AuthRequest(Box::new(request)))
        }
    )
    .note("exists only in Standfast"),
    action!("cache-use", "<cache>", REQUEST, |context, args| {
        cache::named(context, args).map(Action::UseCache)
    }),
    action!("cache-store", "<cache>", RESPONSE, |context, args| {
        cache::named(context, args).map(Action::StoreInCache)
    }),
    action!(
        "set-bandwidth-limit",
        "<filter> [limit <size or expression>] [period <time or expression>]",
        BOTH | list::CONTENT | TCP_RESPONSE,
        |context, args| bandwidth::action(context, args)
    ),
    action!("send-spoe-group", "<engine> <group>", BOTH | list::CONTENT | TCP_RESPONSE, |_, args| {
        let what = "2 arguments: <engine-name> <group-name>";
        Ok(Action::SendGroup(args.text(what)?, args.text(what)?))
    }),
];

/// Actions that are accepted but have no effect.
static IGNORED: &[Row] = &[
    ignored(&["attach-srv"], ALL).because(reason::REVERSE_HTTP),
    ignored(&["ot-group"], ALL).because("OpenTracing is not supported"),
    ignored(&["sc-set-gpc"], ALL).because("use sc-add-gpc, sc-inc-gpc or sc-set-gpt"),
];

/// Parses a comma-separated list of header names.
fn header_names(args: &mut Args<'_>) -> Result<Vec<String>, Fault> {
    let names = args.text("header names")?.to_ascii_lowercase();
    let names = names.split(',').map(str::trim).filter(|name| !name.is_empty());
    Ok(names.map(|name| name.replace('_', "-")).collect())
}
