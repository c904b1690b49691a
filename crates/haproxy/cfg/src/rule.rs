//! The actions of `http-request`, `http-response`, `http-after-response`, `tcp-request` and
//! `tcp-response`.

pub(crate) mod acls;
pub(crate) mod action;
pub(crate) mod bandwidth;
pub(crate) mod reply;

use sample::variables::{Conditions, Name, Scope};
use sample::{Expression, Format, Needs};

use self::action::{ACTIONS, Row};
use crate::files::lua_files;
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::{Handling, Keyword, similar};
use crate::model::When;
use crate::model::action::{
    Action, QuicInitialAction, QuicInitialRule, Redirect, RedirectTo, Reply, Rule,
};
use crate::syntax::lexer;
use crate::syntax::lexer::Word;

/// The rule sets, as bits.
pub(crate) mod list {
    /// `http-request`
    pub(crate) const REQUEST: u8 = 1;
    /// `http-response`
    pub(crate) const RESPONSE: u8 = 2;
    /// `http-after-response`
    pub(crate) const AFTER: u8 = 4;
    /// `tcp-request connection`
    pub(crate) const CONNECTION: u8 = 8;
    /// `tcp-request session`
    pub(crate) const SESSION: u8 = 16;
    /// `tcp-request content`
    pub(crate) const CONTENT: u8 = 32;
    /// `tcp-response content`
    pub(crate) const TCP_RESPONSE: u8 = 64;

    /// All HTTP rule sets.
    pub(crate) const HTTP: u8 = REQUEST | RESPONSE | AFTER;
    /// `http-request` and `http-response`
    pub(crate) const BOTH: u8 = REQUEST | RESPONSE;
    /// All `tcp-request` rule sets.
    pub(crate) const TCP: u8 = CONNECTION | SESSION | CONTENT;
    /// All rule sets.
    pub(crate) const ALL: u8 = HTTP | TCP | TCP_RESPONSE;
    /// All rule sets except `http-after-response`.
    pub(crate) const ALL_EXCEPT_AFTER: u8 = ALL & !AFTER;
}
use list::{AFTER, CONNECTION, RESPONSE, SESSION, TCP_RESPONSE};

type Result<T = ()> = std::result::Result<T, Fault>;

/// The usage text of `redirect`.
pub(crate) const REDIRECT: &str = "location|prefix|scheme <format> [code <status>] [drop-query] \
                                   [append-slash] [ignore-empty] [set-cookie <c>] [clear-cookie <c>]";

/// Parses a rule: an action and its condition. `None`: the action has no effect.
pub(crate) fn rule(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    list: u8,
) -> Result<Option<Rule>> {
    let keyword = args.keyword.clone();
    let word = args.need("an action")?;
    context.list = list;
    context.rule_needs = Needs::empty();
    context.rule_expressions.clear();
    let (name, inside) = match word.text.split_once('(') {
        Some((name, inside)) => {
            let inside = inside.strip_suffix(')').ok_or_else(|| {
                bad(word, format!("'{keyword}' : missing closing parenthesis in '{}'", word.text))
            })?;
            (name, Some(word.with_text(inside)))
        }
        None => match word.text.strip_prefix("track-sc") {
            Some(number) => ("track-sc", Some(word.with_text(number))),
            None => (word.text.as_str(), None),
        },
    };
    let known = |row: &&Row| row.name == name || row.others.contains(&name);
    let allowed = |row: &&Row| row.allowed_in & list != 0;
    if name.starts_with("lua.") {
        args.start_keyword(&format!("{keyword} {name}"), args.span.to(word.span));
        let action = lua_files::action(context, args, word)?;
        if !matches!(args.peek(), None | Some("if" | "unless")) {
            args.end(|| "as many arguments as the script has registered".to_owned())?;
        }
        let condition = context.condition(args)?;
        let (needs, expressions) =
            (context.rule_needs, std::mem::take(&mut context.rule_expressions));
        return Ok(Some(Rule { span: args.span, action, condition, needs, expressions }));
    }
    let mut rows = ACTIONS.iter().copied().flatten().filter(allowed);
    let Some(row) = rows.clone().find(known) else {
        let names: Vec<&str> = rows.by_ref().flat_map(Keyword::names).collect();
        let message = format!("'{keyword}' does not support the action '{}'", word.text);
        return Err(Box::new(similar(message, word, names)));
    };
    args.start_keyword(&format!("{keyword} {name}"), args.span.to(word.span));
    context.missing = match list {
        RESPONSE | AFTER | TCP_RESPONSE => Needs::REQUEST,
        CONNECTION | SESSION => Needs::REQUEST | Needs::RESPONSE | Needs::PAYLOAD,
        _ => Needs::RESPONSE,
    };
    args.inside = inside;
    let read = complete(context, args, row);
    context.missing = Needs::empty();
    read
}

