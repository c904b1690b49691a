//! Keyword tables. A row defines a keyword completely: its name, the sections that allow it, its arguments, and the
//! function that stores it in the model.

pub(crate) mod reason;

use findings::source::Span;
use findings::{Severity, meant};
use rustc_hash::FxHashMap;

use crate::arguments::{Args, Fault, no_effect};
use crate::context::Context;
use crate::diagnostics::{Finding, Usage};
use crate::lexer::Word;
use crate::reader::{Line, Prefix};
use crate::reference::Support;
use crate::value::{Field, Value};

/// Sections and lines in which keywords stand, as bits.
pub(crate) mod place {
    pub(crate) const DEFAULTS: u8 = 1;
    pub(crate) const FRONTEND: u8 = 2;
    pub(crate) const LISTEN: u8 = 4;
    pub(crate) const BACKEND: u8 = 8;
    /// Everywhere.
    pub(crate) const ANY: u8 = 0xff;
    /// `defaults` and proxies.
    pub(crate) const ALL: u8 = DEFAULTS | FRONTEND | LISTEN | BACKEND;
    /// Where clients come in.
    pub(crate) const FRONT: u8 = DEFAULTS | FRONTEND | LISTEN;
    /// Where servers are.
    pub(crate) const BACK: u8 = DEFAULTS | LISTEN | BACKEND;
    /// Not in `defaults`.
    pub(crate) const OWN: u8 = !DEFAULTS;
}

/// Puts the arguments of a keyword into the model.
pub(crate) type Read<T> = fn(&mut Context<'_>, &mut T, &mut Args<'_>) -> Result<(), Fault>;

/// A field of `T`.
pub(crate) type Target<T> = fn(&mut T) -> &mut dyn Field;

/// What becomes of a keyword.
pub(crate) enum Handling<T: 'static> {
    /// Its value goes into a field.
    Field(Target<T>, Value),
    /// It is more than a value for a field.
    Read(Read<T>),
    /// It is known, and has no effect here.
    Ignored,
    /// It was dealt with while the text was read.
    Done,
}

/// One row.
pub(crate) struct Keyword<T: 'static> {
    /// One or two words.
    pub(crate) name: &'static str,
    /// Or one of these, all of which have the rest of the row in common.
    pub(crate) others: &'static [&'static str],
    /// Its arguments, for people. Those of a field follow from its [`Value`].
    pub(crate) arguments: &'static str,
    /// Where it may stand.
    pub(crate) places: u8,
    /// `no` and `default` may stand before it.
    pub(crate) negatable: bool,
    /// What becomes of it.
    pub(crate) with: Handling<T>,
    /// What the keyword reference says about it.
    pub(crate) support: Support,
}

impl<T> Keyword<T> {
    /// All names of the row.
    pub(crate) fn names(&self) -> impl Iterator<Item = &'static str> {
        std::iter::once(self.name).chain(self.others.iter().copied()).filter(|it| !it.is_empty())
    }

    /// `no` and `default` may stand before it.
    pub(crate) const fn negatable(mut self) -> Self {
        self.negatable = true;
        self
    }

    /// It has these names too.
    pub(crate) const fn also(mut self, others: &'static [&'static str]) -> Self {
        self.others = others;
        self
    }

    /// Why it has no effect. The warning and the reference show the reason.
    pub(crate) const fn because(self, reason: &'static str) -> Self {
        self.with_support(Support::NoEffect(reason))
    }

    /// An exception or addition that the reference shows.
    pub(crate) const fn note(self, text: &'static str) -> Self {
        self.with_support(Support::Note(text))
    }

    /// Sets what the reference says about it.
    pub(crate) const fn with_support(mut self, support: Support) -> Self {
        self.support = support;
        self
    }

    /// The warning that it has no effect. `written`: the keyword as the message names it.
    pub(crate) fn warning(&self, written: &str, place: Span) -> Finding {
        match self.support {
            Support::NoEffect(reason) => no_effect(written, place).help(reason),
            _ => no_effect(written, place),
        }
    }
}

/// A keyword whose value goes into a field, whatever section it stands in.
pub(crate) const fn field<T>(name: &'static str, value: Value, target: Target<T>) -> Keyword<T> {
    field_in(name, place::ANY, value, target)
}

/// A keyword of some sections whose value goes into a field.
pub(crate) const fn field_in<T>(
    name: &'static str,
    places: u8,
    value: Value,
    target: Target<T>,
) -> Keyword<T> {
    let negatable = value.is_switch();
    let with = Handling::Field(target, value);
    Keyword { name, others: &[], arguments: "", places, negatable, with, support: Support::Full }
}

