//! Actions on lists of headers in the binary format of `req.hdrs_bin`: each string is prefixed with its length, and an
//! empty name ends the list.

use sample::Expression;

use super::edit::{Message, edit};
use super::headers::append;
use super::{Action, Row, action};
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::context::Context;
use crate::rule::list::HTTP;

/// The headers that frame a message or control its connection. A list may come from a client, so it cannot change them.
const PROTECTED: [&[u8]; 8] = [
    b"connection",
    b"content-length",
    b"expect",
    b"keep-alive",
    b"proxy-connection",
    b"trailer",
    b"transfer-encoding",
    b"upgrade",
];

/// Whether a header name matches a name from the list.
type Matches = fn(&[u8], &[u8]) -> bool;

const METHODS: [(&str, Matches); 4] = [
    ("str", |name, listed| name == listed),
    ("beg", |name, listed| name.starts_with(listed)),
    ("end", |name, listed| name.ends_with(listed)),
    ("sub", |name, listed| name.windows(listed.len()).any(|part| part == listed)),
];

pub(super) static ROWS: &[Row] = &[
    action!("add-headers-bin", "<expression> [prefix <text>]", HTTP, |context, args| {
        add(context, args, false)
    }),
    action!("set-headers-bin", "<expression> [prefix <text>]", HTTP, |context, args| {
        add(context, args, true)
    }),
    action!("del-headers-bin", "<expression> [-m str|beg|end|sub]", HTTP, |context, args| {
        let list = context.next_expression(args)?;
        let matches = if args.flag("-m") { args.choice(&METHODS)? } else { METHODS[0].1 };
        edit(move |message| {
            let Some(list) = evaluate(&list, message) else { return Ok(()) };
            let Some(names) = decode::<1>(&list) else { return message.fail_rewrite() };
            for [listed] in names {
                let listed = listed.to_ascii_lowercase();
                if !is_protected(&listed) {
                    message.head().claim(&listed);
                }
                message
                    .head()
                    .remove_matching(|name| !is_protected(name) && matches(name, &listed));
            }
            Ok(())
        })
    }),
];

/// `add-headers-bin`, and `set-headers-bin`, which `replaces` earlier headers of the same name.
fn add(context: &mut Context<'_>, args: &mut Args<'_>, replaces: bool) -> Result<Action, Fault> {
    let list = context.next_expression(args)?;
    let prefix = if args.flag("prefix") { args.text("a prefix")? } else { String::new() };
    edit(move |message| {
        let Some(list) = evaluate(&list, message) else { return Ok(()) };
        let Some(mut headers) = decode::<2>(&list) else { return message.fail_rewrite() };
        headers.retain(|[name, _]| name.starts_with(prefix.as_bytes()) && !is_protected(name));
        // A name such as `content-length ` could change the framing for the next parser.
        if !headers.iter().all(|[name, _]| http::list::is_token(name)) {
            return message.fail_rewrite();
        }
        for [name, value] in headers {
            if replaces {
                message.head().remove(name);
            }
            append(message, name, value)?;
        }
        Ok(())
    })
}

fn evaluate(list: &Expression, message: &dyn Message) -> Option<Vec<u8>> {
    Some(list.eval(&message.inputs()).value()?.into_binary().to_vec())
}

fn is_protected(name: &[u8]) -> bool {
    PROTECTED.iter().any(|it| http::spelling::is_same(it, name))
}

/// The entries of a list, each of `N` strings. `None`: the list is truncated, or its last entry is not empty.
fn decode<const N: usize>(mut list: &[u8]) -> Option<Vec<[&[u8]; N]>> {
    let mut entries = Vec::new();
    loop {
        let mut entry = [&[][..]; N];
        for text in &mut entry {
            let length = sample::take_number(&mut list)?.try_into().ok()?;
            (*text, list) = list.split_at_checked(length)?;
        }
        if entry[0].is_empty() {
            return entry.iter().all(|text| text.is_empty()).then_some(entries);
        }
        entries.push(entry);
    }
}
