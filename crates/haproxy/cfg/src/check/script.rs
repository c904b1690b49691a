//! The steps of `http-check` and `tcp-check`.

use sample::pattern::Method;
use sample::variables::Scope;

use super::{Draft, expect};
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::value::{NAME, ON, PROTOCOLS, set, text};
use crate::keyword::{self, Table, field, listed, option};
use crate::model::action::Set;
use crate::model::check::{
    Connect, Expect, Expected, HeaderPattern, HttpRequest, Step, StepAction,
};
use crate::rule::conditional_variable;
use crate::syntax::lexer::Word;

/// `http-check …`
pub(crate) fn http_check(
    context: &mut Context<'_>,
    it: &mut Draft,
    args: &mut Args<'_>,
) -> Result<(), Fault> {
    let word = args.need("an action")?;
    match word.text.as_str() {
        "disable-on-404" => it.disable_on_404 = true,
        "send-state" => it.send_state = true,
        _ => {
            it.start_http();
            return http_step(context, it, args, word);
        }
    }
    Ok(())
}

fn http_step(
    context: &mut Context<'_>,
    it: &mut Draft,
    args: &mut Args<'_>,
    word: &Word,
) -> Result<(), Fault> {
    match word.text.as_str() {
        "send" => {
            let (step, has_uri) = request(context, args)?;
            if !it.http.iter().any(|step| matches!(step.action, StepAction::Request(_))) {
                it.has_uri = has_uri;
            }
            it.http.push(step);
        }
        _ => {
            let step = shared_step(context, args, word, true)?;
            it.http.extend(step);
        }
    }
    Ok(())
}

/// `tcp-check …`
pub(crate) fn tcp_check(
    context: &mut Context<'_>,
    it: &mut Draft,
    args: &mut Args<'_>,
) -> Result<(), Fault> {
    let word = args.need("an action")?;
    it.start_tcp();
    let action = match word.text.as_str() {
        "send" => StepAction::Send(string(args)?),
        "send-lf" => StepAction::SendFormat(context.value_format(args.need("a format")?)?, false),
        "send-binary" => StepAction::Send(binary(args.need("a hexadecimal string")?)?),
        "send-binary-lf" => {
            StepAction::SendFormat(context.value_format(args.need("a format")?)?, true)
        }
        _ => {
            let step = shared_step(context, args, word, false)?;
            it.tcp.extend(step);
            return Ok(());
        }
    };
    it.tcp.push(Step { action, comment: comment(args)? });
    Ok(())
}

fn comment(args: &mut Args<'_>) -> Result<Option<String>, Fault> {
    Ok(if args.flag("comment") { Some(args.text("a comment")?) } else { None })
}

/// The bytes of a word, which need not be UTF-8: `\xff`.
fn string(args: &mut Args<'_>) -> Result<Vec<u8>, Fault> {
    Ok(sample::raw::show(args.text("a string")?.as_bytes()).into_owned())
}

/// Decodes hexadecimal digits.
fn binary(word: &Word) -> Result<Vec<u8>, Fault> {
    let digits: Vec<u8> = word.text.bytes().filter(|it| !it.is_ascii_whitespace()).collect();
    let pairs = digits.chunks(2).map(|pair| {
        std::str::from_utf8(pair)
            .ok()
            .filter(|it| it.len() == 2)
            .and_then(|it| u8::from_str_radix(it, 16).ok())
    });
    pairs.collect::<Option<Vec<u8>>>().ok_or_else(|| {
        bad(word, format!("expected an even number of hexadecimal digits (got '{}')", word.text))
    })
}

/// Parses the steps that `http-check` and `tcp-check` share.
fn shared_step(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    word: &Word,
    http: bool,
) -> Result<Option<Step>, Fault> {
    let scopes = [Scope::Check, Scope::Session, Scope::Process];
    let action = match word.text.split_once('(') {
        None if word.text == "comment" => {
            args.need("a comment")?;
            // HAProxy ignores everything after the comment's first word.
            args.rest();
            return Ok(None);
        }
        None if word.text == "connect" => return connect(context, args).map(Some),
        None if word.text == "expect" => return expect_step(context, args, http).map(Some),
        Some((name, inside)) => {
            let inside = word.with_text(inside.trim_end_matches(')'));
            let (variable, when) = conditional_variable(context, args, &inside, &scopes)?;
            match name {
                "set-var" => {
                    let value = context.next_expression(args)?;
                    StepAction::SetVariable(variable, Set::Expression(value), when)
                }
                "set-var-fmt" => StepAction::SetVariable(
                    variable,
                    Set::Format(context.next_value_format(args)?),
                    when,
                ),
                "unset-var" => StepAction::UnsetVariable(variable),
                _ => return Err(unknown(args, word, http)),
            }
        }
        None => return Err(unknown(args, word, http)),
    };
    Ok(Some(Step { action, comment: None }))
}