/// A keyword with arguments of its own kind.
pub(crate) const fn key<T>(
    name: &'static str,
    arguments: &'static str,
    places: u8,
    read: Read<T>,
) -> Keyword<T> {
    Keyword {
        name,
        others: &[],
        arguments,
        places,
        negatable: false,
        with: Handling::Read(read),
        support: Support::Full,
    }
}

/// The reason of a keyword without effect whose row gives none.
const UNIMPLEMENTED: Support = Support::NoEffect("Standfast does not implement it");

/// Keywords that are known and have no effect here.
pub(crate) const fn ignored<T>(others: &'static [&'static str], places: u8) -> Keyword<T> {
    Keyword {
        name: "",
        others,
        arguments: "…",
        places,
        negatable: true,
        with: Handling::Ignored,
        support: UNIMPLEMENTED,
    }
}

/// Keywords that were dealt with while the text was read.
pub(crate) const fn done<T>(others: &'static [&'static str], places: u8) -> Keyword<T> {
    Keyword {
        name: "",
        others,
        arguments: "…",
        places,
        negatable: false,
        with: Handling::Done,
        support: Support::Full,
    }
}

/// Names of a table's keywords, and whether they are acted on.
pub(crate) fn names<T>(table: Table<T>) -> Vec<(&'static str, bool)> {
    let all = table.iter().copied().flatten().flat_map(|row| {
        let acted_on = !matches!(row.with, Handling::Ignored);
        row.names().map(move |name| (name, acted_on))
    });
    all.collect()
}

/// The table of a kind of section, in parts.
pub(crate) type Table<T> = &'static [&'static [Keyword<T>]];

/// Where a table is used: for messages.
#[derive(Clone, Copy)]
pub(crate) struct SectionInfo<'a> {
    /// The bit of [`place`].
    pub(crate) place: u8,
    /// `global`, `frontend`, …
    pub(crate) section: &'a str,
    /// The section's name.
    pub(crate) name: &'a str,
}

/// Where the keywords of each table stand, by its address: every line of a file asks.
#[derive(Default)]
pub(crate) struct Indexes(FxHashMap<usize, Index>);

/// Part and row of a keyword with its name, by its words; the second may be missing.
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

/// The row of a keyword, and the name in it. `second`: the next word on its line, if it may belong to it.
fn find<T>(
    table: Table<T>,
    indexes: &mut Indexes,
    first: &str,
    second: &str,
) -> Option<(&'static Keyword<T>, &'static str)> {
    let index: &FxHashMap<(&str, &str), _> =
        indexes.0.entry(table.as_ptr().addr()).or_insert_with(|| index(table));
    let found = [index.get(&(first, "")), index.get(&(first, second))];
    let (part, row, name) = *found.into_iter().flatten().min()?;
    Some((&table[part][row], name))
}

