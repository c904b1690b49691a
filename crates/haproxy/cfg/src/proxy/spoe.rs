//! `filter spoe` and its configuration file, which defines what is sent to an agent, and when.
//!
//! That file's lines have no spans in haproxy.cfg. Its errors are reported at the `filter` line, with the file name
//! and line number in the message.

use std::sync::Arc;

use findings::source::Span;
use sample::Needs;
use sample::variables::{Name, Scope};
use sorting::Arrange as _;

use crate::diagnostics::{Consistency, Finding, HaproxyLevel, Syntax};
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::reference::{Entry, entries};
use crate::keyword::value::{LIMIT, SWITCH, TIMEOUT, put, range, text};
use crate::keyword::{Keyword, SectionInfo, apply, field, ignored, key};
use crate::model::Name as Named;
use crate::model::proxy::Kind;
use crate::model::spoe::{Engine, Event, Message};
use crate::sections::log;
use crate::syntax::lexer;
use crate::syntax::lexer::Word;
use crate::syntax::reader::{Branch, Line, Prefix, directive, is_active};

/// A `filter spoe` line.
#[derive(Clone, Debug)]
pub(crate) struct Filter {
    engine: Option<Word>,
    file: Word,
}

/// Parses a `filter spoe` line.
pub(crate) fn filter(args: &mut Args<'_>) -> Result<Filter, Fault> {
    let (mut engine, mut file) = (None, None);
    loop {
        if args.flag("engine") {
            engine = Some(args.need("an engine name")?.clone());
        } else if args.flag("config") {
            file = Some(args.need("a configuration file")?.clone());
        } else {
            break;
        }
    }
    let file = file.ok_or_else(|| args.missing("config <file>"))?;
    Ok(Filter { engine, file })
}

/// An `spoe-agent` section being parsed.
struct Agent {
    engine: Engine,
    messages: Vec<Word>,
    groups: Vec<Word>,
    log_global: bool,
}

/// `option …` with the name of a variable.
macro_rules! variable {
    ($name:literal, $field:ident) => {
        key($name, "<name>", ANY, |_, it: &mut Agent, args| {
            let word = args.need("a variable name")?;
            it.engine.$field =
                Some(Name { scope: Scope::Transaction, name: word.text.as_str().into() });
            Ok(())
        })
    };
}

static AGENT: &[&[Keyword<Agent>]] = &[&[
    key("messages", "<name> …", ANY, |_, it, args| {
        it.messages.extend_from_slice(args.rest());
        Ok(())
    }),
    key("groups", "<name> …", ANY, |_, it, args| {
        it.groups.extend_from_slice(args.rest());
        Ok(())
    }),
    key("use-backend", "<backend>", ANY, |_, it, args| {
        put(&mut it.engine.backend, args.text("a backend name")?.into())
    }),
    field("option var-prefix", text("<prefix>", "a prefix"), |it| &mut it.engine.prefix),
    variable!("option set-on-error", error),
    variable!("option set-process-time", time),
    variable!("option set-total-time", total_time),
    field("option continue-on-error", SWITCH, |it| &mut it.engine.continue_on_error),
    field("option force-set-var", SWITCH, |it| &mut it.engine.force_set_var),
    field("option send-frag-payload", SWITCH, |it| &mut it.engine.fragments),
    field("option dontlog-normal", SWITCH, |it| &mut it.engine.logs_errors_only),
    key("log", log::ARGUMENTS, ANY, |context, it: &mut Agent, args| {
        log::line(context, args, &mut it.engine.logs.targets, &mut it.log_global)
    })
    .negatable(),
    field("timeout hello", TIMEOUT, |it| &mut it.engine.timeouts[0]),
    field("timeout idle", TIMEOUT, |it| &mut it.engine.timeouts[1]),
    field("timeout processing", TIMEOUT, |it| &mut it.engine.timeouts[2]),
    field("maxconnrate", LIMIT, |it| &mut it.engine.connection_rate),
    field("maxerrrate", LIMIT, |it| &mut it.engine.error_rate),
    field("max-frame-size", range(256, 1 << 20), |it| &mut it.engine.max_frame_size),
    field("option pipelining", SWITCH, |it| &mut it.engine.pipelines),
    key("max-waiting-frames", "<number>", ANY, |_, it, args| {
        put(&mut it.engine.max_waiting_frames, args.number(1..=u32::MAX)? as usize)
    }),
    ignored(&["option async"], ANY)
        .because("an agent must reply on the connection that carried the request"),
    key("register-var-names", "<name> …", ANY, |_, it, args| {
        it.engine.registered.extend(args.rest().iter().map(|word| word.text.as_str().into()));
        Ok(())
    }),
]];