/// Parses the arguments of an action, and its condition.
fn complete(context: &mut Context<'_>, args: &mut Args<'_>, row: &Row) -> Result<Option<Rule>> {
    let mut action = None;
    match row.with {
        Handling::Read(read) => read(context, &mut action, args)?,
        Handling::Field(..) | Handling::Ignored | Handling::Done => {
            context.findings.push(row.warning(&args.keyword, args.span));
            args.rest();
            return Ok(None);
        }
    }
    if !matches!(args.peek(), None | Some("if" | "unless")) {
        args.end(|| row.arguments.to_owned())?;
    }
    let condition = context.rule_condition(args)?;
    let (needs, expressions) = (context.rule_needs, std::mem::take(&mut context.rule_expressions));
    Ok(action.map(|action| Rule { span: args.span, action, condition, needs, expressions }))
}

/// Parses the arguments of `quic-initial`.
pub(crate) fn quic_initial(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
) -> Result<(QuicInitialRule, When)> {
    let action = args.choice(&[
        ("accept", Some(QuicInitialAction::Accept)),
        ("dgram-drop", Some(QuicInitialAction::Drop)),
        ("reject", Some(QuicInitialAction::Reject)),
        ("send-retry", Some(QuicInitialAction::Retry)),
        ("do-log", None),
    ])?;
    let rule = match action {
        Some(action) => QuicInitialRule::Decide(action),
        None => QuicInitialRule::Log(crate::sections::log_profile::action(
            context,
            args,
            sample::Origin::QuicInitial,
        )?),
    };
    context.list = CONNECTION;
    Ok((rule, context.when(args)?))
}

/// The text in the action's parentheses.
pub(crate) fn inside(args: &Args<'_>) -> Result<Word> {
    args.inside.clone().ok_or_else(|| args.missing("its arguments in parentheses"))
}

/// The variable of `set-var(name[,condition…])`.
pub(crate) fn variable(context: &mut Context<'_>, args: &Args<'_>) -> Result<(Name, Conditions)> {
    conditional_variable(context, args, &inside(args)?, &[])
}

/// Parses a variable in one of these scopes, and its conditions, from `word`.
pub(crate) fn conditional_variable(
    context: &mut Context<'_>,
    args: &Args<'_>,
    word: &Word,
    scopes: &[Scope],
) -> Result<(Name, Conditions)> {
    let mut parts = word.text.split(',').map(str::trim);
    let name = parts.next().unwrap_or_default();
    let when = Conditions::parse(parts).map_err(|unknown| {
        bad(
            word,
            format!("'{}' : unknown condition '{unknown}': {}", args.keyword, Conditions::WORDS),
        )
    })?;
    Ok((context.variable(&word.with_text(name), scopes)?, when))
}

/// The number at position `at` in the parentheses; 0 if it is absent.
pub(crate) fn index(args: &Args<'_>, at: usize) -> Result<usize> {
    let word = inside(args)?;
    let list = lexer::arguments(&format!("{})", word.text)).map_or_else(Vec::new, |it| it.0);
    match list.get(at).map(|text| text.trim().parse()) {
        None => Ok(0),
        Some(Ok(number)) => Ok(number),
        Some(Err(_)) => {
            Err(bad(&word, format!("'{}' expects numbers in its parentheses", args.keyword)))
        }
    }
}

/// A number, also as `0x…`, or an expression that gives one.
pub(crate) fn hexadecimal(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    max: u32,
) -> Result<Expression> {
    let word = args.need("a number, decimal or as 0x…")?;
    // As in C, a leading zero means octal.
    let number = match word.text.as_bytes() {
        [b'0', b'x' | b'X', ..] => u32::from_str_radix(&word.text[2..], 16),
        [b'0', ..] => u32::from_str_radix(&word.text, 8),
        b"-1" => Ok(max),
        _ => word.text.parse(),
    };
    match number {
        Ok(number) if number <= max => {
            context.expression(&word.with_text(format!("int({number})")))
        }
        Ok(_) => Err(bad(word, format!("'{}' expects a number up to {max}", args.keyword))),
        Err(_) => context.expression(word),
    }
}

