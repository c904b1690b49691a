//! `stick-table` and `stick` lines.

use std::time::Duration;

use proxy_select::stick::{Data, KeyType, Settings, Store};
use sample::Needs;

use crate::diagnostics::{Consistency, Finding};
use crate::keyword::arguments::{Args, Fault, bad, bad_name};
use crate::keyword::context::Context;
use crate::keyword::{listed, similar};
use crate::model::stick::{StickKind, StickRule, StickTable};
use crate::syntax::lexer;
use crate::syntax::lexer::Word;
use crate::syntax::reader::Prefix;

/// The usage text of `stick-table`.
pub(crate) const ARGUMENTS: &str = "type ip|ipv6|integer|string [len <n>]|binary [len <n>] size <size> \
                                    [expire <time>] [nopurge] [recv-only] [write-to <table>] [brates-factor <n>] \
                                    [peers <section>] [srvkey addr|name] [store <data>,…]";

/// `stick-table …`
pub(crate) fn table(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<StickTable, Fault> {
    let (mut kind, mut size, mut peers, mut write_to) = (None, None, None, None);
    let mut settings = Settings::new(KeyType::Ip, 0);
    while let Some(word) = args.word_of_list() {
        match word.text.as_str() {
            "type" => kind = Some(key_type(args)?),
            "size" => size = Some(args.size()?),
            "expire" => settings.expire = args.time_or_never()?,
            "nopurge" => settings.no_purge = true,
            "peers" => peers = Some(args.text("a 'peers' section")?),
            "store" => {
                // Templates write `store` even if the list is empty.
                let Some(word) = args.word() else { break };
                for part in split(&word.text) {
                    let store =
                        store(&word.with_text(part), &mut args.warnings).map_err(|message| {
                            let fault = bad_name(word, format!("stick-table: {message}"));
                            Box::new(
                                Data::ALL.iter().map(|it| it.word()).fold(*fault, Finding::naming),
                            )
                        })?;
                    if settings.store.iter().any(|known| known.data == store.data) {
                        let message =
                            format!("stick-table: store option '{part}' already enabled, ignored");
                        args.warnings.push(
                            Finding::warning(Consistency::Duplicate, message).at(word.span, ""),
                        );
                    } else {
                        settings.store.push(store);
                    }
                }
                if let Some((all, one)) = stored_twice(&settings.store) {
                    let message = format!(
                        "stick-table: '{}' is an alias for an element of '{}', and both are stored",
                        one.word(),
                        all.word()
                    );
                    return Err(bad(word, message));
                }
            }
            "srvkey" => {
                settings.by_address = args.choice(&[("addr", true), ("name", false)])?;
            }
            "write-to" => write_to = Some((context.table(args)?, word.span)),
            "brates-factor" => settings.byte_rate_unit = args.number(1..=1024)?,
            "recv-only" => settings.mirrors = true,
            _ => {
                let known = ["type", "size", "expire", "nopurge", "peers", "srvkey", "store"];
                let message = format!("stick-table: unknown argument '{}'", word.text);
                return Err(Box::new(similar(message, word, known)));
            }
        }
    }
    settings.kind = kind.ok_or_else(|| args.missing("'type'"))?;
    settings.size = size.filter(|size| *size > 0).ok_or_else(|| args.missing("'size'"))?;
    Ok(StickTable { settings, peers, write_to })
}

/// Finds a stored array, and a stored data type that is an alias for one of its elements.
fn stored_twice(store: &[Store]) -> Option<(Data, Data)> {
    let pairs = [
        (Data::Gpt, Data::Gpt0),
        (Data::Gpc, Data::Gpc0),
        (Data::Gpc, Data::Gpc1),
        (Data::GpcRate, Data::Gpc0Rate),
        (Data::GpcRate, Data::Gpc1Rate),
    ];
    let has = |data| store.iter().any(|known| known.data == data);
    pairs.into_iter().find(|(all, one)| has(*all) && has(*one))
}

fn key_type(args: &mut Args<'_>) -> Result<KeyType, Fault> {
    let names = ["ip", "ipv6", "integer", "string", "binary"];
    let word = args.need(&format!("one of {}", listed(&names)))?;
    let mut length = |default| if args.flag("len") { args.number(1..=65535) } else { Ok(default) };
    Ok(match word.text.as_str() {
        "ip" | "ipv4" => KeyType::Ip,
        "ipv6" => KeyType::Ipv6,
        "integer" => KeyType::Integer,
        // HAProxy's default length is 32 bytes, including the terminating NUL.
        "string" => KeyType::Text(length(31)?),
        "binary" => KeyType::Binary(length(32)?),
        _ => {
            return Err(Box::new(similar(
                format!("stick-table: unknown type '{}'", word.text),
                word,
                names,
            )));
        }
    })
}

/// Splits at commas that are outside parentheses.
fn split(text: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0;
    text.split(move |it: char| {
        depth += i32::from(it == '(') - i32::from(it == ')');
        it == ',' && depth == 0
    })
    .filter(|part| !part.is_empty())
}

/// `gpc0`, `http_req_rate(10s)`, `gpc_rate(4,1m)`
fn store(word: &Word, warnings: &mut Vec<Finding>) -> Result<Store, String> {
    let (name, rest) = word.text.split_once('(').unwrap_or((&word.text, ""));
    let data = Data::from_word(name).ok_or_else(|| {
        let known = Data::ALL.iter().map(|data| data.word());
        match findings::meant::closest(name, known) {
            Some(close) => format!("unknown data type '{name}'; did you mean '{close}' maybe ?"),
            None => format!("unknown data type '{name}'"),
        }
    })?;
    let mut arguments = lexer::arguments(rest).map_or_else(Vec::new, |it| it.0).into_iter();
    let mut count = 1;
    if data.is_array() {
        let number =
            arguments.next().and_then(|it| it.parse().ok()).filter(|it| (1..=100).contains(it));
        count = number.ok_or_else(|| format!("'{name}' needs a number of elements up to 100"))?;
    }
    let mut period = Duration::ZERO;
    if data.is_rate() {
        let word = word.with_text(arguments.next().unwrap_or_default());
        let mut own = Args::new(name, word.span, std::slice::from_ref(&word), Prefix::None);
        let time = own.time().ok().filter(|it| !it.is_zero());
        period = time.ok_or_else(|| format!("'{name}' needs a period, as in '{name}(10s)'"))?;
        warnings.append(&mut own.warnings);
    }
    match arguments.next() {
        Some(more) => Err(format!("unexpected argument '{more}' of '{name}'")),
        None => Ok(Store { data, count, period }),
    }
}

/// `stick on|match|store-request|store-response <expression> [table <table>]`
pub(crate) fn rule(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<StickRule, Fault> {
    let kind = args.choice(&[
        ("on", StickKind::On),
        ("match", StickKind::Match),
        ("store", StickKind::StoreRequest),
        ("store-request", StickKind::StoreRequest),
        ("store-response", StickKind::StoreResponse),
    ])?;
    context.list = if kind == StickKind::StoreResponse {
        crate::rule::list::RESPONSE
    } else {
        crate::rule::list::REQUEST
    };
    context.missing =
        if kind == StickKind::StoreResponse { Needs::empty() } else { Needs::RESPONSE };
    let key = context.next_expression(args);
    context.missing = Needs::empty();
    let key = key?;
    let table = if args.flag("table") { Some(context.table(args)?) } else { None };
    context.missing =
        if kind == StickKind::StoreResponse { Needs::REQUEST } else { Needs::empty() };
    let when = context.when(args);
    context.missing = Needs::empty();
    Ok(StickRule { kind, key, table, when: when? })
}
