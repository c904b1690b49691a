//! Server selection: `balance`, `hash-type`, `cookie` and `retry-on`.

use std::sync::Arc;

use proxy_select::hash::{Function, HashType};
use proxy_select::select::{Affinity, Algorithm};
use sample::inputs::Inputs;
use sample::{Expression, Needs, Value};

use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::value::{Choice, ON, SECONDS, push, put};
use crate::keyword::{Table, field, listed, option, options, similar};
use crate::model::proxy::RetryOn;
use crate::model::server::{Cookie, CookieMode};
use crate::syntax::lexer::Word;

/// `balance`: how a server is chosen.
#[derive(Clone, Debug)]
pub struct Balance {
    /// The algorithm's name in the file, without arguments.
    pub name: &'static str,
    pub algorithm: Algorithm,
    /// The hash function of a request, for [`Algorithm::Hash`].
    pub key: Option<HashKey>,
    /// The inputs that the hashed expression reads.
    pub(crate) needs: Needs,
    /// `url_param`: the parameter, which may also be in the body of a `POST`.
    pub body_parameter: Option<String>,
    /// `log-hash`: its converters make the hash key of a log message.
    pub log_hash: Option<Expression>,
}

impl Balance {
    /// The default algorithm, which depends on the HAProxy version.
    pub(crate) fn default_for(context: &Context<'_>) -> Self {
        match context.global.version.has(crate::Change::RandomBalance) {
            true => Self { name: "random", ..Algorithm::Random(2).into() },
            false => Self::default(),
        }
    }

    /// Whether the algorithm reads an HTTP request.
    pub(crate) fn needs_http(&self) -> bool {
        matches!(self.name, "uri" | "url_param" | "hdr")
    }
}

impl Default for Balance {
    fn default() -> Self {
        Self { name: "roundrobin", ..Algorithm::RoundRobin.into() }
    }
}

impl From<Algorithm> for Balance {
    fn from(algorithm: Algorithm) -> Self {
        Self {
            name: "",
            algorithm,
            key: None,
            needs: Needs::empty(),
            body_parameter: None,
            log_hash: None,
        }
    }
}

/// Hashes a request. `None`: the request lacks the hashed data, so round robin applies.
#[derive(Clone)]
pub struct HashKey(Arc<Hash>);

type Hash = dyn Fn(&Inputs<'_>, &HashType) -> Option<u32> + Send + Sync;

impl HashKey {
    /// The hash of a request.
    pub fn hash(&self, inputs: &Inputs<'_>, hash: &HashType) -> Option<u32> {
        (self.0)(inputs, hash)
    }
}

impl std::fmt::Debug for HashKey {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("HashKey")
    }
}

/// An algorithm that selects a server by this hash function.
fn hashed(
    hash: impl Fn(&Inputs<'_>, &HashType) -> Option<u32> + Send + Sync + 'static,
) -> Result<Balance, Fault> {
    Ok(Balance { key: Some(HashKey(Arc::new(hash))), ..Algorithm::Hash.into() })
}

/// An algorithm that hashes the value of an expression.
fn hashed_expression(context: &mut Context<'_>, word: &Word) -> Result<Balance, Fault> {
    let expression = context.expression(word)?;
    let needs = expression.needs();
    let found =
        hashed(move |inputs, hash| Some(hash_value(expression.eval(inputs).value()?, hash)));
    Ok(Balance { needs, ..found? })
}

/// The hash of an expression's value.
pub fn hash_value(value: Value<'_>, hash: &HashType) -> u32 {
    match hash.function {
        // This function parses digits, so it needs the text form.
        Function::None => hash.hash(&value.bytes()),
        _ => hash.hash(&value.into_binary()),
    }
}

/// The usage text of `balance`.
pub(crate) const ARGUMENTS: &str = "roundrobin|static-rr|leastconn|first|source|random|uri|url_param <name>|\
                                    hdr(<name>)|rdp-cookie(<name>)|hash <expression>|sticky|\
                                    log-hash <converters>|leasttime";

/// Whether an algorithm takes an argument in parentheses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Parentheses {
    None,
    Optional,
    Required,
}

/// An algorithm's name, its use of parentheses, and its parser. The parser's last parameter is the
/// text in the parentheses.
type Row = (
    &'static str,
    Parentheses,
    fn(&mut Context<'_>, &mut Args<'_>, &Word) -> Result<Balance, Fault>,
);

