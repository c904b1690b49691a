//! Responses that the proxy generates: `deny`, `tarpit`, `return`, `http-error`, `errorfile` and related keywords.

use std::sync::Arc;

use findings::files::ReadError;
use http::h1::Framing;
use sample::{Format, raw};

use crate::diagnostics::{Finding, Usage};
use crate::files::inputs;
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::model::action::{Content, Reply};
use crate::rule::{ErrorPage, split_headers};
use crate::syntax::lexer::Word;

/// The usage text of the arguments that define a response.
pub(crate) const CONTENT: &str = "[status <code>] [content-type <type>] [errorfile|file|lf-file <file> | \
                                  string|lf-string <text> | errorfiles <section> | default-errorfiles] \
                                  [hdr <name> <format>]…";

/// The statuses that the proxy can generate.
const STATUSES: &[u16] = &[
    200, 400, 401, 403, 404, 405, 407, 408, 410, 413, 414, 421, 422, 425, 429, 431, 500, 501, 502,
    503, 504,
];

/// Parses the arguments that define a response. `status` is the default status.
pub(crate) fn parse(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    status: u16,
) -> Result<Reply, Fault> {
    let span = args.span;
    let mut reply =
        Reply { status, content: Content::Empty, content_type: None, headers: Vec::new() };
    // With only `deny_status`, the response is the error page of that status. With `status`, its body is empty.
    let mut has_page = !matches!(status, 0 | 200);
    let mut pages = None;
    while let Some(text) = args.peek().filter(|text| !matches!(*text, "if" | "unless")) {
        if !matches!(
            text,
            "status"
                | "deny_status"
                | "content-type"
                | "errorfile"
                | "errorfiles"
                | "default-errorfiles"
                | "file"
                | "lf-file"
                | "string"
                | "lf-string"
                | "hdr"
        ) {
            break;
        }
        args.word();
        has_page &= text == "deny_status";
        match text {
            "status" | "deny_status" => reply.status = args.number(200..=599)?,
            "content-type" => reply.content_type = Some(args.text("a content type")?),
            "default-errorfiles" => reply.content = Content::Default,
            "errorfile" => {
                let word = args.need("a file")?;
                reply.content = Content::Raw(load_response(context, word)?);
            }
            "errorfiles" => {
                pages = Some(context.http_errors(args.need("an 'http-errors' section")?)?);
            }
            "file" => reply.content = Content::Body(file(context, args)?),
            "lf-file" => {
                let word = args.need("a file")?;
                let _kind = context.overlay.reading(inputs::Kind::Page);
                let text = raw::hide(&context.file(word, &word.text)?);
                reply.content = Content::Format(Box::new(context.format(&word.with_text(text))?));
            }
            "string" => {
                let text = args.text("a string")?;
                reply.content = Content::Body(raw::show(text.as_bytes()).into());
            }
            "lf-string" => {
                reply.content = Content::Format(Box::new(context.format(args.need("a format")?)?));
            }
            _ => {
                let name = args.text("<name> and <format> after 'hdr'")?;
                let value = context.format(args.need("<name> and <format> after 'hdr'")?)?;
                reply.headers.push((name, value));
            }
        }
    }
    // The status may follow `errorfiles`.
    if let Some(pages) = pages {
        let found = pages.into_iter().find(|(status, _)| *status == reply.status);
        reply.content = found.map_or(Content::Default, |(_, reply)| reply.content);
    }
    if reply.content_type.is_some() {
        // As in HAProxy, `content-type` wins. With two such headers, the client would choose between them.
        reply.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("content-type"));
    }
    if has_page {
        reply.content = Content::Default;
    }
    let has_body = match &reply.content {
        Content::Body(body) => !body.is_empty(),
        Content::Format(_) => true,
        _ => false,
    };
    if has_body && matches!(reply.status, 204 | 304) {
        let message =
            format!("'{}' : no body expected for {} responses", args.keyword, reply.status);
        return Err(Box::new(Finding::error(Usage::Arguments, message).at(span, "")));
    }
    if has_body && reply.content_type.is_none() {
        let message = format!(
            "'{}' : a content type must be defined when non-empty payload is configured",
            args.keyword
        );
        let finding = Finding::error(Usage::Arguments, message).at(span, "");
        return Err(Box::new(finding.help("such as 'content-type text/plain'")));
    }
    Ok(reply)
}

/// Loads a file with a complete response. All lines that name the file share it.
fn load_response(context: &mut Context<'_>, word: &Word) -> Result<Arc<[u8]>, Fault> {
    let path = context.overlay.resolve(word.text.as_str().as_ref());
    if let Some(known) = context.responses.get(&path) {
        return Ok(Arc::clone(known));
    }
    let response = read_response(context, word)?;
    context.responses.insert(path, Arc::clone(&response));
    Ok(response)
}

