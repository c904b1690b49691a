//! Keyword tables. A row defines a keyword completely: its name, the sections that allow it, its arguments, and the
//! function that stores it in the model.

pub(crate) mod address;
pub(crate) mod arguments;
pub(crate) mod context;
pub(crate) mod reason;
pub mod reference;
pub(crate) mod value;

use std::cell::RefCell;

use findings::source::Span;
use findings::{Severity, meant};
use rustc_hash::FxHashMap;

use self::arguments::{Args, Fault, no_effect};
use self::context::Context;
use self::reference::Support;
use self::value::{Field, Value};
use crate::diagnostics::{Finding, Usage};
use crate::syntax::lexer::Word;
use crate::syntax::reader::{Line, Prefix};

/// The sections that allow a keyword, as bits.
pub(crate) mod allowed_in {
    pub(crate) const DEFAULTS: u8 = 1;
    pub(crate) const FRONTEND: u8 = 2;
    pub(crate) const LISTEN: u8 = 4;
    pub(crate) const BACKEND: u8 = 8;
    /// Everywhere.
    pub(crate) const ANY: u8 = 0xff;
    /// `defaults` and proxies.
    pub(crate) const ALL: u8 = DEFAULTS | FRONTEND | LISTEN | BACKEND;
    /// Sections with frontend capability.
    pub(crate) const FRONT: u8 = DEFAULTS | FRONTEND | LISTEN;
    /// Sections with backend capability.
    pub(crate) const BACK: u8 = DEFAULTS | LISTEN | BACKEND;
    /// Not in `defaults`.
    pub(crate) const OWN: u8 = !DEFAULTS;
}

/// Puts the arguments of a keyword into the model.
pub(crate) type Read<T> = fn(&mut Context<'_>, &mut T, &mut Args<'_>) -> Result<(), Fault>;

/// A field of `T`.
pub(crate) type Target<T> = fn(&mut T) -> &mut dyn Field;

/// How a keyword is handled.
pub(crate) enum Handling<T: 'static> {
    /// The value is stored in a field.
    Field(Target<T>, Value),
    /// A function parses the arguments.
    Read(Read<T>),
    /// The keyword is accepted but has no effect.
    Ignored,
    /// The reader has already handled the keyword, or nothing needs to be done.
    Done,
}

pub(crate) struct Keyword<T: 'static> {
    /// The keyword: one or two words.
    pub(crate) name: &'static str,
    /// Other keywords that share this row.
    pub(crate) others: &'static [&'static str],
    /// The usage text. That of a field is derived from its [`Value`].
    pub(crate) arguments: &'static str,
    /// The sections or rule sets that allow the keyword, as bits.
    pub(crate) allowed_in: u8,
    /// Whether `no` or `default` may precede the keyword.
    pub(crate) negatable: bool,
    pub(crate) with: Handling<T>,
    /// The keyword's status in the reference.
    pub(crate) support: Support,
}

impl<T> Keyword<T> {
    /// All names of the row.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.others.iter().copied()).filter(|it| !it.is_empty())
    }

    /// Allows `no` or `default` before the keyword.
    pub(crate) const fn negatable(mut self) -> Self {
        self.negatable = true;
        self
    }

    /// Adds aliases.
    pub(crate) const fn also(mut self, others: &'static [&'static str]) -> Self {
        self.others = others;
        self
    }

    /// Sets the reason why the keyword has no effect. The warning and the reference show it.
    pub(crate) const fn because(self, reason: &'static str) -> Self {
        self.with_support(Support::NoEffect(reason))
    }

    /// An exception or addition that the reference shows.
    pub(crate) const fn note(self, text: &'static str) -> Self {
        self.with_support(Support::Note(text))
    }

    /// Sets the keyword's status in the reference.
    pub(crate) const fn with_support(mut self, support: Support) -> Self {
        self.support = support;
        self
    }

    /// The warning that the keyword has no effect. `written` is its name in the message.
    pub(crate) fn warning(&self, written: &str, span: Span) -> Finding {
        match self.support {
            Support::NoEffect(reason) => no_effect(written, span).help(reason),
            _ => no_effect(written, span),
        }
    }
}