/// A time, or an expression that gives milliseconds.
pub(crate) fn time(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Expression> {
    let word = args.need("a time or an expression")?;
    let time = Args::new("time", word.span, std::slice::from_ref(word), args.prefix).time();
    match time {
        Ok(time) => context.expression(&word.with_text(format!("int({})", time.as_millis()))),
        Err(_) => context.expression(word),
    }
}

pub(crate) fn capture(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Action> {
    let value = context.next_expression(args)?;
    let response = context.list & (RESPONSE | AFTER) != 0;
    let (slot, length) = if args.flag("id") {
        (args.number(0..=10_000)?, usize::MAX)
    } else if args.flag("len") {
        let length = args.number(1..=usize::MAX)?;
        (context.new_slot(response, length), length)
    } else {
        return Err(args.missing("a length with 'len', or a slot with 'id'"));
    };
    Ok(Action::Capture { value, slot, length })
}

/// Parses the arguments of `redirect`, without the condition. With `formats`, the target is a log
/// format; otherwise `%` is literal.
pub(crate) fn redirect(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    formats: bool,
) -> Result<Redirect> {
    let target = |context: &mut Context<'_>, word: &Word| match formats {
        true => context.format(word),
        false => Ok(Format::literal(&word.text)),
    };
    let (mut to, mut code, mut keep_query) = (None, 302, false);
    let mut headers = Vec::new();
    let (mut drop_query, mut append_slash, mut ignore_empty, mut cookie) =
        (false, false, false, None);
    while let Some(text) = args.peek().filter(|text| !matches!(*text, "if" | "unless")) {
        let Some(word) = args.word() else { break };
        match text {
            "location" => {
                let word = args.need("a location")?;
                let (location, extra) = split_headers(&word.text);
                let mut format = |text: &str| target(context, &word.with_text(text.to_owned()));
                to = Some(RedirectTo::Location(format(location)?));
                let header =
                    |(name, value): (&str, _)| Ok((name.to_ascii_lowercase(), format(value)?));
                headers = extra.into_iter().map(header).collect::<Result<_>>()?;
            }
            "prefix" => to = Some(RedirectTo::Prefix(target(context, args.need("a prefix")?)?)),
            "scheme" => to = Some(RedirectTo::Scheme(target(context, args.need("a scheme")?)?)),
            "code" => code = args.number_among(&[301, 302, 303, 307, 308])?,
            "drop-query" => drop_query = true,
            "append-slash" => append_slash = true,
            "ignore-empty" => ignore_empty = true,
            "keep-query" => keep_query = true,
            "set-cookie" => {
                cookie = Some(Format::literal(&format!("{}; path=/;", args.text("a cookie")?)));
            }
            "set-cookie-fmt" => {
                let format = args.need("a format")?;
                let format = format.with_text(format!("{}; path=/;", format.text));
                cookie = Some(context.format(&format)?);
            }
            "clear-cookie" => {
                let name = args.text("a cookie")?;
                let equal = if name.contains('=') { "" } else { "=" };
                cookie = Some(Format::literal(&format!("{name}{equal}; path=/; Max-Age=0;")));
            }
            _ => {
                let message = format!(
                    "'{}' expects 'code', 'prefix', 'location', 'scheme', 'set-cookie', 'clear-cookie', \
                     'drop-query', 'ignore-empty' or 'append-slash' (was '{text}')",
                    args.keyword
                );
                let known = [
                    "location",
                    "prefix",
                    "scheme",
                    "code",
                    "drop-query",
                    "append-slash",
                    "ignore-empty",
                    "set-cookie",
                    "clear-cookie",
                ];
                return Err(Box::new(similar(message, word, known)));
            }
        }
    }
    let to =
        to.ok_or_else(|| args.missing("a redirection type ('prefix', 'location', or 'scheme')"))?;
    Ok(Redirect { to, code, drop_query, keep_query, append_slash, ignore_empty, cookie, headers })
}

/// Splits a location from the headers that follow it after `\r\n` or `\n`, which was long the only
/// way to add headers to a redirect. Framing headers are dropped. If any line is not a header, the
/// whole text is the location.
pub(crate) fn split_headers(text: &str) -> (&str, Vec<(&str, &str)>) {
    let is_name = |name: &str| {
        !name.is_empty()
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    let mut lines = text.lines();
    let location = lines.next().unwrap_or_default();
    let headers = lines.map(|line| {
        let (name, value) = line.split_once(':').filter(|(name, _)| is_name(name))?;
        Some((name, value.trim_ascii()))
    });
    let Some(mut headers) = headers.collect::<Option<Vec<_>>>() else { return (text, Vec::new()) };
    let framing = ["content-length", "transfer-encoding"];
    headers.retain(|(name, _)| !framing.iter().any(|it| name.eq_ignore_ascii_case(it)));
    (location, headers)
}

/// The variable scopes that are allowed outside health checks.
pub(crate) const SCOPES: &[Scope] =
    &[Scope::Process, Scope::Session, Scope::Transaction, Scope::Request, Scope::Response];

/// A status and the response that the proxy generates for it.
pub(crate) type ErrorPage = (u16, Reply);