/// Reads a line by a table. What is wrong with it goes to the findings.
pub(crate) fn apply<T>(
    table: Table<T>,
    site: SectionInfo<'_>,
    context: &mut Context<'_>,
    target: &mut T,
    line: &Line,
) {
    if context.findings.is_stopped() {
        return;
    }
    let first = line.words.first().map_or("", |word| &word.text);
    let second = line.words.get(1).map_or("", |word| &word.text);
    let Some((row, name)) = find(table, &mut context.indexes, first, second) else {
        let finding = unknown(table, site, &line.words);
        context.findings.push(finding);
        return;
    };
    let length = 1 + usize::from(name.contains(' '));
    let head = line.words[0].place.to(line.words[length - 1].place);
    if row.places & site.place == 0 {
        context.findings.push(misplaced(name, site, head));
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
    if site.section == "global"
        && let Some(first) = FIRST.iter().find(|first| first.contains(&name))
    {
        if context.said.contains(&first[0]) {
            let message = format!("'{name}' already specified. Continuing");
            context.findings.push(Finding::warning(Usage::Value, message).at(head, ""));
            return;
        }
        context.said.push(first[0]);
    }
    let mut args = Args::new(name, head, &line.words[length..], line.prefix);
    match row.with {
        Handling::Done => {}
        Handling::Ignored if line.prefix == Prefix::No => {}
        Handling::Ignored => context.findings.push(row.warning(name, head)),
        Handling::Field(field, value) => {
            let field = field(target);
            let result = field.set(context, &mut args, value);
            let result = result.and_then(|()| end(&mut args, site, || field.form(value)));
            context.report(args, result);
        }
        Handling::Read(read) => {
            let result = read(context, target, &mut args);
            let result = result.and_then(|()| end(&mut args, site, || row.arguments.to_owned()));
            context.report(args, result);
        }
    }
}

/// Keywords of `global` of which the first line counts, with their other names: of all others it is the last.
const FIRST: &[&[&str]] = &[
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

/// Keywords behind whose arguments HAProxy does not look: `stats realm HAProxy Statistics` works.
const OPEN: &[&str] = &[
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

/// Sections in which that is so for all keywords.
const OPEN_SECTIONS: &[&str] = &["mailers", "resolvers", "ring"];

/// Nothing may be left; `form`: what may stand here, for people.
fn end(
    args: &mut Args<'_>,
    site: SectionInfo<'_>,
    form: impl FnOnce() -> String,
) -> Result<(), Fault> {
    // An empty word ends the line, unless a rule would lose its condition by that.
    if !args.has_condition() && !args.goes_on() {
        return Ok(());
    }
    match args.end(form) {
        Err(fault)
            if OPEN.contains(&args.keyword.as_str()) || OPEN_SECTIONS.contains(&site.section) =>
        {
            let severity = Severity::Warning;
            args.warnings.push(Finding { severity, class: severity.into(), ..*fault });
            Ok(())
        }
        result => result,
    }
}

pub(crate) fn misplaced(keyword: &str, site: SectionInfo<'_>, head: Span) -> Finding {
    let (section, name) = (site.section, site.name);
    let word = keyword.strip_prefix("option ").unwrap_or(keyword);
    if site.place == place::DEFAULTS {
        let message = format!("'{word}' not allowed in 'defaults' section");
        return Finding::error(Usage::Misplaced, message).at(head, "");
    }
    let lacks = if site.place == place::FRONTEND { "backend" } else { "frontend" };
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

fn unknown<T>(table: Table<T>, site: SectionInfo<'_>, words: &[Word]) -> Finding {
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
        let message = format!("unknown keyword '{}' in '{}' section", word.text, site.section);
        return similar(message, word, firsts);
    }
    match words.get(1) {
        None => {
            let message = format!("'{}' expects one of {}", word.text, listed(&seconds));
            Finding::error(Usage::Arguments, message).at(word.place, "")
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

/// An unknown word, with the one that was meant.
pub(crate) fn similar<'a>(
    message: String,
    word: &Word,
    known: impl IntoIterator<Item = &'a str>,
) -> Finding {
    match meant::guess(&word.text, known) {
        Some(close) => {
            let message = format!("{message}; did you mean '{}' maybe ?", close.word);
            let finding = Finding::error(Usage::Unknown, message).at(word.place, "");
            finding.suggest_guess(word.place, close)
        }
        None => Finding::error(Usage::Unknown, message).at(word.place, ""),
    }
}

/// Likewise, for names that people give: one of a similar name may be missing.
pub(crate) fn similar_name<'a>(
    message: String,
    word: &Word,
    known: impl IntoIterator<Item = &'a str>,
) -> Finding {
    similar(message, word, known).unsure()
}

/// `'a', 'b' and 'c'`
pub(crate) fn listed(words: &[&str]) -> String {
    match words {
        [] => String::new(),
        [one] => format!("'{one}'"),
        [first @ .., last] => format!("'{}' and '{last}'", first.join("', '")),
    }
}

/// So many options are listed for who wrote another one.
const FEW: usize = 16;

/// Reads options that follow each other on one line: those of `bind`, `server`, `stats socket`.
/// `what` begins messages, as in `'bind :80' in section 'frontend'`.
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
        let found = find(table, &mut context.indexes, name, "");
        let found = found.filter(|(row, _)| inside.is_empty() || row.arguments.starts_with('('));
        let Some((row, _)) = found else {
            let names: Vec<&str> = table.iter().copied().flatten().map(|row| row.name).collect();
            let message = format!("{what} : unknown keyword '{}'", word.text);
            let finding = similar(message, word, names.iter().copied());
            return Err(Box::new(match names.len() {
                ..=FEW => finding.help(format!("valid keywords: {}", listed(&names))),
                _ => finding,
            }));
        };
        args.begin(if inside.is_empty() { row.name } else { &word.text }, word.place);
        match row.with {
            Handling::Field(field, value) => field(target).set(context, args, value)?,
            Handling::Read(read) => read(context, target, args)?,
            Handling::Ignored | Handling::Done => {
                // The column of arguments tells how many words belong to it.
                for _ in 0..row.arguments.split_whitespace().count() {
                    args.need("an argument")?;
                }
                context.findings.push(row.warning(row.name, word.place));
            }
        }
    }
    Ok(())
}

/// An option without effect here, with its arguments.
pub(crate) const fn ignored_option<T>(name: &'static str, arguments: &'static str) -> Keyword<T> {
    Keyword {
        name,
        others: &[],
        arguments,
        places: place::ANY,
        negatable: false,
        with: Handling::Ignored,
        support: UNIMPLEMENTED,
    }
}

/// An option that is acted on.
pub(crate) const fn option<T>(
    name: &'static str,
    arguments: &'static str,
    read: Read<T>,
) -> Keyword<T> {
    key(name, arguments, place::ANY, read)
}