/// A keyword that sets a field, and is allowed in any section that uses the table.
pub(crate) const fn field<T>(name: &'static str, value: Value, target: Target<T>) -> Keyword<T> {
    field_in(name, allowed_in::ANY, value, target)
}

/// A keyword that sets a field, and is allowed only in some sections.
pub(crate) const fn field_in<T>(
    name: &'static str,
    allowed_in: u8,
    value: Value,
    target: Target<T>,
) -> Keyword<T> {
    let negatable = value.is_switch();
    let with = Handling::Field(target, value);
    Keyword {
        name,
        others: &[],
        arguments: "",
        allowed_in,
        negatable,
        with,
        support: Support::Full,
    }
}

/// A keyword with its own argument parser.
pub(crate) const fn key<T>(
    name: &'static str,
    arguments: &'static str,
    allowed_in: u8,
    read: Read<T>,
) -> Keyword<T> {
    Keyword {
        name,
        others: &[],
        arguments,
        allowed_in,
        negatable: false,
        with: Handling::Read(read),
        support: Support::Full,
    }
}

/// The default reason for a keyword that has no effect.
const UNIMPLEMENTED: Support = Support::NoEffect("Standfast does not implement it");

/// Keywords that are accepted but have no effect.
pub(crate) const fn ignored<T>(others: &'static [&'static str], allowed_in: u8) -> Keyword<T> {
    Keyword {
        name: "",
        others,
        arguments: "…",
        allowed_in,
        negatable: true,
        with: Handling::Ignored,
        support: UNIMPLEMENTED,
    }
}

/// Keywords that the reader has already handled, or that need no handling.
pub(crate) const fn done<T>(others: &'static [&'static str], allowed_in: u8) -> Keyword<T> {
    Keyword {
        name: "",
        others,
        arguments: "…",
        allowed_in,
        negatable: false,
        with: Handling::Done,
        support: Support::Full,
    }
}

/// The names of a table's keywords, each with whether it has an effect.
pub(crate) fn names<T>(table: Table<T>) -> Vec<(&'static str, bool)> {
    let all = table.iter().copied().flatten().flat_map(|row| {
        let acted_on = !matches!(row.with, Handling::Ignored);
        row.names().map(move |name| (name, acted_on))
    });
    all.collect()
}

/// The keyword table of a section type, in parts.
pub(crate) type Table<T> = &'static [&'static [Keyword<T>]];

/// The section in which a table is used, for messages.
#[derive(Clone, Copy)]
pub(crate) struct SectionInfo<'a> {
    /// The section's bit in [`allowed_in`].
    pub(crate) bit: u8,
    /// `global`, `frontend`, …
    pub(crate) section: &'a str,
    pub(crate) name: &'a str,
}

thread_local! {
    /// The index of each table, by the table's address. Every line of a file needs a lookup, and so does `add server`.
    static INDEXES: RefCell<FxHashMap<usize, Index>> = RefCell::default();
}

