//! `fcgi-app`, and the proxies that use one.

use std::sync::Arc;

use findings::source::Span;
use sample::Needs;

use crate::diagnostics::{Consistency, Finding, HaproxyLevel, Usage};
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, bad};
use crate::keyword::context::Context;
use crate::keyword::reference::{Entry, entries};
use crate::keyword::value::{SWITCH, text};
use crate::keyword::{Keyword, SectionInfo, apply, field, key};
use crate::model::fcgi::Application;
use crate::model::log::Logging;
use crate::model::proxy::{Kind, Mode};
use crate::proxy::Draft;
use crate::rule::{acls, list};
use crate::sections::log;
use crate::syntax::reader::Section;

/// An `fcgi-app` section being parsed.
struct AppDraft {
    application: Application,
    log_global: bool,
}

static KEYWORDS: &[&[Keyword<AppDraft>]] = &[&[
    field("docroot", text("<path>", "<path> as argument"), |it| &mut it.application.root),
    field("index", text("<filename>", "<filename> as argument"), |it| &mut it.application.index),
    key("path-info", "<regex>", ANY, |context, it, args| {
        let word = args.need("<regex> as argument")?;
        it.application.path_info = Some(context.regex(word)?);
        Ok(())
    }),
    key("pass-header", "<name> [if|unless <condition>]", ANY, |context, it, args| {
        let name = args.text("<name> as arguments")?.to_lowercase();
        it.application.pass_headers.push((name, context.condition(args)?));
        Ok(())
    }),
    key("set-param", "<name> <format> [if|unless <condition>]", ANY, |context, it, args| {
        let what = "<name> and <value> as arguments";
        let name = args.text(what)?;
        let value = context.format(args.need(what)?)?;
        let normalize =
            |it: char| if it.is_ascii_alphanumeric() { it.to_ascii_uppercase() } else { '_' };
        let name = name.chars().map(normalize).collect();
        it.application.parameters.push((name, value, context.condition(args)?));
        Ok(())
    }),
    key("acl", "<name> <criterion> …", ANY, |context, _, args| {
        let name = args.need("an ACL name")?;
        context.acl(name, args.list())
    }),
    key("log-stderr", log::ARGUMENTS, ANY, |context, it, args| {
        log::line(context, args, &mut it.application.logs.targets, &mut it.log_global)
    }),
    field("option keep-conn", SWITCH, |it| &mut it.application.keep_conn),
    field("option get-values", SWITCH, |it| &mut it.application.get_values),
    field("option mpxs-conns", SWITCH, |it| &mut it.application.multiplexes),
    key("option max-reqs", "<number>", ANY, |_, it, args| {
        let word = args.need("an integer argument")?;
        let number = word.text.parse().ok().filter(|number| (1..=65535).contains(number));
        it.application.max_requests = number.ok_or_else(|| {
            bad(
                word,
                "option 'max-reqs' expects a strictly positive integer argument, up to 65535.",
            )
        })?;
        Ok(())
    }),
]];

pub(crate) fn section(section: &Section, context: &mut Context<'_>) {
    let [head, name, others @ ..] = &section.head.words[..] else { return };
    let span = head.span.to(name.span);
    if let Some(other) = others.first() {
        let message = format!("'fcgi-app' cannot handle unexpected argument '{}'.", other.text);
        context.findings.push(Finding::error(Usage::Arguments, message).at(other.span, ""));
    }
    if let Some(first) = context.applications.iter().find(|it| *it.name == *name.text) {
        let message = format!("fcgi-app section '{}' has the same name as another one", name.text);
        let finding = Finding::error(Consistency::Duplicate, message).at(span, "");
        let finding = finding.also(first.span, "declared here");
        context.findings.push(finding);
        return;
    }
    context.start_section("fcgi-app", &name.text);
    context.list = list::REQUEST;
    context.missing = Needs::RESPONSE;
    let application = Application {
        name: name.text.as_str().into(),
        span,
        software: format!("HAProxy {}", context.global.version),
        logs: Logging { tag: Some(name.text.clone()), ..Logging::default() },
        keep_conn: true,
        max_requests: 1,
        ..Application::default()
    };
    let mut draft = AppDraft { application, log_global: false };
    let info = SectionInfo { bit: ANY, section: "fcgi-app", name: &name.text };
    let before = context.findings.len();
    for line in acls::grouped(&section.lines, context) {
        apply(KEYWORDS, info, context, &mut draft, line);
    }
    context.missing = Needs::empty();
    acls::unused(section, context);
    let AppDraft { mut application, log_global } = draft;
    if log_global {
        application.logs.targets.extend(context.global.logs.iter().cloned());
    }
    let is_valid =
        context.findings[before..].iter().all(|finding| finding.class != HaproxyLevel::Alert);
    if application.root.is_empty() && is_valid {
        let message = format!("fcgi-app '{}': no docroot configured.", name.text);
        context.findings.push(Finding::error(Consistency::Undefined, message).at(span, ""));
    }
    if application.max_requests > 1 && !application.multiplexes && !application.get_values {
        let message = format!(
            "fcgi-app '{}': multiplexing not supported, ignore the option 'max-reqs'.",
            name.text
        );
        context.findings.push(Finding::warning(Consistency::Undefined, message).at(span, ""));
    }
    context.applications.push(Arc::new(application));
}

