//! `vrrp_script`, `vrrp_track_process`, `track_file`, and the lists that refer to them.

use findings::meant::closest;
use findings::source::Span;
use rustc_hash::FxHashMap;
use smol_str::SmolStr;

use super::context::{Context, Words, Written, parse_integer};
use super::literal::after_sign;
use super::server_group;
use super::slot::{Read, Slot};
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::{BlockId, Keyword, Value};
use crate::model::track::{InitFile, ParamMatch};
use crate::model::{
    Family, Instance, Name, NotCompared, Origins, TrackFile, TrackProcess, TrackScript, Tracked,
    VirtualServerGroup, Weight,
};
use crate::tree::{Item, Token};

/// The kinds of block that can be referred to by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    Script,
    File,
    Process,
    Bfd,
    Instance,
    Group,
}

impl Kind {
    pub(super) const fn keyword(self) -> &'static str {
        match self {
            Self::Script => "vrrp_script",
            Self::File => "track_file",
            Self::Process => "vrrp_track_process",
            Self::Bfd => "bfd_instance",
            Self::Instance => "vrrp_instance",
            Self::Group => "virtual_server_group",
        }
    }
}

/// A defined name, with the weight that references to it inherit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Definition {
    pub(super) span: Span,
    pub(crate) weight: Weight,
}

/// The names that have been defined so far, and all that the file defines anywhere.
#[derive(Default)]
pub(crate) struct Names {
    seen: FxHashMap<(Kind, SmolStr), Definition>,
    anywhere: FxHashMap<(Kind, SmolStr), Span>,
    /// Named blocks that are invalid.
    invalid: FxHashMap<(Kind, SmolStr), Span>,
    /// The family of each virtual server group that has one.
    families: FxHashMap<SmolStr, Family>,
    /// BFD sessions that report to VRRP only, not to checkers.
    pub(super) vrrp_only_sessions: FxHashMap<SmolStr, Span>,
}

impl Names {
    /// Collects all top-level definitions.
    pub(super) fn scan(items: &[Item]) -> Self {
        let mut names = Self::default();
        for item in items {
            let kind = match &*item.keyword {
                "vrrp_script" => Kind::Script,
                "track_file" | "vrrp_track_file" => Kind::File,
                "vrrp_track_process" => Kind::Process,
                "bfd_instance" => Kind::Bfd,
                "vrrp_instance" => Kind::Instance,
                "virtual_server_group" => Kind::Group,
                _ => continue,
            };
            if let Some(name) = item.args.first() {
                names.anywhere.entry((kind, name.text.clone())).or_insert(name.span);
            }
        }
        names
    }

    pub(super) fn defined(&self, kind: Kind, name: &str) -> Option<&Definition> {
        self.seen.get(&(kind, name.into()))
    }

    /// Whether the name is defined anywhere in the file.
    pub(super) fn is_defined_anywhere(&self, kind: Kind, name: &str) -> bool {
        self.anywhere.contains_key(&(kind, name.into()))
    }

    /// The span of a block with this name, even if it has not been read yet.
    pub(super) fn named_anywhere(&self, kind: Kind, name: &str) -> Option<Span> {
        self.anywhere.get(&(kind, name.into())).copied()
    }

    pub(super) fn define(&mut self, kind: Kind, name: &Name, weight: Weight) {
        let definition = Definition { span: name.span, weight };
        self.seen.insert((kind, name.text.as_str().into()), definition);
    }

    pub(super) fn define_family(&mut self, group: &VirtualServerGroup) {
        if let Some(family) = server_group::family(group) {
            self.families.insert(group.name.text.as_str().into(), family);
        }
    }

    pub(super) fn family_of_group(&self, name: &str) -> Option<Family> {
        self.families.get(name).copied()
    }

    pub(super) fn mark_invalid(&mut self, kind: Kind, name: &Name) {
        self.invalid.insert((kind, name.text.as_str().into()), name.span);
    }
}