static MESSAGE: &[&[Keyword<Message>]] = &[&[
    key("acl", "<name> <criterion> …", ANY, |context, _, args| {
        let name = args.need("an ACL name")?;
        context.acl(name, args.list())
    }),
    key("args", "[<name>=]<expression> …", ANY, |context, it, args| {
        while let Some(word) = args.word() {
            // The name ends at the first `=`, unless that `=` is inside an expression's parentheses.
            let named = word.text.split_once('=').filter(|(name, _)| !name.contains('('));
            let (name, expression) = named.unwrap_or(("", &word.text));
            let expression = context.expression(&word.with_text(expression))?;
            it.arguments.push((name.to_owned(), expression));
        }
        if it.arguments.len() > 255 {
            return Err(args.missing("at most 255 arguments"));
        }
        Ok(())
    }),
    key("event", "<name> [if|unless <condition>]", ANY, |context, it, args| {
        let names = Event::ALL.map(|event| (event.name(), event));
        let event = args.choice(&names)?;
        let is_response = matches!(event, Event::TcpResponse | Event::HttpResponse);
        let unavailable = if is_response { Needs::REQUEST } else { Needs::empty() };
        it.event = Some((event, context.condition(args)?.map(|it| it.without(unavailable))));
        Ok(())
    }),
]];

static GROUP: &[&[Keyword<Vec<Word>>]] = &[&[key("messages", "<name> …", ANY, |_, it, args| {
    it.extend_from_slice(args.rest());
    Ok(())
})]];

/// A section of an SPOE file, with line numbers.
struct Section {
    head: (usize, Line),
    lines: Vec<(usize, Line)>,
}

/// Loads the file of a filter. `None`: the file is unusable.
pub(crate) fn engine(
    context: &mut Context<'_>,
    filter: &Filter,
    owner: Kind,
    span: Span,
) -> Option<Arc<Engine>> {
    let sections = match sections(context, filter) {
        Ok(sections) => sections,
        Err(fault) => {
            context.findings.push(*fault);
            return None;
        }
    };
    let error = |context: &mut Context<'_>, message: String| {
        let message = format!("[{}] {message}", filter.file.text);
        context.findings.push(Finding::error(Consistency::Undefined, message).at(span, ""));
    };
    let (mut agent, mut messages, mut groups) = (None, Vec::new(), Vec::new());
    // An expression that names no table or proxy refers to the filter's proxy.
    let proxy = context.name.clone();
    for mut section in sections {
        // Parse ACLs first, so that an `event` also sees the `acl` lines below it.
        section.lines.arrange_by_key(|(_, line)| line.words[0].text != "acl");
        let (kind, name) = (&section.head.1.words[0].text, section.head.1.words.get(1));
        let name = name.map_or("", |name| &name.text);
        context.start_section(kind, &proxy);
        match kind.as_str() {
            "spoe-agent" if agent.is_some() => {
                error(context, "only one 'spoe-agent' section is allowed per scope".to_owned());
            }
            "spoe-agent" => {
                let mut draft = new_agent(filter, name);
                lines(AGENT, context, filter, &section, &mut draft);
                agent = Some(draft);
            }
            "spoe-message" => {
                let mut message = Message { name: name.into(), arguments: Vec::new(), event: None };
                lines(MESSAGE, context, filter, &section, &mut message);
                // In a `listen` section a request does not switch to a backend, so the frontend and
                // backend events are the same.
                if let (Kind::Listen, Some((event, _))) = (owner, &mut message.event) {
                    *event = match *event {
                        Event::BackendTcp => Event::FrontendTcp,
                        Event::BackendHttp => Event::FrontendHttp,
                        other => other,
                    };
                }
                messages.push(message);
            }
            _ => {
                let mut names = Vec::new();
                lines(GROUP, context, filter, &section, &mut names);
                groups.push((Named::from(name), names));
            }
        }
    }
    let Some(Agent { mut engine, messages: sent, groups: used, log_global }) = agent else {
        error(context, "no 'spoe-agent' section found".to_owned());
        return None;
    };
    if context.global.version.has(crate::Change::SpoeBackend) {
        engine.fails_fast = true;
        // HAProxy 3.1 and later ignore these settings. Each would let requests bypass the agent.
        (engine.connection_rate, engine.error_rate) = (None, None);
        // `timeout hello`
        engine.timeouts[0] = None;
    }
    if log_global {
        engine.logs.targets.extend(context.global.logs.iter().cloned());
    }
    let named = |context: &mut Context<'_>, names: &[Word]| {
        let mut found = Vec::new();
        for name in names {
            match messages.iter().find(|message| *message.name == *name.text) {
                Some(message) => found.push(message.clone()),
                None => error(context, format!("message '{}' is not defined", name.text)),
            }
        }
        found
    };
    engine.messages = named(context, &sent);
    for name in &used {
        match groups.iter().find(|(group, _)| **group == *name.text) {
            Some((group, names)) => {
                engine.groups.push((Arc::clone(group), named(context, names)));
            }
            None => error(context, format!("group '{}' is not defined", name.text)),
        }
    }
    let options = [&mut engine.error, &mut engine.time, &mut engine.total_time];
    for name in options.into_iter().flatten() {
        name.name = format!("{}.{}", engine.prefix, name.name).into();
    }
    Some(Arc::new(engine))
}