/// `use-fcgi-app <name>` and `filter fcgi-app <name>`.
pub(crate) fn use_app(
    context: &Context<'_>,
    draft: &mut Draft,
    args: &mut Args<'_>,
) -> Result<(), crate::keyword::arguments::Fault> {
    let name = args.need("<name> as argument")?;
    args.rest();
    if !matches!(context.section.as_str(), "backend" | "listen") {
        let message = format!("'{}' only available in backend or listen section", args.keyword);
        return Err(Box::new(Finding::error(Usage::Misplaced, message).at(args.span, "")));
    }
    if draft.application.as_ref().is_some_and(|first| first.text != name.text) {
        return Err(bad(name, "only one fcgi-app supported per backend"));
    }
    draft.application = Some(name.clone());
    Ok(())
}

/// Checks a proxy's FastCGI settings for consistency, and enables the options that the application needs.
pub(crate) fn finish(draft: &mut Draft, context: &mut Context<'_>) {
    let proxy = &mut draft.proxy;
    let name = Arc::clone(&proxy.name);
    let mut report_error = |span: Span, message: String| {
        context.findings.push(Finding::error(Consistency::Undefined, message).at(span, ""));
    };
    let http = proxy.mode == Mode::Http;
    let is_fcgi = |protocol: &Option<String>| protocol.as_deref() == Some("fcgi");
    for bind in proxy.binds.iter().filter(|bind| is_fcgi(&bind.protocol)) {
        let message = format!("proxy '{name}' : MUX protocol 'fcgi' is not usable for 'bind'");
        report_error(bind.span, message);
    }
    if proxy.kind == Kind::Frontend {
        return;
    }
    let servers = proxy.servers.iter().filter(|server| is_fcgi(&server.protocol));
    for server in servers.clone().filter(|_| !http) {
        let message = format!(
            "proxy '{name}' : MUX protocol 'fcgi' is not usable for server '{}'",
            server.name
        );
        report_error(server.span, message);
    }
    for server in proxy.servers.iter().filter(|server| is_fcgi(&server.check.protocol)) {
        let message = format!(
            "proxy '{name}': server '{}' uses an incompatible MUX protocol for the selected check type",
            server.name
        );
        if !matches!(proxy.checks_of(server).kind, crate::model::check::CheckKind::Http(_)) {
            report_error(server.span, message);
        }
    }
    let Some(word) = draft.application.take() else {
        for server in servers.filter(|_| http) {
            let message = format!(
                "proxy '{name}': FCGI server '{}' has no FCGI app configured.",
                server.name
            );
            report_error(server.span, message);
        }
        return;
    };
    if !http {
        let message = format!("proxy '{name}': FCGI application cannot be used in non-HTTP mode.");
        return report_error(word.span, message);
    }
    if servers.count() == 0 {
        let message = format!("proxy '{name}': FCGI app configured but no FCGI server found.");
        report_error(word.span, message);
    }
    let found = context.applications.iter().find(|it| *it.name == *word.text).cloned();
    if found.is_none() {
        let message = format!("proxy '{name}' : fcgi-app '{}' not found.", word.text);
        let known = context.applications.iter().map(|it| &*it.name);
        let mut finding = crate::keyword::similar_name(message, &word, known);
        finding.code = Consistency::Undefined.into();
        context.findings.push(finding);
    }
    proxy.application = found;
    // The application needs the body's length in advance, so a chunked body must be buffered.
    proxy.options.buffer_request = true;
    // The application cannot distinguish the headers `X_A` and `X-A`.
    if !draft.restricts_names_explicitly {
        proxy.options.restrict_names = Some(false);
    }
}

/// The section's keywords, for the reference.
pub(crate) fn reference() -> Vec<Entry> {
    entries(KEYWORDS, None, &[])
}