/// Reads and checks a complete response; if it is empty, nothing is sent. The head is text, and
/// the body may be binary.
fn read_response(context: &Context<'_>, word: &Word) -> Result<Arc<[u8]>, Fault> {
    let _kind = context.overlay.reading(inputs::Kind::Page);
    let (raw, nul) = match textfile::decode(&context.binary_file(word, &word.text)?) {
        Ok(text) => (text, None),
        Err(nul) => {
            let cause = nul.to_string();
            (nul.into_bytes(), Some(cause))
        }
    };
    let limits = http::h1::Limits { head: raw.len(), headers: 1000 };
    let mut head = http::Head::default();
    let cause = match http::h1::parse_response(&raw, &mut head, b"GET", &limits, true) {
        _ if raw.is_empty() => return Ok(raw.into()),
        Ok(Some(parsed)) => match (parsed.framing, raw.len() - parsed.length) {
            (Framing::Length(length), body) if length != body as u64 => {
                format!("has a body of {body} bytes, but its Content-Length is {length}")
            }
            _ => return Ok(raw.into()),
        },
        _ => {
            let form = "it needs a status line, headers, an empty line and then the body";
            format!("is not an HTTP response: {}", nul.as_deref().unwrap_or(form))
        }
    };
    Err(bad(word, format!("'{}' {cause}", word.text)))
}

fn file(context: &Context<'_>, args: &mut Args<'_>) -> Result<Arc<[u8]>, Fault> {
    let word = args.need("a file")?;
    let _kind = context.overlay.reading(inputs::Kind::Page);
    context.binary_file(word, &word.text)
}

/// Parses a status whose error page can be customized. Any other status gives a warning and `None`.
fn status(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Option<u16>, Fault> {
    if args.peek().is_none() {
        return Err(args.missing("<status_code> and <file> as arguments"));
    }
    let code = args.number(0..=u16::MAX)?;
    if STATUSES.contains(&code) {
        return Ok(Some(code));
    }
    let message = format!(
        "{} : status code '{code}' not handled, error customization will be ignored",
        args.keyword
    );
    context.findings.push(Finding::warning(Usage::Value, message).at(args.span, ""));
    Ok(None)
}

/// `errorfile <code> <file>`
pub(crate) fn errorfile(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
) -> Result<Option<ErrorPage>, Fault> {
    let code = status(context, args)?;
    let word = args.need("<status_code> and <file> as arguments")?;
    let Some(code) = code else { return Ok(None) };
    let path = word.text.as_str();
    let _kind = context.overlay.reading(inputs::Kind::Page);
    if path == format!("/etc/haproxy/errors/{code}.http")
        && context.environment.read(path.as_ref()) == Err(ReadError::Missing)
    {
        // Debian's default configuration names these pages, which are removed with the `haproxy` package.
        let message = format!("errorfile : '{path}' does not exist, so the default page is sent");
        context.findings.push(Finding::warning(Usage::Value, message).at(word.span, ""));
        return Ok(None);
    }
    let text = load_response(context, word).map_err(|mut fault| {
        fault.message = format!("errorfile : {}", fault.message);
        fault
    })?;
    Ok(Some((code, reply(code, Content::Raw(text)))))
}

/// `errorloc <code> <url>`, `errorloc302` and `errorloc303`
pub(crate) fn errorloc(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    redirect: u16,
) -> Result<Option<ErrorPage>, Fault> {
    let code = status(context, args)?;
    let url = args.text("<status_code> and <url> as arguments")?;
    let (location, headers) = split_headers(&url);
    let mut reply = reply(redirect, Content::Redirect(location.to_owned()));
    let header = |(name, value): (&str, _)| (name.to_ascii_lowercase(), Format::literal(value));
    reply.headers = headers.into_iter().map(header).collect();
    Ok(code.map(|code| (code, reply)))
}

/// `http-error status <code> …`
pub(crate) fn http_error(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
) -> Result<ErrorPage, Fault> {
    let reply = parse(context, args, 0)?;
    if reply.status == 0 {
        return Err(args.missing("a status: 'status <code>'"));
    }
    Ok((reply.status, reply))
}

fn reply(status: u16, content: Content) -> Reply {
    Reply { status, content, content_type: None, headers: Vec::new() }
}

/// Adds an error page, replacing an earlier one for the same status.
pub(crate) fn put(list: &mut Vec<ErrorPage>, page: ErrorPage) {
    list.retain(|(status, _)| *status != page.0);
    list.push(page);
}

/// `errorfiles <section> [<code>…]`
pub(crate) fn errorfiles(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    list: &mut Vec<ErrorPage>,
) -> Result<(), Fault> {
    let section: &Word = args.need("an 'http-errors' section")?;
    let mut wanted: Vec<u16> = Vec::new();
    while args.peek().is_some() {
        wanted.push(args.number(200..=599)?);
    }
    for page in context.http_errors(section)? {
        if wanted.is_empty() || wanted.contains(&page.0) {
            put(list, page);
        }
    }
    Ok(())
}