impl Context<'_> {
    /// Resolves a reference. Reports a definition that is missing or comes later.
    pub(crate) fn find(&mut self, kind: Kind, token: &Token) -> Option<Definition> {
        let names = &self.names;
        if let Some(definition) = names.defined(kind, token) {
            return Some(*definition);
        }
        let key = (kind, token.text.clone());
        let keyword = kind.keyword();
        let diagnostic = if let Some(span) = names.invalid.get(&key) {
            Language::UnknownName
                .error(format!("`{keyword} {}` is not usable", &**token))
                .at(token.span, "ignored")
                .also(*span, "this block is invalid")
        } else if let Some(span) = names.anywhere.get(&key) {
            Language::DefinedLater
                .error(format!("`{keyword} {}` is defined further down", &**token))
                .at(token.span, "used here, and ignored")
                .also(*span, "defined here")
                .help("Keepalived reads from top to bottom: move the definition up")
        } else {
            let known = names.anywhere.keys().filter(|(k, _)| *k == kind).map(|(_, n)| &**n);
            let mut known: Vec<&str> = known.collect();
            known.sort_unstable();
            let mut diagnostic = Language::UnknownName
                .error(format!("there is no `{keyword} {}`", &**token))
                .at(token.span, "ignored");
            match closest(token, known.iter().copied()) {
                Some(name) => {
                    diagnostic = diagnostic
                        .help(format!("did you mean `{name}`?"))
                        .suggest(token.span, name)
                        .needs_review();
                    if let Some(span) = names.anywhere.get(&(kind, name.into())) {
                        diagnostic = diagnostic.also(*span, "this one has a similar name");
                    }
                }
                None => {
                    diagnostic = diagnostic
                        .help(format!("define it above with `{keyword} {} {{ … }}`", &**token));
                }
            }
            diagnostic
        };
        diagnostic.report_to(self);
        None
    }

    /// The name of a block; reports one that is missing or taken.
    pub(super) fn block_name(
        &mut self,
        item: &Item,
        keyword: &Keyword,
        kind: Kind,
    ) -> Option<Name> {
        let Some(token) = item.args.first() else {
            self.missing(item, keyword);
            return None;
        };
        if let Some(extra) = item.args.get(1) {
            let last = item.args.last().unwrap_or(extra);
            let (message, words) =
                (format!("`{}` takes one name", keyword.name), extra.span.to(last.span));
            if kind == Kind::Instance {
                let label = "the instance is not used, as in Keepalived";
                Language::ExtraWords.error(message).at(words, label).report_to(self);
                return None;
            }
            Language::ExtraWords.warning(message).at(words, "ignored").unreported().report_to(self);
        }
        if let Some(first) = self.names.defined(kind, token).map(|first| first.span) {
            self.duplicate_name(kind.keyword(), token, first);
            return None;
        }
        Some(Name::new(&**token, token.span))
    }

    pub(super) fn script(&mut self, block: &Item, name: Name) -> Option<TrackScript> {
        let mut script = TrackScript::new(name);
        script.script.user.clone_from(&self.script_user);
        script.origins =
            self.block(BlockId::VrrpScript, block, &mut script, Self::reject_unhandled);
        if script.origins.of("timeout").is_default() {
            // Keepalived up to 2.2 reads `interval 0.2` as a second: scripts that were written for it may need that long.
            script.timeout = script.interval.max(std::time::Duration::from_secs(1));
        }
        self.has_required(block, &script.name, &script.origins, "script").then_some(script)
    }

    /// Whether a block has a required line. Reports it if not.
    fn has_required(&mut self, block: &Item, name: &Name, origins: &Origins, line: &str) -> bool {
        let is_present = !origins.of(line).is_default();
        if !is_present {
            let kind = match &*block.keyword {
                "vrrp_track_file" => "track_file",
                kind => kind,
            };
            Language::Incomplete
                .error(format!("`{kind} {name}` has no `{line}`"))
                .at(block.line_span, "not used")
                .report_to(self);
        }
        is_present
    }

    pub(super) fn process(&mut self, block: &Item, name: Name) -> Option<TrackProcess> {
        let mut process = TrackProcess::new(name);
        let origins = self.block(
            BlockId::VrrpTrackProcess,
            block,
            &mut process,
            |cx, process, item, keyword| match keyword.name {
                "process" => cx.process_words(process, item, keyword),
                "delay" => {
                    if let Some((delay, _)) = cx.seconds(item, keyword) {
                        (process.terminate_delay, process.fork_delay) = (delay, delay);
                    }
                }
                _ => cx.unhandled(keyword, item),
            },
        );
        if process.process.is_empty() {
            self.has_required(block, &process.name, &Origins::default(), "process");
            return None;
        }
        // Arguments are compared by default if any are given.
        if !process.params.is_empty() {
            process.param_match.get_or_insert(ParamMatch::Exact);
        }
        // `quorum_max 0` implies a minimum of 0.
        if process.quorum_max == Some(0) && origins.of("quorum").is_default() {
            process.quorum = 0;
        }
        if let Some(max) = process.quorum_max.filter(|max| *max < process.quorum) {
            Language::Conflict
                .error(format!("`quorum` {} is above `quorum_max` {max}", process.quorum))
                .at(block.line_span, "not used")
                .report_to(self);
            return None;
        }
        Some(process)
    }

    fn process_words(&mut self, process: &mut TrackProcess, item: &Item, keyword: &Keyword) {
        let Some(first) = self.argument(item, keyword) else { return };
        let mut words: Vec<String> = item.args.iter().map(|t| t.to_string()).collect();
        // "name argument …" in one pair of quotes is common too.
        if words.len() == 1 && !first.quoted {
            words = first.split_whitespace().map(str::to_owned).collect();
        }
        process.params = words.split_off(words.len().min(1));
        process.process = words.pop().unwrap_or_default();
    }

    pub(super) fn file(&mut self, block: &Item, name: Name) -> Option<TrackFile> {
        let mut file = TrackFile::new(name);
        let origins = self.block(BlockId::TrackFile, block, &mut file, Self::reject_unhandled);
        self.has_required(block, &file.name, &origins, "file").then_some(file)
    }

    /// One of the `track_…` lists.
    fn references(&mut self, block: &Item, kind: Option<Kind>, list: &mut Vec<Tracked>) {
        let title = &*block.keyword;
        for item in block.items() {
            let token = &item.keyword;
            let inherited = match kind {
                Some(kind) => match self.find(kind, token) {
                    Some(definition) => definition.weight,
                    None => continue,
                },
                None => {
                    if self.interface(token, title).is_none() {
                        continue;
                    }
                    Weight::default()
                }
            };
            let words = &mut Words::after(item);
            let read = self
                .begins_with_weight(words)
                .then(|| self.reference_weight(words, kind, inherited));
            let Some((weight, weight_at)) = read.flatten() else {
                // Keepalived ignores such a line, so tracking the item would change this node's behaviour.
                if let Some(last) = self.diagnostics.last_mut() {
                    last.help.push(format!(
                        "until then `{}` is not tracked, as in Keepalived",
                        &**token
                    ));
                }
                continue;
            };
            self.track(list, Name::new(&**token, token.span), weight, weight_at, title);
        }
    }

    /// Whether `weight` precedes `reverse` or `noreverse`, as Keepalived requires.
    fn begins_with_weight(&mut self, words: &Words<'_>) -> bool {
        let is_direction =
            |word: &&Token| matches!(&***word, "reverse" | "noreverse" | "no_reverse");
        let Some(word) = words.peek().filter(is_direction) else { return true };
        Language::BadSyntax
            .error(format!("`{}` needs `weight NUMBER` before it", &**word))
            .at(word.span, "the line is ignored")
            .report_to(self);
        false
    }

    /// `track_proxy [frontend NAME | backend NAME] …`. It is a line rather than a block, because Keepalived would lose
    /// the rest of the instance after an unknown block.
    fn track_proxy(&mut self, item: &Item, list: &mut Vec<Tracked>) {
        let words = &mut Words::after(item);
        let mut name = Name::new("haproxy", item.keyword.span);
        for part in ["frontend", "backend"] {
            if let Some(word) = words.take(part) {
                let Some(of) = words.next() else { return self.missing_value(word) };
                name = Name::new(format!("{part} {}", &**of), of.span);
                break;
            }
        }
        let weight = self.reference_weight(words, None, Weight::default());
        let (weight, weight_at) = weight.unwrap_or_default();
        self.track(list, name, weight, weight_at, "track_proxy");
    }

    /// Adds a tracked item, unless it is already listed.
    fn track(
        &mut self,
        list: &mut Vec<Tracked>,
        name: Name,
        weight: Weight,
        weight_at: Option<Span>,
        title: &str,
    ) {
        if let Some(old) = list.iter().find(|t| t.name == name) {
            let first = old.name.span;
            Language::DuplicateEntry
                .warning(format!("`{name}` is listed twice in `{title}`"))
                .at(name.span, "ignored")
                .also(first, "first listed here")
                .report_to(self);
            return;
        }
        list.push(Tracked { name, weight, weight_at: NotCompared(weight_at) });
    }

    /// The effective weight, and its span if this line sets it. `None` if the first option is invalid, or the word
    /// after a file's weight.
    fn reference_weight(
        &mut self,
        words: &mut Words<'_>,
        kind: Option<Kind>,
        inherited: Weight,
    ) -> Option<(Weight, Option<Span>)> {
        // Scripts and interfaces once had weights up to 254, and Keepalived still accepts those.
        let (max, max_accepted) = match kind {
            Some(Kind::File | Kind::Process) => (254, 254),
            Some(Kind::Script) | None => (253, 254),
            Some(_) => (253, 253),
        };
        let mut value: Written<i64> = None;
        let mut reverse: Written<bool> = None;
        let mut is_first = true;
        while let Some(word) = words.next() {
            let first = std::mem::take(&mut is_first);
            let Some(keyword) = self.option(BlockId::TrackOptions, word) else {
                self.unknown_option(word, BlockId::TrackOptions, "a tracked thing");
                if first || (kind == Some(Kind::File) && reverse.is_none()) {
                    return None;
                }
                continue;
            };
            match (keyword.name, keyword.value) {
                ("weight", Value::Int { .. }) => match self.option_value(words, keyword, word) {
                    Some(number) => {
                        let number = self.without_suffix(number, keyword);
                        let read = self.weight_token(&number, max_accepted);
                        value = read.map(|read| self.clamp_weight(read, max)).or(value);
                    }
                    None if first => return None,
                    None => {}
                },
                ("reverse", _) => reverse = Some((true, word.span)),
                _ => reverse = Some((false, word.span)),
            }
        }
        let span = value.map(|(_, span)| span).or(reverse.map(|(_, span)| span));
        let weight = Weight {
            value: value.and_then(|(v, _)| i16::try_from(v).ok()).unwrap_or(inherited.value),
            reverse: reverse.map_or(inherited.reverse, |(reverse, _)| reverse),
        };
        Some((weight, span))
    }

    /// Parses a weight. A word that does not start like a number (`- 20`) is 0, as in Keepalived: with the previous
    /// weight, a failure that has always caused FAULT might not cause a failover.
    pub(super) fn weight_token(&mut self, token: &Token, max: i64) -> Written<i64> {
        if after_sign(token).starts_with(|c: char| c.is_ascii_digit()) {
            return self.integer_token(token, "weight", -max, max);
        }
        Language::BadNumber
            .error(format!("`weight` needs a number, not `{}`", &**token))
            .at(token.span, "0 is used: a failure causes FAULT")
            .report_to(self);
        Some((0, token.span))
    }

    /// Clamps a weight to the range. If it were dropped, a failure would cause FAULT.
    pub(super) fn clamp_weight(&mut self, (value, span): (i64, Span), max: i64) -> (i64, Span) {
        let nearest = value.clamp(-max, max);
        if nearest != value {
            Language::OutOfRange
                .error(format!("`weight` must be -{max} to {max}, not {value}"))
                .at(span, format!("{nearest} is used"))
                .report_to(self);
        }
        (nearest, span)
    }

    /// Drops ineffective tracking: the instance's own interface, and weights if it is the address owner.
    pub(super) fn drop_ineffective_tracks(&mut self, i: &mut Instance) {
        let own = i.interface.as_ref().map(|n| n.text.clone());
        let name = i.name.clone();
        i.tracks.interfaces.retain(|t| {
            let is_own = own.as_deref() == Some(&*t.name);
            if is_own {
                Language::NoEffect
                    .warning(format!("`{}` is already the interface of `{name}`", t.name))
                    .at(t.name.span, "ignored")
                    .help("an instance tracks its own interface automatically")
                    .report_to(self);
            }
            !is_own
        });
        if !i.is_owner() {
            return;
        }
        let because = i.origin("priority").span().or(i.origin("state").span());
        let why = "the owner's priority never changes";
        self.clear_default_weights(&mut i.tracks.files, &name, because, why);
        for list in i.tracks.lists() {
            self.drop_weighted(list, &name, because, why);
        }
    }

    /// Drops tracked items that have a weight.
    pub(super) fn drop_weighted(
        &mut self,
        list: &mut Vec<Tracked>,
        name: &Name,
        because: Option<Span>,
        why: &str,
    ) {
        list.retain(|t| {
            if t.weight.value == 0 {
                return true;
            }
            let help = "track it with weight 0, so that a failure causes FAULT";
            self.report_unused_weight(t, (because, why), format!("ignored in `{name}`"), help);
            false
        });
    }

    /// Clears the default weight 1 of tracked files. Keepalived does this where it drops items with other weights.
    pub(super) fn clear_default_weights(
        &mut self,
        files: &mut [Tracked],
        name: &Name,
        because: Option<Span>,
        why: &str,
    ) {
        for file in files.iter_mut().filter(|file| file.weight.value == 1) {
            self.clear_weight(file, name, because, why);
        }
    }

    /// Clears the weight of a tracked item, so that its failure causes FAULT.
    pub(super) fn clear_weight(
        &mut self,
        tracked: &mut Tracked,
        name: &Name,
        because: Option<Span>,
        why: &str,
    ) {
        if tracked.weight.value == 0 {
            return;
        }
        let effect = format!("tracked without a weight in `{name}`");
        self.report_unused_weight(tracked, (because, why), effect, "its failure causes FAULT");
        (tracked.weight.value, tracked.weight_at) = (0, NotCompared(None));
    }

    /// Reports an ignored weight, and the effect on the tracked item.
    fn report_unused_weight(
        &mut self,
        tracked: &Tracked,
        (because, why): (Option<Span>, &str),
        effect: String,
        help: &'static str,
    ) {
        let is_default = tracked.weight_at.0.is_none() && tracked.weight.value == 1;
        let weight = if is_default { "the default weight 1" } else { "a weight" };
        let mut diagnostic = Language::Conflict
            .warning(format!("`{}` has {weight}, but {why}", tracked.name))
            .at(tracked.name.span, effect)
            .help(help);
        if let Some(span) = because {
            diagnostic = diagnostic.also(span, "because of this");
        }
        diagnostic.report_to(self);
    }
}

