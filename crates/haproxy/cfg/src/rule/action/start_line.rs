//! Actions on the start line: the method and target of a request, and the status of a response.

use http::{Head, url};

use super::edit::{Message, Refused, edit, growth};
use super::{Action, Row, action};
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::context::Context;
use crate::rule::list::{AFTER, REQUEST, RESPONSE};

/// A part of a request's target.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Part {
    Uri,
    Path,
    PathAndQuery,
    Query,
}

const REPLACE: &str = "<regex> <format>";

pub(super) static ROWS: &[Row] = &[
    action!("set-method", "<format>", REQUEST, |context, args| {
        let format = context.format(args.need("exactly 1 argument <format>")?)?;
        edit(move |message| {
            let method = message.text(&format);
            let more = growth(message.head().method(), &method);
            if message.has_room(more)? {
                message.head().set_method(&method);
            }
            Ok(())
        })
    }),
    action!("set-path", "<format>", REQUEST, |context, args| set(context, args, Part::Path)),
    action!("set-pathq", "<format>", REQUEST, |context, args| {
        set(context, args, Part::PathAndQuery)
    }),
    action!("set-query", "<format>", REQUEST, |context, args| set(context, args, Part::Query)),
    action!("set-uri", "<format>", REQUEST, |context, args| set(context, args, Part::Uri)),
    action!("replace-path", REPLACE, REQUEST, |context, args| replace(context, args, Part::Path)),
    action!("replace-pathq", REPLACE, REQUEST, |context, args| {
        replace(context, args, Part::PathAndQuery)
    }),
    action!("replace-uri", REPLACE, REQUEST, |context, args| replace(context, args, Part::Uri)),
    action!("normalize-uri", "<normalizer> [strict|full]", REQUEST, |_, args| {
        let names = [
            "fragment-encode",
            "fragment-strip",
            "path-merge-slashes",
            "path-strip-dot",
            "path-strip-dotdot",
            "percent-decode-unreserved",
            "percent-to-uppercase",
            "query-sort-by-name",
        ];
        let name = args.choice(&names.map(|name| (name, name)))?;
        let strict = args.flag("strict") || args.flag("full");
        edit(move |message| {
            if has_no_path(message.head()) {
                return Ok(());
            }
            let new = url::normalize(message.head().path_and_query(), name, strict);
            put(message, Part::PathAndQuery, &new.ok_or(Refused(400))?)
        })
    }),
    action!("set-status", "<status> [reason <text>]", RESPONSE | AFTER, |_, args| {
        let status = args.number(100..=999)?;
        let reason = if args.flag("reason") { Some(args.text("a reason")?) } else { None };
        let reason = reason.as_deref().unwrap_or_else(|| http::reason(status));
        let reason = sample::raw::show(reason.as_bytes()).into_owned();
        edit(move |message| {
            let more = growth(message.head().reason(), &reason);
            if message.has_room(more)? {
                message.set_status(status, &reason);
            }
            Ok(())
        })
    }),
];

/// `set-path`, `set-pathq`, `set-query` and `set-uri`
fn set(context: &mut Context<'_>, args: &mut Args<'_>, part: Part) -> Result<Action, Fault> {
    let format = context.format(args.need("exactly 1 argument <format>")?)?;
    edit(move |message| {
        let new = message.text(&format);
        put(message, part, &new)
    })
}

/// `replace-path`, `replace-pathq` and `replace-uri`
fn replace(context: &mut Context<'_>, args: &mut Args<'_>, part: Part) -> Result<Action, Fault> {
    let what = "exactly 2 arguments <match-regex> and <replace-format>";
    let regex = context.regex(args.need(what)?)?;
    let format = context.format(args.need(what)?)?;
    edit(move |message| {
        let with = message.text(&format);
        if part != Part::Uri && has_no_path(message.head()) {
            return Ok(());
        }
        let new = regex.replace_all_of(part.of(message.head()), &with);
        match message.inputs().checked(new).flatten() {
            Some(new) => put(message, part, &new),
            None => Ok(()),
        }
    })
}

impl Part {
    fn of(self, request: &Head) -> &[u8] {
        match self {
            Self::Uri => request.target(),
            Self::Path => request.path(),
            Self::PathAndQuery => request.path_and_query(),
            Self::Query => request.query().unwrap_or_default(),
        }
    }
}

/// Whether the target is `*`, `host:port`, or a URL that ends with its host.
fn has_no_path(request: &Head) -> bool {
    request.path_and_query().is_empty()
}

/// Replaces a part of the request target.
fn put(message: &mut dyn Message, part: Part, new: &[u8]) -> Result<(), Refused> {
    let request = message.head();
    let target = match part {
        Part::Uri => new.to_vec(),
        Part::Path => url::with_path(request, Some(new), None),
        Part::PathAndQuery => url::with_path_and_query(request, new),
        Part::Query => url::with_path(request, None, Some(new)),
    };
    let more = growth(request.target(), &target);
    if !message.has_room(more)? {
        return Ok(());
    }
    match part {
        Part::Uri => url::set_uri(message.head(), &target),
        _ => message.head().set_target(&target),
    }
    Ok(())
}