/// An agent with default settings.
fn new_agent(filter: &Filter, name: &str) -> Agent {
    let engine = Engine {
        name: filter.engine.as_ref().map_or(name, |engine| &engine.text).into(),
        agent: name.into(),
        prefix: name.to_owned(),
        fragments: true,
        pipelines: true,
        max_waiting_frames: 20,
        ..Engine::default()
    };
    Agent { engine, messages: Vec::new(), groups: Vec::new(), log_global: false }
}

/// The sections of the engine's scope.
fn sections(context: &mut Context<'_>, filter: &Filter) -> Result<Vec<Section>, Fault> {
    let file = &filter.file;
    let text = context.file(file, &file.text)?;
    let text = String::from_utf8_lossy(&text);
    let text = crate::files::side_files::statements(context.overlay, &file.text, &text);
    let wanted = filter.engine.as_ref().map(|engine| engine.text.as_str());
    let (mut scope, mut sections) = (None, Vec::<Section>::new());
    let mut branches: Vec<Branch> = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let is_directive = line.trim_start().starts_with('.');
        if !is_directive && !is_active(&branches) {
            continue;
        }
        let error = |message: &str| bad(file, format!("[{}:{}] {message}", file.text, at + 1));
        let variable = |name: &str| context.environment.variable(name);
        let mut words: Vec<Word> = lexer::split(line, Span::NOWHERE, &variable)
            .map_err(|(_, message)| error(&message))?
            .iter()
            .map(|word| file.with_text(&*word.text))
            .collect();
        let Some(first) = words.first() else { continue };
        if is_directive {
            let rest: Vec<&str> = words[1..].iter().map(|word| word.text.as_str()).collect();
            match directive(&first.text, &rest.join(" "), file.span, &mut branches, &variable) {
                Some(finding) if finding.class == HaproxyLevel::Alert => {
                    return Err(error(&finding.message));
                }
                Some(finding) if finding.code == Syntax::Version.into() => {
                    context.findings.push(finding.at(file.span, ""));
                }
                _ => {}
            }
            continue;
        }
        if let Some(name) = first.text.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
            scope = Some(name.to_owned());
            continue;
        }
        if scope.as_deref() != wanted {
            continue;
        }
        let prefix = if first.text == "no" && words.len() > 1 { Prefix::No } else { Prefix::None };
        if prefix == Prefix::No {
            words.remove(0);
        }
        let starts_section =
            ["spoe-agent", "spoe-message", "spoe-group"].contains(&&*words[0].text);
        let line = (at + 1, Line { words, prefix });
        if starts_section {
            if line.1.words.len() < 2 {
                return Err(error("a section without a name"));
            }
            sections.push(Section { head: line, lines: Vec::new() });
        } else {
            let section =
                sections.last_mut().ok_or_else(|| error("a line before the first section"))?;
            section.lines.push(line);
        }
    }
    if !branches.is_empty() {
        return Err(bad(file, format!("[{}] '.if' without '.endif'", file.text)));
    }
    Ok(sections)
}

/// Parses the lines of a section, and adds the file name and line number to their findings.
fn lines<T>(
    table: &'static [&'static [Keyword<T>]],
    context: &mut Context<'_>,
    filter: &Filter,
    section: &Section,
    target: &mut T,
) {
    let (kind, name) = (&section.head.1.words[0].text, &section.head.1.words[1].text);
    for (number, line) in &section.lines {
        let before = context.findings.len();
        apply(table, SectionInfo { bit: ANY, section: kind, name }, context, target, line);
        for finding in &mut context.findings[before..] {
            finding.message = format!("[{}:{number}] {}", filter.file.text, finding.message);
        }
    }
}

/// Checks that an agent's backend exists and is not in `mode http`. `http` is `None` if the backend does not exist.
pub(crate) fn check(context: &mut Context<'_>, engine: &Engine, http: Option<bool>, span: Span) {
    let name = &engine.backend;
    let message = match http {
        Some(false) => return,
        Some(true) => {
            format!("backend '{name}' of the agent '{}' must not be in mode http", engine.agent)
        }
        None if name.is_empty() => format!("the agent '{}' has no 'use-backend'", engine.agent),
        None => format!("unknown backend '{name}' of the agent '{}'", engine.agent),
    };
    context.findings.push(Finding::error(Consistency::Undefined, message).at(span, ""));
}

/// The keywords of `spoe-agent`, `spoe-message` and `spoe-group`, for the reference.
pub(crate) fn reference() -> [Vec<Entry>; 3] {
    [entries(AGENT, None, &[]), entries(MESSAGE, None, &[]), entries(GROUP, None, &[])]
}