impl Slot for Vec<Tracked> {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        if keyword.name == "track_proxy" {
            cx.track_proxy(item, self);
            return Some(item.keyword.span);
        }
        let kind = match keyword.value {
            Value::Block(BlockId::TrackScriptList) => Some(Kind::Script),
            Value::Block(BlockId::TrackFileList) => Some(Kind::File),
            Value::Block(BlockId::TrackProcessList) => Some(Kind::Process),
            Value::Block(BlockId::TrackBfdList) => Some(Kind::Bfd),
            _ => None,
        };
        cx.references(item, kind, self);
        Some(item.keyword.span)
    }
}

/// `param_match [initial | partial]`.
impl Read for ParamMatch {
    fn read(cx: &mut Context<'_>, item: &Item, _: &Keyword) -> Written<Self> {
        let known = [("initial", Self::Initial), ("partial", Self::Partial)];
        let word = item.args.first();
        let how = word
            .and_then(|w| cx.one_of(w, "param_match", &known, "all arguments are compared"))
            .unwrap_or(Self::Exact);
        Some((how, item.keyword.span))
    }
}

/// `init_file [NUMBER] [overwrite]`.
impl Read for InitFile {
    fn read(cx: &mut Context<'_>, item: &Item, _: &Keyword) -> Written<Self> {
        let mut init = Self { value: 0, overwrite: false };
        for word in &item.args {
            match (&**word, parse_integer(word)) {
                ("overwrite", _) => init.overwrite = true,
                (_, Ok(value)) => init.value = value,
                _ => Language::BadNumber
                    .error(format!("`init_file` takes a number and `overwrite`, not `{}`", &**word))
                    .at(word.span, "ignored")
                    .report_to(cx),
            }
        }
        Some((init, item.keyword.span))
    }
}