static ALGORITHMS: &[Row] = &[
    ("roundrobin", Parentheses::None, |_, _, _| Ok(Algorithm::RoundRobin.into())),
    ("static-rr", Parentheses::None, |_, _, _| Ok(Algorithm::StaticRoundRobin.into())),
    ("leastconn", Parentheses::None, |_, _, _| Ok(Algorithm::LeastConnections.into())),
    ("source", Parentheses::None, |_, _, _| {
        hashed(|inputs, hash| {
            let address = inputs.client.source?.ip();
            // HAProxy hashes the mapped form `::ffff:192.0.2.1`, unless a PROXY header or a rule
            // has replaced the address.
            let mapped = inputs.client.mapped.filter(|own| address == *own);
            Some(hash.hash_address(mapped.map_or(address, |own| own.to_ipv6_mapped().into())))
        })
    }),
    ("uri", Parentheses::None, uri),
    ("url_param", Parentheses::None, |_, args, _| {
        let name = args.text("an URL parameter name")?;
        // As in HAProxy, the body is searched even without `check_post`.
        if args.flag("check_post") && args.peek().is_some() {
            args.number(0..=u32::MAX)?;
        }
        let body_parameter = Some(name.clone());
        let found = hashed(move |inputs, hash| {
            let find = |text| http::url::parameter(text, name.as_bytes(), b'&');
            let request = inputs.request?;
            let body =
                || find(inputs.payload.data).filter(|_| request.original_method() == b"POST");
            Some(hash.hash(request.query().and_then(find).or_else(body)?))
        });
        Ok(Balance { body_parameter, ..found? })
    }),
    ("hdr", Parentheses::Required, |_, args, name| {
        let (name, domain_only) = (name.text.to_lowercase(), args.flag("use_domain_only"));
        hashed(move |inputs, hash| {
            let header = inputs.request?.get(name.as_bytes())?;
            let value = http::list::values(header).next().filter(|it| !it.is_empty())?;
            Some(hash.hash(if domain_only { domain(value) } else { value }))
        })
    }),
    ("rdp-cookie", Parentheses::Optional, |context, _, name| {
        let text = if name.text.is_empty() { "mstshash" } else { &name.text };
        hashed_expression(context, &name.with_text(format!("req.rdp_cookie({text})")))
    }),
    ("first", Parentheses::None, |_, _, _| Ok(Algorithm::First.into())),
    // Only a `mode log` backend stays on its server when an earlier server recovers.
    ("sticky", Parentheses::None, |_, _, _| Ok(Algorithm::First.into())),
    ("random", Parentheses::Optional, |_, _, draws| match draws.text.as_str() {
        "" => Ok(Algorithm::Random(2).into()),
        text => match text.parse() {
            Ok(draws) if draws > 0 => Ok(Algorithm::Random(draws).into()),
            _ => Err(bad(draws, "'balance random' expects a number of draws of at least 1")),
        },
    }),
    ("hash", Parentheses::None, |context, args, _| {
        context.list = crate::rule::list::REQUEST;
        hashed_expression(context, args.need("a sample expression")?)
    }),
    ("log-hash", Parentheses::None, |context, args, _| {
        let word = args.need("a list of converters")?;
        let converters = context.expression(&word.with_text(format!("str(),{}", word.text)))?;
        if converters.needs().contains(Needs::SCRIPT) {
            return Err(bad(word, "'balance log-hash' cannot use Lua converters: they may log"));
        }
        Ok(Balance { log_hash: Some(converters), ..Algorithm::Hash.into() })
    }),
    ("leasttime", Parentheses::None, |_, _, _| Ok(Algorithm::LeastTime.into())),
];

/// `uri [len <n>] [depth <n>] [whole] [path-only]`
fn uri(_: &mut Context<'_>, args: &mut Args<'_>, _: &Word) -> Result<Balance, Fault> {
    let (mut length, mut depth, mut whole, mut path_only) = (usize::MAX, u32::MAX, false, false);
    while args.has_more() {
        match args.choice(&[("len", 0), ("depth", 1), ("whole", 2), ("path-only", 3)])? {
            0 => length = args.number(1..=u32::MAX)? as usize,
            1 => depth = args.number(1..=u32::MAX)?,
            2 => whole = true,
            _ => path_only = true,
        }
    }
    hashed(move |inputs, hash| {
        let request = inputs.request?;
        let uri = if path_only { request.path_and_query() } else { request.target() };
        let uri = &uri[..uri.len().min(length)];
        let mut slashes = 0;
        let end = uri.iter().position(|&byte| {
            slashes += u32::from(byte == b'/');
            (byte == b'/' && slashes > depth) || (byte == b'?' && !whole)
        });
        Some(hash.hash(&uri[..end.unwrap_or(uri.len())]))
    })
}

/// The main part of a domain: `example` of `www.example.com`.
fn domain(host: &[u8]) -> &[u8] {
    let Some(end) = host.iter().rposition(|&byte| byte == b'.') else { return host };
    let start = host[..end].iter().rposition(|&byte| byte == b'.').map_or(0, |dot| dot + 1);
    &host[start..end]
}