fn unknown(args: &Args<'_>, word: &Word, http: bool) -> Fault {
    let known: &[&str] = if http {
        &[
            "comment",
            "connect",
            "disable-on-404",
            "expect",
            "send",
            "send-state",
            "set-var(*)",
            "unset-var(*)",
        ]
    } else {
        &[
            "comment",
            "connect",
            "expect",
            "send",
            "send-binary",
            "send-lf",
            "set-var(*)",
            "unset-var(*)",
        ]
    };
    let message =
        format!("'{}' only supports {} (got '{}')", args.keyword, listed(known), word.text);
    Box::new(crate::keyword::similar(message, word, known.iter().copied()))
}

fn request(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<(Step, bool), Fault> {
    let mut has_uri = false;
    let mut parsed = HttpRequest {
        method: String::new(),
        uri: sample::Format::literal("/"),
        version: String::new(),
        headers: Vec::new(),
        body: None,
    };
    let mut comment = None;
    while let Some(word) = args.word() {
        match word.text.as_str() {
            "meth" => parsed.method = args.text("a method")?,
            "uri" => {
                parsed.uri = sample::Format::literal(&args.text("a URI")?);
                has_uri = true;
            }
            "uri-lf" => {
                parsed.uri = context.format(args.need("a format")?)?;
                has_uri = true;
            }
            "ver" => parsed.version = args.text("a version")?,
            "hdr" => {
                let name = args.text("<name> and <format>")?;
                parsed.headers.push((name, context.format(args.need("<name> and <format>")?)?));
            }
            "body" => parsed.body = Some(sample::Format::literal(&args.text("a string")?)),
            "body-lf" => parsed.body = Some(context.value_format(args.need("a format")?)?),
            "comment" => comment = Some(args.text("a comment")?),
            _ => {
                let known = ["meth", "uri", "uri-lf", "ver", "hdr", "body", "body-lf", "comment"];
                let message = format!(
                    "'http-check send' only supports {} (got '{}')",
                    listed(&known),
                    word.text
                );
                return Err(Box::new(crate::keyword::similar(message, word, known)));
            }
        }
    }
    Ok((Step { action: StepAction::Request(Box::new(parsed)), comment }, has_uri))
}

/// `connect` of a check, with its comment.
static CONNECT: Table<(Connect, Option<String>)> = &[&[
    option("addr", "<address>[:<port>]", |context, it, args| {
        set(&mut it.0.address, crate::sections::global::socket(context, args, Some(0)))
    }),
    field("alpn", PROTOCOLS, |it| &mut it.0.alpn),
    field("comment", text("<text>", "a comment"), |it| &mut it.1),
    field("default", ON, |it| &mut it.0.default),
    field("linger", ON, |it| &mut it.0.linger),
    option("port", "<number or expression>", |context, it, args| {
        set(&mut it.0.port, context.number(args.need("a port or an expression")?))
    }),
    field("proto", text("h1|h2|fcgi", "a protocol"), |it| &mut it.0.protocol),
    field("send-proxy", ON, |it| &mut it.0.send_proxy),
    field("sni", NAME, |it| &mut it.0.sni),
    field("ssl", ON, |it| &mut it.0.tls),
    field("via-socks4", ON, |it| &mut it.0.via_socks4),
]];

fn connect(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Step, Fault> {
    let what = format!("'{}' connect", args.keyword);
    let mut read = <(Connect, Option<String>)>::default();
    keyword::options(CONNECT, &what, context, &mut read, args)?;
    Ok(Step { action: StepAction::Connect(Box::new(read.0)), comment: read.1 })
}

/// Parses the options of `expect`, which may precede the match or follow the pattern.
fn options(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    parsed: &mut Expect,
    comment: &mut Option<String>,
) -> Result<(), Fault> {
    loop {
        if args.flag("min-recv") {
            let number: i64 = args.number(-1..=i64::from(i32::MAX))?;
            parsed.min_recv = usize::try_from(number).ok();
        } else if args.flag("comment") {
            *comment = Some(args.text("a comment")?);
        } else if args.flag("ok-status") {
            parsed.statuses.0 = Some(args.text("a status")?.to_uppercase());
        } else if args.flag("error-status") {
            parsed.statuses.1 = Some(args.text("a status")?.to_uppercase());
        } else if args.flag("tout-status") {
            parsed.statuses.2 = Some(args.text("a status")?.to_uppercase());
        } else if args.flag("on-success") {
            parsed.messages.0 = Some(context.format(args.need("a format")?)?);
        } else if args.flag("on-error") {
            parsed.messages.1 = Some(context.format(args.need("a format")?)?);
        } else if args.flag("status-code") {
            parsed.code = Some(context.expression(args.need("an expression")?)?);
        } else {
            return Ok(());
        }
    }
}

/// `expect [<option>…] [!] <match> <pattern> [<option>…]`
fn expect_step(context: &mut Context<'_>, args: &mut Args<'_>, http: bool) -> Result<Step, Fault> {
    let (mut parsed, mut comment) = (expect(Expected::Status(Vec::new())), None);
    options(context, args, &mut parsed, &mut comment)?;
    parsed.negated = args.flag("!");
    let word = args.need("a match such as 'string'")?;
    let kind = match word.text.strip_prefix('!') {
        Some(kind) => {
            parsed.negated = true;
            kind
        }
        None => word.text.as_str(),
    };
    parsed.pattern = match kind {
        "string" => Expected::Contains(string(args)?),
        "string-lf" => {
            Expected::ContainsFormat(context.value_format(args.need("a format")?)?, false)
        }
        "rstring" => Expected::Regex(context.regex(args.need("a regular expression")?)?, false),
        "binary" if !http => Expected::Contains(binary(args.need("a hexadecimal string")?)?),
        "binary-lf" if !http => {
            Expected::ContainsFormat(context.value_format(args.need("a format")?)?, true)
        }
        "rbinary" if !http => {
            Expected::Regex(context.regex(args.need("a regular expression")?)?, true)
        }
        "status" if http => Expected::Status(statuses(args.need("a status")?)?),
        "rstatus" if http => {
            Expected::StatusRegex(context.regex(args.need("a regular expression")?)?)
        }
        "hdr" | "fhdr" if http => header(context, args, kind == "fhdr")?,
        _ => {
            let known: &[&str] = if http {
                &["string", "rstring", "string-lf", "status", "rstatus", "hdr", "fhdr"]
            } else {
                &["string", "rstring", "string-lf", "binary", "rbinary", "binary-lf"]
            };
            let message = format!(
                "'{} expect' only supports min-recv, comment, {} (got '{kind}')",
                args.keyword,
                listed(known)
            );
            return Err(Box::new(crate::keyword::similar(message, word, known.iter().copied())));
        }
    };
    options(context, args, &mut parsed, &mut comment)?;
    Ok(Step { action: StepAction::Expect(Box::new(parsed)), comment })
}

/// `200,300-399`
fn statuses(word: &Word) -> Result<Vec<(u16, u16)>, Fault> {
    let ranges = word.text.split_terminator(',').map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some((first.parse().ok()?, last.parse().ok()?)).filter(|(first, last)| first <= last)
    });
    ranges.collect::<Option<Vec<_>>>().ok_or_else(|| {
        bad(word, format!("'http-check expect status' does not accept '{}'", word.text))
    })
}

/// `name [-m <method>] <name> [value [-m <method>] <value>]`, each also with `-lf`
fn header(context: &mut Context<'_>, args: &mut Args<'_>, full: bool) -> Result<Expected, Fault> {
    let mut part = |args: &mut Args<'_>, fold: bool, format: bool| {
        let method =
            if args.flag("-m") { args.text("a matching method")? } else { "str".to_owned() };
        let word = args.need("'name <pattern>' and optionally 'value <pattern>'")?;
        Ok::<_, Fault>(match Method::from_word(&method).filter(|_| format) {
            Some(method) => HeaderPattern::Format(method, context.value_format(word)?),
            None => HeaderPattern::Fixed(context.patterns(&method, fold, word)?),
        })
    };
    let format = args.choice(&[("name", false), ("name-lf", true)])?;
    let name = part(args, true, format)?;
    let value = if args.flag("value") {
        Some(part(args, false, false)?)
    } else if args.flag("value-lf") {
        Some(part(args, false, true)?)
    } else {
        None
    };
    Ok(Expected::Header { name, value, full })
}
