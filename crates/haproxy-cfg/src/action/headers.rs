//! Actions on headers.

use http::{Head, list, url};
use sample::Format;
use sample::pattern::{Regex, TooManySteps};

use super::edit::{Message, Refused, edit, grown};
use super::{Action, Row, action};
use crate::arguments::{Args, Fault};
use crate::context::Context;
use crate::rule::list::{HTTP, REQUEST};

const HEADER: &str = "<name> <format>";

/// What HAProxy keeps of each field beside its text.
const FIELD: usize = 8;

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
            append(message, &name, &value)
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
                message.head().remove(name.as_bytes());
                Ok(())
            });
        }
        // Names are in lower case by then, which an expression must say itself.
        let names = context.patterns(&method, method != "reg", name)?;
        edit(move |message| {
            let mut searched = Ok(());
            message.head().retain(|name, _| {
                !names.matches_text(name).inspect_err(|it| searched = Err(*it)).unwrap_or(false)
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
        append(message, &name, &value)
    })
}

/// Adds a field, if there is room for it.
fn append(message: &mut dyn Message, name: &str, value: &[u8]) -> Result<(), Refused> {
    if message.has_room(name.len() + value.len() + FIELD)? {
        message.head().add(name.as_bytes(), value);
        url::follow_host(message.head(), name.as_bytes());
    }
    Ok(())
}

/// `replace-header`, which replaces whole values, and `replace-value` for each part between commas.
fn replace(context: &mut Context<'_>, args: &mut Args<'_>, parts: bool) -> Result<Action, Fault> {
    let what = "exactly 3 arguments <name>, <match-regex> and <replace-format>";
    let name = args.text(what)?.to_lowercase();
    let regex = context.regex(args.need(what)?)?;
    let format = context.format(args.need(what)?)?;
    edit(move |message| {
        let with = message.text(&format);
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

/// Gives all fields of that name that match another value; `parts`: each part between commas.
///
/// # Errors
/// The regular expression gave up.
pub fn replace_fields(
    head: &mut Head,
    name: &[u8],
    regex: &Regex,
    with: &[u8],
    parts: bool,
) -> Result<(), TooManySteps> {
    for index in 0..head.len() {
        if let Some((new, _)) = replaced(head, index, name, regex, with, parts)? {
            head.replace(index, &new);
            url::follow_host(head, name);
        }
    }
    Ok(())
}

/// The new value of a field, if it has that name and matches, and by how much it is longer.
fn replaced(
    head: &Head,
    index: usize,
    name: &[u8],
    regex: &Regex,
    with: &[u8],
    parts: bool,
) -> Result<Option<(Vec<u8>, usize)>, TooManySteps> {
    let field = head.fields().nth(index).filter(|(found, _)| found.eq_ignore_ascii_case(name));
    let Some((_, value)) = field else { return Ok(None) };
    let new = if parts {
        // What is replaced loses the space round it, as in HAProxy.
        let parts = list::parts(value).map(|part| {
            Ok(regex.replace_all_of(part.trim_ascii(), with)?.unwrap_or_else(|| part.to_vec()))
        });
        Some(parts.collect::<Result<Vec<_>, _>>()?.join(&b","[..]))
    } else {
        regex.replace_all_of(value, with)?
    };
    Ok(new.map(|new| {
        let more = grown(value, &new);
        (new, more)
    }))
}