/// Maps the words of a keyword to its part, row and name. The second word may be empty.
type Index = FxHashMap<(&'static str, &'static str), (usize, usize, &'static str)>;

fn index<T>(table: Table<T>) -> Index {
    let mut index = Index::default();
    for (part, rows) in table.iter().enumerate() {
        for (at, row) in rows.iter().enumerate() {
            for name in row.names() {
                index.entry(name.split_once(' ').unwrap_or((name, ""))).or_insert((part, at, name));
            }
        }
    }
    index
}

/// Finds the row of a keyword, and the name that matched. `second` is the next word, if it can be part of the keyword.
pub(crate) fn find<T>(
    table: Table<T>,
    first: &str,
    second: &str,
) -> Option<(&'static Keyword<T>, &'static str)> {
    let (part, row, name) = INDEXES.with_borrow_mut(|all| {
        let index: &FxHashMap<(&str, &str), _> =
            all.entry(table.as_ptr().addr()).or_insert_with(|| index(table));
        [index.get(&(first, "")), index.get(&(first, second))].into_iter().flatten().min().copied()
    })?;
    Some((&table[part][row], name))
}

/// Parses a line with a table, and records any findings.
pub(crate) fn apply<T>(
    table: Table<T>,
    info: SectionInfo<'_>,
    context: &mut Context<'_>,
    target: &mut T,
    line: &Line,
) {
    if context.findings.is_stopped() {
        return;
    }
    let first = line.words.first().map_or("", |word| &word.text);
    let second = line.words.get(1).map_or("", |word| &word.text);
    let Some((row, name)) = find(table, first, second) else {
        let finding = unknown(table, info, &line.words);
        context.findings.push(finding);
        return;
    };
    let length = 1 + usize::from(name.contains(' '));
    let head = line.words[0].span.to(line.words[length - 1].span);
    if row.allowed_in & info.bit == 0 {
        context.findings.push(misplaced(name, info, head));
        return;
    }
    if line.prefix != Prefix::None && !row.negatable {
        let message = match name.strip_prefix("option ") {
            Some(option) => format!("negation/default is not supported for option '{option}'"),
            None => "negation/default currently supported only for options, log, busy-polling, \
                     set-dumpable, strict-limits, insecure-fork-wanted and numa-cpu-mapping"
                .to_owned(),
        };
        context.findings.push(Finding::error(Usage::Arguments, message).at(head, ""));
        return;
    }
    if info.section == "global"
        && let Some(first) = FIRST_WINS.iter().find(|first| first.contains(&name))
    {
        if context.seen_keywords.contains(&first[0]) {
            let message = format!("'{name}' already specified. Continuing");
            context.findings.push(Finding::warning(Usage::Value, message).at(head, ""));
            return;
        }
        context.seen_keywords.push(first[0]);
    }
    let mut args = Args::new(name, head, &line.words[length..], line.prefix);
    match row.with {
        Handling::Done => {}
        Handling::Ignored if line.prefix == Prefix::No => {}
        Handling::Ignored => context.findings.push(row.warning(name, head)),
        Handling::Field(field, value) => {
            let field = field(target);
            let result = field.set(context, &mut args, value);
            let result = result.and_then(|()| end(&mut args, info, || field.usage(value)));
            context.report(args, result);
        }
        Handling::Read(read) => {
            let result = read(context, target, &mut args);
            let result = result.and_then(|()| end(&mut args, info, || row.arguments.to_owned()));
            context.report(args, result);
        }
    }
}

/// The `global` keywords for which the first line wins, each with its aliases. For all others the last line wins.
const FIRST_WINS: &[&[&str]] = &[
    &["chroot"],
    &["cluster-secret"],
    &["fd-hard-limit"],
    &["group", "gid"],
    &["log-send-hostname"],
    &["maxconn"],
    &["maxconnrate"],
    &["maxpipes"],
    &["maxsessrate"],
    &["maxsslrate"],
    &["pidfile"],
    &["server-state-base"],
    &["server-state-file"],
    &["spread-checks"],
    &["tune.maxaccept"],
    &["ulimit-n"],
    &["user", "uid"],
];

/// The keywords whose extra arguments HAProxy ignores: `stats realm HAProxy Statistics` is valid.
const LENIENT: &[&str] = &[
    "balance",
    "capture cookie",
    "clitcpka-cnt",
    "clitcpka-idle",
    "clitcpka-intvl",
    "close-spread-time",
    "compression offload",
    "declare capture",
    "default-path",
    "dynamic-cookie-key",
    "email-alert from",
    "email-alert level",
    "email-alert mailers",
    "email-alert myhostname",
    "email-alert to",
    "errorfile",
    "errorloc",
    "errorloc302",
    "errorloc303",
    "grace",
    "hard-stop-after",
    "hash-balance-factor",
    "hash-type",
    "http-send-name-header",
    "load-server-state-from-file",
    "log-send-hostname",
    "log-tag",
    "max-keep-alive-queue",
    "max-session-srv-conns",
    "option httpslog",
    "option redispatch",
    "persist",
    "rate-limit sessions",
    "server-state-base",
    "server-state-file",
    "set-var",
    "srvtcpka-cnt",
    "srvtcpka-idle",
    "srvtcpka-intvl",
    "ssl-load-extra-del-ext",
    "ssl-skip-self-issued-ca",
    "stats auth",
    "stats enable",
    "stats hide-version",
    "stats maxconn",
    "stats realm",
    "stats refresh",
    "stats scope",
    "stats show-legends",
    "stats show-node",
    "stats timeout",
    "stats uri",
    "tcp-request inspect-delay",
    "tcp-response inspect-delay",
    "tune.lua.forced-yield",
    "tune.lua.maxmem",
    "tune.lua.service-timeout",
    "tune.lua.session-timeout",
    "tune.lua.task-timeout",
    "tune.vars.check-max-size",
    "tune.vars.global-max-size",
    "tune.vars.proc-max-size",
    "tune.vars.reqres-max-size",
    "tune.vars.sess-max-size",
    "tune.vars.txn-max-size",
    "unique-id-header",
];

/// The sections in which HAProxy ignores the extra arguments of every keyword.
const LENIENT_SECTIONS: &[&str] = &["mailers", "resolvers", "ring"];

/// Reports extra arguments. `usage` returns the usage text.
fn end(
    args: &mut Args<'_>,
    info: SectionInfo<'_>,
    usage: impl FnOnce() -> String,
) -> Result<(), Fault> {
    // An empty word ends the line, unless that would drop a rule's condition.
    if !args.has_condition() && !args.has_more() {
        return Ok(());
    }
    match args.end(usage) {
        Err(fault)
            if LENIENT.contains(&args.keyword.as_str())
                || LENIENT_SECTIONS.contains(&info.section) =>
        {
            let severity = Severity::Warning;
            args.warnings.push(Finding { severity, class: severity.into(), ..*fault });
            Ok(())
        }
        result => result,
    }
}

pub(crate) fn misplaced(keyword: &str, info: SectionInfo<'_>, head: Span) -> Finding {
    let (section, name) = (info.section, info.name);
    let word = keyword.strip_prefix("option ").unwrap_or(keyword);
    if info.bit == allowed_in::DEFAULTS {
        let message = format!("'{word}' not allowed in 'defaults' section");
        return Finding::error(Usage::Misplaced, message).at(head, "");
    }
    let lacks = if info.bit == allowed_in::FRONTEND { "backend" } else { "frontend" };
    if ["server", "default-server", "server-template"].contains(&keyword) {
        let message =
            format!("'{word}' not allowed because {section} '{name}' has no {lacks} capability");
        return Finding::error(Usage::Misplaced, message).at(head, "");
    }
    let message = format!("'{word}' ignored because {section} '{name}' has no {lacks} capability");
    let finding = Finding::warning(Usage::Misplaced, message).at(head, "");
    match keyword {
        "fullconn" => finding.help("Maybe you want 'maxconn' instead ?"),
        "maxconn" => finding.help("Maybe you want 'fullconn' instead ?"),
        _ => finding,
    }
}

fn unknown<T>(table: Table<T>, info: SectionInfo<'_>, words: &[Word]) -> Finding {
    let word = &words[0];
    let seconds: Vec<&str> = table
        .iter()
        .copied()
        .flatten()
        .flat_map(Keyword::names)
        .filter_map(|name| name.split_once(' '))
        .filter_map(|(one, two)| (one == word.text).then_some(two))
        .collect();
    if seconds.is_empty() {
        let names = table.iter().copied().flatten().flat_map(Keyword::names);
        let firsts = names.map(|name| name.split(' ').next().unwrap_or_default());
        let message = format!("unknown keyword '{}' in '{}' section", word.text, info.section);
        return similar(message, word, firsts);
    }
    match words.get(1) {
        None => {
            let message = format!("'{}' expects one of {}", word.text, listed(&seconds));
            Finding::error(Usage::Arguments, message).at(word.span, "")
        }
        Some(second) if word.text == "option" => {
            similar(format!("unknown option '{}'", second.text), second, seconds)
        }
        Some(second) => {
            let message =
                format!("'{}' supports {} (got '{}')", word.text, listed(&seconds), second.text);
            similar(message, second, seconds)
        }
    }
}

/// The error for an unknown word, with a suggestion if a known word is similar. The word then counts as a misspelt
/// name rather than a value, so logs may quote it.
pub(crate) fn similar<'a>(
    message: String,
    word: &Word,
    known: impl IntoIterator<Item = &'a str>,
) -> Finding {
    let known: Vec<&str> = known.into_iter().collect();
    let quoted: Vec<&str> = known.iter().copied().filter(|it| message.contains(it)).collect();
    let finding = match meant::guess(&word.text, known) {
        Some(close) => {
            let message = format!("{message}; did you mean '{}' maybe ?", close.word);
            let finding = Finding::error(Usage::Unknown, message).at(word.span, "");
            finding.suggest_guess(word.span, close).naming(&word.text)
        }
        None => Finding::error(Usage::Unknown, message).at(word.span, ""),
    };
    quoted.into_iter().fold(finding, Finding::naming)
}

