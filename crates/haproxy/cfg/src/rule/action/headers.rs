//! Actions on headers.

use http::{Head, list, url};
use sample::Format;
use sample::pattern::{Regex, TooManySteps};

use super::edit::{Message, Refused, edit, growth};
use super::{Action, Row, action};
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::context::Context;
use crate::rule::list::{HTTP, REQUEST};

const HEADER: &str = "<name> <format>";

/// The bytes that HAProxy stores per header in addition to its name and value.
const HEADER_OVERHEAD: usize = 8;

pub(super) static ROWS: &[Row] = &[
    action!("add-header", HEADER, HTTP, |context, args| {
        let (name, format) = header(context, args)?;
        add(name, format)
    }),
    action!("set-header", HEADER, HTTP, |context, args| {
        let (name, format) = header(context, args)?;
        edit(move |message| {
            let value = message.text(&format);
            message.head().remove(name.as_bytes());
            append(message, name.as_bytes(), &value)
        })
    }),
    action!("early-hint", HEADER, REQUEST, |context, args| {
        header(context, args).map(|(name, format)| Action::EarlyHint(name, format))
    }),
    action!("del-header", "<name> [-m str|beg|end|sub|reg]", HTTP, |context, args| {
        let name = args.need("exactly 1 argument <name>")?;
        let method =
            if args.flag("-m") { args.text("a matching method")? } else { "str".to_owned() };
        if method == "str" {
            let name = name.text.to_ascii_lowercase();
            return edit(move |message| {
                message.head().claim(name.as_bytes());
                message.head().remove(name.as_bytes());
                Ok(())
            });
        }
        // Header names are in lower case by now. A regular expression is case-sensitive, so it must
        // be in lower case too.
        let names = context.patterns(&method, method != "reg", name)?;
        edit(move |message| {
            let mut searched = Ok(());
            message.head().remove_matching(|name| {
                names.matches_text(name).inspect_err(|it| searched = Err(*it)).unwrap_or(false)
            });
            message.inputs().checked(searched);
            Ok(())
        })
    }),
    action!("replace-header", "<name> <regex> <format>", HTTP, |context, args| {
        replace(context, args, false)
    }),
    action!("replace-value", "<name> <regex> <format>", HTTP, |context, args| {
        replace(context, args, true)
    }),
];

fn header(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<(String, Format), Fault> {
    let name = args.text("exactly 2 arguments")?;
    let value = context.format(args.need("exactly 2 arguments")?)?;
    Ok((name, value))
}

/// `add-header`
pub(crate) fn add(name: String, format: Format) -> Result<Action, Fault> {
    edit(move |message| {
        let value = message.text(&format);
        append(message, name.as_bytes(), &value)
    })
}

/// Adds a header, if there is room for it.
pub(super) fn append(message: &mut dyn Message, name: &[u8], value: &[u8]) -> Result<(), Refused> {
    message.head().claim(name);
    if message.has_room(name.len() + value.len() + HEADER_OVERHEAD)? {
        message.head().add(name, value);
        url::follow_host(message.head(), name);
    }
    Ok(())
}

/// `replace-header`, which replaces whole values, and `replace-value`, which replaces comma-separated elements.
fn replace(context: &mut Context<'_>, args: &mut Args<'_>, parts: bool) -> Result<Action, Fault> {
    let what = "exactly 3 arguments <name>, <match-regex> and <replace-format>";
    let name = args.text(what)?.to_lowercase();
    let regex = context.regex(args.need(what)?)?;
    let format = context.format(args.need(what)?)?;
    edit(move |message| {
        let with = message.text(&format);
        message.head().claim(name.as_bytes());
        for index in 0..message.head().len() {
            let new = replaced(message.head(), index, name.as_bytes(), &regex, &with, parts);
            let Some((new, more)) = new.transpose().and_then(|it| message.inputs().checked(it))
            else {
                continue;
            };
            if !message.has_room(more)? {
                break;
            }
            message.head().replace(index, &new);
            url::follow_host(message.head(), name.as_bytes());
        }
        Ok(())
    })
}

/// Replaces the matching values of all headers with this name. With `parts`, each comma-separated
/// element is matched separately.
///
/// # Errors
/// The regular expression exceeded its step limit.
pub fn replace_headers(
    head: &mut Head,
    name: &[u8],
    regex: &Regex,
    with: &[u8],
    parts: bool,
) -> Result<(), TooManySteps> {
    head.claim(name);
    for index in 0..head.len() {
        if let Some((new, _)) = replaced(head, index, name, regex, with, parts)? {
            head.replace(index, &new);
            url::follow_host(head, name);
        }
    }
    Ok(())
}

/// The new value of the header at `index` and its growth in bytes, if it has this name and matches.
fn replaced(
    head: &Head,
    index: usize,
    name: &[u8],
    regex: &Regex,
    with: &[u8],
    parts: bool,
) -> Result<Option<(Vec<u8>, usize)>, TooManySteps> {
    let header = head.headers().nth(index).filter(|(found, _)| found.eq_ignore_ascii_case(name));
    let Some((_, value)) = header else { return Ok(None) };
    let new = if parts {
        // As in HAProxy, a replaced element loses its surrounding whitespace.
        let parts = list::parts(value).map(|part| {
            Ok(regex.replace_all_of(part.trim_ascii(), with)?.unwrap_or_else(|| part.to_vec()))
        });
        Some(parts.collect::<Result<Vec<_>, _>>()?.join(&b","[..]))
    } else {
        regex.replace_all_of(value, with)?
    };
    Ok(new.map(|new| {
        let more = growth(value, &new);
        (new, more)
    }))
}