/// `balance …`
pub(crate) fn balance(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Balance, Fault> {
    let Some(word) = args.word_of_list() else { return Ok(Balance::default_for(context)) };
    let (name, inside) = match word.text.split_once('(') {
        Some((name, inside)) => (name, Some(inside.trim_end_matches(')'))),
        None => (word.text.as_str(), None),
    };
    let accepts_arguments = |wanted: Parentheses| match inside {
        None => wanted != Parentheses::Required,
        Some("") => wanted == Parentheses::Optional,
        Some(_) => wanted != Parentheses::None,
    };
    let row =
        ALGORITHMS.iter().find(|(known, wanted, _)| *known == name && accepts_arguments(*wanted));
    let Some((name, _, read)) = row else {
        let names: Vec<&str> = ALGORITHMS.iter().map(|row| row.0).collect();
        let message = format!("balance only supports {} options", listed(&names));
        return Err(Box::new(similar(message, word, names)));
    };
    let read = read(context, args, &word.with_text(inside.unwrap_or_default()))?;
    Ok(Balance { name, ..read })
}

/// `hash-type …`
pub(crate) fn hash_type(args: &mut Args<'_>) -> Result<HashType, Fault> {
    let consistent =
        args.choice(&[("map-based", false), ("consistent", true), ("avalanche", false)])?;
    let mut hash = HashType { consistent, function: Function::default(), avalanche: consistent };
    if args.has_more() && args.peek() != Some("avalanche") {
        hash.function = args.choice(&[
            ("sdbm", Function::Sdbm),
            ("djb2", Function::Djb2),
            ("wt6", Function::Wt6),
            ("crc32", Function::Crc32),
            ("none", Function::None),
        ])?;
        hash.avalanche = false;
    }
    hash.avalanche |= args.flag("avalanche");
    Ok(hash)
}

/// The usage text of `cookie`.
pub(crate) const COOKIE: &str = "<name> [rewrite|insert|prefix] [indirect] [nocache] [postonly] [preserve] \
                                 [httponly] [secure] [domain <d>]… [maxidle <t>] [maxlife <t>] [dynamic] \
                                 [attr <a>]…";

static COOKIE_OPTIONS: Table<Cookie> = &[&[
    option("rewrite", "", |_, it, _| put(&mut it.mode, CookieMode::Rewrite)),
    option("insert", "", |_, it, _| put(&mut it.mode, CookieMode::Insert)),
    option("prefix", "", |_, it, _| put(&mut it.mode, CookieMode::Prefix)),
    field("indirect", ON, |it| &mut it.indirect),
    field("nocache", ON, |it| &mut it.no_cache),
    field("postonly", ON, |it| &mut it.post_only),
    field("preserve", ON, |it| &mut it.preserve),
    field("httponly", ON, |it| &mut it.http_only),
    field("secure", ON, |it| &mut it.secure),
    option("domain", "<domain>", |_, it, args| push(&mut it.domains, args.text("a domain"))),
    field("maxidle", SECONDS.or_none(), |it| &mut it.max_idle),
    field("maxlife", SECONDS.or_none(), |it| &mut it.max_life),
    option("dynamic", "", |_, it, _| put(&mut it.dynamic, Some(String::new()))),
    option("attr", "<text>", |_, it, args| push(&mut it.attributes, args.text("an attribute"))),
]];

/// `cookie <name> …`. As in HAProxy, the `attr` values of the previous line (`before`) are kept.
pub(crate) fn cookie(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    before: Option<Cookie>,
) -> Result<Cookie, Fault> {
    let mut cookie = Cookie { name: args.text("<cookie_name> as argument")?, ..Cookie::default() };
    cookie.attributes = before.map(|it| it.attributes).unwrap_or_default();
    options(COOKIE_OPTIONS, "'cookie'", context, &mut cookie, args)?;
    if cookie.mode != CookieMode::Insert && (cookie.max_idle.is_some() || cookie.max_life.is_some())
    {
        context.warn_no_effect("cookie maxidle or maxlife without insert", args.span);
    }
    Ok(cookie)
}

/// `retry-on …`
pub(crate) fn retry_on(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<RetryOn, Fault> {
    // An empty list would silently mean `none`, for example because of an unset variable.
    if !args.has_more() {
        return Err(args.missing("at least one event, or `none`"));
    }
    let mut retry =
        RetryOn { connect: false, empty: false, junk: false, timeout: false, statuses: Vec::new() };
    while let Some(word) = args.word_of_list() {
        match word.text.as_str() {
            "none" => {}
            "conn-failure" => retry.connect = true,
            "empty-response" => retry.empty = true,
            "junk-response" => retry.junk = true,
            "response-timeout" => retry.timeout = true,
            "0rtt-rejected" => context.warn_no_effect("retry-on 0rtt-rejected", word.span),
            "all-retryable-errors" => {
                retry = RetryOn { connect: true, empty: true, junk: true, timeout: true, ..retry };
                retry.statuses.extend([500, 502, 503, 504]);
            }
            text => match text.parse() {
                Ok(
                    status
                    @ (401 | 403 | 404 | 408 | 421 | 425 | 429 | 500 | 501 | 502 | 503 | 504),
                ) => {
                    retry.statuses.push(status);
                }
                _ => {
                    let known = [
                        "none",
                        "conn-failure",
                        "empty-response",
                        "junk-response",
                        "response-timeout",
                        "all-retryable-errors",
                    ];
                    return Err(Box::new(similar(
                        format!("'retry-on' : unknown keyword '{text}'"),
                        word,
                        known,
                    )));
                }
            },
        }
    }
    Ok(retry)
}

impl Choice for Affinity {
    const WORDS: &'static [(&'static str, Self)] =
        &[("always", Self::Always), ("maxconn", Self::WithRoom), ("maxqueue", Self::WithQueue)];
}