/// Like [`similar`], for user-defined names. The suggestion is uncertain, because the definition may simply be missing.
pub(crate) fn similar_name<'a>(
    message: String,
    word: &Word,
    known: impl IntoIterator<Item = &'a str>,
) -> Finding {
    similar(message, word, known).needs_review().naming(&word.text)
}

/// `'a', 'b' and 'c'`
pub(crate) fn listed(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [one] => format!("'{one}'"),
        [first @ .., last] => format!("'{}' and '{last}'", first.join("', '")),
    }
}

/// The error for an unknown option lists the valid ones if there are at most this many.
const MAX_LISTED: usize = 16;

/// Parses a sequence of options on one line, such as `bind`, `server` or `stats socket`. `what` is
/// the prefix of messages, as in `'bind :80' in section 'frontend'`.
pub(crate) fn options<T>(
    table: Table<T>,
    what: &str,
    context: &mut Context<'_>,
    target: &mut T,
    args: &mut Args<'_>,
) -> Result<(), Fault> {
    while let Some(word) = args.word_of_list() {
        // `set-proxy-v2-tlv-fmt(0xE0)` has an argument in its name.
        let (name, inside) = word.text.split_at(word.text.find('(').unwrap_or(word.text.len()));
        let found = find(table, name, "");
        let found = found.filter(|(row, _)| inside.is_empty() || row.arguments.starts_with('('));
        let Some((row, _)) = found else {
            let names: Vec<&str> = table.iter().copied().flatten().map(|row| row.name).collect();
            let message = format!("{what} : unknown keyword '{}'", word.text);
            let finding = similar(message, word, names.iter().copied());
            return Err(Box::new(match names.len() {
                ..=MAX_LISTED => finding.help(format!("valid keywords: {}", listed(&names))),
                _ => finding,
            }));
        };
        args.start_keyword(if inside.is_empty() { row.name } else { &word.text }, word.span);
        match row.with {
            Handling::Field(field, value) => field(target).set(context, args, value)?,
            Handling::Read(read) => read(context, target, args)?,
            Handling::Ignored | Handling::Done => {
                // The usage text has one word for each argument to skip.
                for _ in 0..row.arguments.split_whitespace().count() {
                    args.need("an argument")?;
                }
                context.findings.push(row.warning(row.name, word.span));
            }
        }
    }
    Ok(())
}

/// An option that is accepted but has no effect, with its usage text.
pub(crate) const fn ignored_option<T>(name: &'static str, arguments: &'static str) -> Keyword<T> {
    Keyword {
        name,
        others: &[],
        arguments,
        allowed_in: allowed_in::ANY,
        negatable: false,
        with: Handling::Ignored,
        support: UNIMPLEMENTED,
    }
}

/// An option with its own argument parser.
pub(crate) const fn option<T>(
    name: &'static str,
    arguments: &'static str,
    read: Read<T>,
) -> Keyword<T> {
    key(name, arguments, allowed_in::ANY, read)
}
