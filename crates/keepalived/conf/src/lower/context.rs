//! State shared by all lowering steps: the findings, and parsers for the argument types of the keyword table.

use std::borrow::Cow;
use std::net::IpAddr;
use std::time::Duration;

pub(crate) use super::literal::{NetworkError, micros, parse_integer, parse_network, unsigned};
use findings::Collector;
use findings::meant::guess;
use findings::source::Span;

use super::literal::{self, IntegerError, boolean};
use super::names::{NameKind, NameTables, builtin};
use super::track::Names;
use crate::diagnostic::{Class, Diagnostic, Diagnostics, IntoDiagnostic, Keepalived, Language};
use crate::keywords::{Keyword, Value, Zero, decimal};
use crate::model::ScriptUser;
use crate::tree::{Item, Token};

/// A value and its span.
pub(crate) type Written<T> = Option<(T, Span)>;

/// Discards the span.
pub(crate) fn value_of<T>(read: Written<T>) -> Option<T> {
    read.map(|(value, _)| value)
}

/// The state that lowering a line needs, and the findings.
pub(crate) struct Context<'a> {
    pub(crate) diagnostics: Diagnostics,
    /// The names defined so far.
    pub(crate) names: Names,
    /// The default user of commands.
    pub(crate) script_user: Option<ScriptUser>,
    /// The priority for the next policy rule that has none: IPv4, IPv6.
    pub(super) rule_priorities: [u32; 2],
    tables: &'a dyn NameTables,
}

impl Collector<Keepalived> for Context<'_> {
    fn report(&mut self, diagnostic: Diagnostic) {
        self.diagnostics.push(diagnostic);
    }
}

impl<'a> Context<'a> {
    /// `items`: the whole configuration. `tables`: the host's names for routing tables, protocols and so on.
    pub(crate) fn new(items: &[Item], tables: &'a dyn NameTables) -> Self {
        Self {
            diagnostics: Diagnostics::default(),
            names: Names::scan(items),
            script_user: None,
            rule_priorities: [16_384; 2],
            tables,
        }
    }

    /// Returns the first argument, or reports that it is missing, which is usually fatal in Keepalived.
    pub(crate) fn argument<'i>(&mut self, item: &'i Item, keyword: &Keyword) -> Option<&'i Token> {
        match item.args.first() {
            Some(token) => Some(token),
            None => {
                self.missing(item, keyword);
                None
            }
        }
    }

    pub(crate) fn missing(&mut self, item: &Item, keyword: &Keyword) {
        let message = format!("`{}` needs an argument", keyword.name);
        let diagnostic = if keyword.lenient {
            Language::MissingArgument.error(message)
        } else {
            Language::MissingArgument
                .error(message)
                .class(Class::Fatal)
                .help("Keepalived exits here with status 2")
        };
        diagnostic.at(item.end(), format!("expected {}", keyword.grammar())).report_to(self);
    }

    /// `[BOOL]`: absent is on.
    pub(crate) fn boolean(&mut self, item: &Item, keyword: &Keyword) -> Written<bool> {
        let Some(token) = item.args.first() else {
            return Some((true, item.keyword.span));
        };
        match boolean(token) {
            Some(value) => Some((value, token.span)),
            None => {
                let mut diagnostic = Language::BadBoolean
                    .error(format!("`{}` takes on or off, not `{}`", keyword.name, &**token))
                    .at(token.span, "one of on, off, true, false, yes, no")
                    .help("the line is ignored");
                let lower = token.to_lowercase();
                if matches!(lower.as_str(), "on" | "off" | "true" | "false" | "yes" | "no") {
                    diagnostic = diagnostic.suggest(token.span, lower);
                }
                diagnostic.report_to(self);
                None
            }
        }
    }

    /// An integer in the keyword's range.
    pub(crate) fn integer(&mut self, item: &Item, keyword: &Keyword) -> Written<i64> {
        let Value::Int { min, max, .. } = keyword.value else { return None };
        if let (None, Some(alone)) = (item.args.first(), keyword.alone) {
            return parse_integer(alone).ok().map(|number| (number, item.keyword.span));
        }
        let token = &*self.numeric_argument(item, keyword)?;
        if self.takes_zero(token, keyword) {
            return (keyword.zero == Zero::One).then_some((1, token.span));
        }
        self.integer_token(token, keyword.name, min, max)
    }

    /// The first argument of a keyword that takes a number.
    pub(crate) fn numeric_argument<'i>(
        &mut self,
        item: &'i Item,
        keyword: &Keyword,
    ) -> Option<Cow<'i, Token>> {
        let token = self.argument(item, keyword)?;
        Some(self.without_suffix(token, keyword))
    }

    /// Strips trailing characters that Keepalived ignores from an integer: a `;`, a comment, a word. Suffixes that may
    /// change the value (`500ms`, `10k`, `0x1f`) are kept, except on a weight: if the weight were rejected, a failure
    /// would cause FAULT.
    pub(crate) fn without_suffix<'t>(
        &mut self,
        token: &'t Token,
        keyword: &Keyword,
    ) -> Cow<'t, Token> {
        let sign = token.len() - literal::after_sign(token).len();
        let digits = literal::leading_digits(&token[sign..]).len();
        let (number, suffix) = token.split_at(sign + digits);
        let is_decimal = matches!(keyword.value, Value::Seconds { .. });
        let in_seconds = is_decimal || matches!(keyword.value, Value::Int { unit: "s", .. });
        let is_seconds_suffix = ["s", "sec", "secs", "second", "seconds"]
            .iter()
            .any(|word| suffix.eq_ignore_ascii_case(word));
        let is_harmless = matches!(suffix, ";" | ",") || is_seconds_suffix && in_seconds;
        let has_unit =
            is_decimal || matches!(keyword.value, Value::Int { unit, .. } if !unit.is_empty());
        let continues_number = |c: char| match c.to_ascii_lowercase() {
            _ if keyword.name == "weight" => false,
            '.' => is_decimal,
            'k' | 'm' | 'g' => true,
            'x' if number == "0" => true,
            other => has_unit && other.is_ascii_alphabetic(),
        };
        if keyword.exact
            || digits == 0
            || !is_harmless && !suffix.starts_with(|c| !continues_number(c))
        {
            return Cow::Borrowed(token);
        }
        let message = format!("`{}` needs a number, not `{}`", keyword.name, &**token);
        let diagnostic = match is_harmless {
            true => Language::BadNumber.warning(message).suggest(token.span, number),
            // `10,5` may be a fraction.
            false => Language::BadNumber.error(message).suggest(token.span, number).needs_review(),
        };
        diagnostic.at(token.span, format!("{number} is used")).report_to(self);
        Cow::Owned(Token { text: number.into(), ..*token })
    }

    /// Whether the argument is a 0 that the keyword gives a special meaning. Warns if so.
    fn takes_zero(&mut self, token: &Token, keyword: &Keyword) -> bool {
        let (consequence, class) = match keyword.zero {
            Zero::Invalid => return false,
            Zero::One => ("1 is used", Class::Complaint),
            Zero::Ignored => ("the line is ignored", Class::Complaint),
            Zero::Default => ("the line is ignored", Class::Unnoticed),
        };
        let is_zero = micros(token).is_some_and(|time| time.micros == 0);
        if is_zero {
            Language::OutOfRange
                .warning(format!("`{}` cannot be 0", keyword.name))
                .class(class)
                .at(token.span, consequence)
                .report_to(self);
        }
        is_zero
    }

    /// A number that fits `T`.
    pub(crate) fn number<T: TryFrom<i64>>(&mut self, item: &Item, keyword: &Keyword) -> Written<T> {
        let (value, span) = self.integer(item, keyword)?;
        T::try_from(value).ok().map(|value| (value, span))
    }

    /// An integer in a range.
    pub(crate) fn integer_token(
        &mut self,
        token: &Token,
        what: &str,
        min: i64,
        max: i64,
    ) -> Written<i64> {
        match parse_integer(token) {
            Ok(value) if (min..=max).contains(&value) => Some((value, token.span)),
            Ok(_) | Err(IntegerError::TooLarge) => {
                self.out_of_range(token, what, &min.to_string(), &max.to_string());
                None
            }
            Err(IntegerError::NotANumber) => {
                self.bad_number(token, what);
                None
            }
        }
    }

    pub(crate) fn out_of_range(&mut self, token: &Token, what: &str, min: &str, max: &str) {
        Language::OutOfRange
            .error(format!("`{what}` must be {min} to {max}, not {}", &**token))
            .at(token.span, "out of range")
            .help("the line is ignored")
            .naming(what)
            // Longer digit strings may be keys, and must not be logged.
            .naming(token.parse::<i32>().map(|it| it.to_string()).unwrap_or_default())
            .report_to(self);
    }

    pub(crate) fn bad_number(&mut self, token: &Token, what: &str) {
        let mut diagnostic = Language::BadNumber
            .error(format!("`{what}` needs a number, not `{}`", &**token))
            .at(token.span, "not a number")
            .help("the line is ignored")
            .naming(what)
            .naming(if what.ends_with("port") { token.as_str() } else { "" });
        let digits = literal::leading_digits(token);
        let rest = &token[digits.len()..];
        if !digits.is_empty() && rest.starts_with(['#', '!', ';', ',', 's', '%']) {
            diagnostic = diagnostic
                .help(format!("unexpected `{rest}` after the number"))
                .suggest(token.span, digits);
            // `10,5` may be a fraction, and `5sec` another unit.
            if rest.len() > 1 && !rest.starts_with(['#', '!']) {
                diagnostic = diagnostic.needs_review();
            }
        }
        diagnostic.report_to(self);
    }

    /// A time in the keyword's range: decimal seconds or milliseconds, or an integer in the keyword's unit.
    pub(crate) fn seconds(&mut self, item: &Item, keyword: &Keyword) -> Written<Duration> {
        let (min, max) = match keyword.value {
            Value::Seconds { min, max } => (min, max),
            Value::Millis { min, max } => return self.milliseconds(item, keyword, min, max),
            Value::Int { unit, .. } => {
                let (value, span) = self.integer(item, keyword)?;
                let count = value.unsigned_abs();
                let time = match unit {
                    "µs" => Duration::from_micros(count),
                    "ms" => Duration::from_millis(count),
                    _ => Duration::from_secs(count),
                };
                return Some((time, span));
            }
            _ => return None,
        };
        let token = &*self.numeric_argument(item, keyword)?;
        if self.takes_zero(token, keyword) {
            return (keyword.zero == Zero::One).then_some((Duration::from_secs(1), token.span));
        }
        self.seconds_token(token, keyword.name, min, max)
    }

    /// Decimal milliseconds between two bounds in microseconds.
    fn milliseconds(
        &mut self,
        item: &Item,
        keyword: &Keyword,
        min: u64,
        max: u64,
    ) -> Written<Duration> {
        let token = self.argument(item, keyword)?;
        // Milliseconds may have at most three decimals.
        let Some(parsed) = micros(token).filter(|it| !it.rounded && it.micros % 1000 == 0) else {
            self.bad_number(token, keyword.name);
            return None;
        };
        let time = parsed.micros / 1000;
        if !(min..=max).contains(&time) {
            self.out_of_range(token, keyword.name, &decimal(min * 1000), &decimal(max * 1000));
            return None;
        }
        Some((Duration::from_micros(time), token.span))
    }

    /// Decimal seconds between two bounds in microseconds.
    pub(crate) fn seconds_token(
        &mut self,
        token: &Token,
        what: &str,
        min: u64,
        max: u64,
    ) -> Written<Duration> {
        let Some(parsed) = micros(token) else {
            self.bad_number(token, what);
            return None;
        };
        if parsed.rounded {
            Language::Rounded
                .warning(format!("`{what}` has more than six decimals"))
                .at(token.span, format!("read as {}", decimal(parsed.micros)))
                .report_to(self);
        }
        if (parsed.micros, min) == (0, 1) {
            Language::OutOfRange
                .error(format!("`{what}` cannot be 0"))
                .at(token.span, "more than 0")
                .help("the line is ignored; remove it to use the default")
                .report_to(self);
            return None;
        }
        if !(min..=max).contains(&parsed.micros) {
            self.out_of_range(token, what, &decimal(min), &decimal(max));
            return None;
        }
        Some((Duration::from_micros(parsed.micros), token.span))
    }

    /// A word within the keyword's length limit, or the name of an interface.
    pub(crate) fn text(&mut self, item: &Item, keyword: &Keyword) -> Written<String> {
        if let (None, Some(alone)) = (item.args.first(), keyword.alone) {
            return Some((alone.to_owned(), item.keyword.span));
        }
        let token = self.argument(item, keyword)?;
        let max = match keyword.value {
            Value::Text { max } => max,
            Value::Interface => 15,
            _ => usize::MAX,
        };
        if token.len() > max {
            self.too_long(token, keyword.name, max);
            return None;
        }
        Some((token.to_string(), token.span))
    }

    pub(crate) fn too_long(&mut self, token: &Token, what: &str, max: usize) {
        Language::TooLong
            .error(format!(
                "`{}` is too long for `{what}`: {} bytes, the limit is {max}",
                &**token,
                token.len()
            ))
            .at(token.span, format!("at most {max} bytes"))
            .help("the line is ignored")
            .report_to(self);
    }

    /// The name of an interface.
    pub(crate) fn interface(&mut self, token: &Token, what: &str) -> Option<crate::model::Name> {
        if token.len() > 15 {
            self.too_long(token, what, 15);
            return None;
        }
        Some(crate::model::Name::new(&**token, token.span))
    }

    /// An IP address of the keyword's families.
    pub(crate) fn ip(&mut self, item: &Item, keyword: &Keyword) -> Written<IpAddr> {
        let token = self.argument(item, keyword)?;
        let Value::Address { families } = keyword.value else { return None };
        self.ip_token(token, keyword.name, families)
    }

    pub(crate) fn ip_token(
        &mut self,
        token: &Token,
        what: &str,
        families: &[u8],
    ) -> Written<IpAddr> {
        let family = |ip: &IpAddr| if ip.is_ipv4() { 4 } else { 6 };
        let ip = literal::address(token).or_else(|| self.first_address(token, what))?;
        if families.contains(&family(&ip)) {
            return Some((ip, token.span));
        }
        Language::BadAddress
            .error(format!("`{what}` needs an IPv{} address", 10 - family(&ip)))
            .at(token.span, format!("IPv{}", family(&ip)))
            .help("the line is ignored")
            .report_to(self);
        None
    }

    /// The address in a word that also has a mask or the end of a range. Keepalived ignores both.
    fn first_address(&mut self, token: &Token, what: &str) -> Option<IpAddr> {
        let Some(ip) = literal::first_address(token) else {
            self.bad_address(token, what);
            return None;
        };
        let surplus = if token.contains('/') { "a mask" } else { "a range" };
        Language::BadAddress
            .warning(format!("`{what}` takes an address, not {surplus}"))
            .at(token.span, format!("only {ip} is used"))
            .suggest(token.span, ip.to_string())
            .unreported()
            .report_to(self);
        Some(ip)
    }

    pub(crate) fn bad_address(&mut self, token: &Token, what: &str) {
        let mut diagnostic = Language::BadAddress
            .error(format!("`{}` is not an IP address for `{what}`", &**token))
            .naming(token.as_str())
            .naming(what)
            .at(token.span, "not an address");
        let stripped = token.trim_end_matches([',', ';', '#', '!']);
        let bare = stripped.split_once('/').map_or(stripped, |(address, _)| address);
        if bare != &**token && bare.parse::<IpAddr>().is_ok() {
            diagnostic =
                diagnostic.help("only the address is expected here").suggest(token.span, bare);
        }
        diagnostic.help("the line is ignored").report_to(self);
    }

    /// An address with an optional prefix length. Reports an invalid address and returns `None`.
    pub(crate) fn network(
        &mut self,
        token: &Token,
        what: &str,
    ) -> Option<(crate::model::Network, bool)> {
        match parse_network(token) {
            Ok(found) => Some(found),
            Err(NetworkError::Address) => {
                self.bad_address(token, what);
                None
            }
            Err(NetworkError::Prefix { mut network, at }) => {
                let limit = if network.address.is_ipv4() { 32 } else { 128 };
                // `24,` is 24, as in Keepalived.
                let digits = literal::leading_digits(&token[at..]);
                if let Some(prefix) = digits.parse().ok().filter(|prefix| *prefix <= limit) {
                    network.prefix = prefix;
                }
                Language::OutOfRange
                    .error(format!(
                        "`{}` is not a valid prefix length for an {} address",
                        &token[at..],
                        network.family()
                    ))
                    .at(token.span.part(at, token.len() - at), format!("0 to {limit}"))
                    .naming(token.as_str())
                    .help(format!("/{} is used", network.prefix))
                    .report_to(self);
                Some((network, true))
            }
        }
    }

    /// A number, or a symbolic name for one.
    pub(crate) fn named_number(&mut self, token: &Token, kind: NameKind, max: u32) -> Option<u32> {
        let read = if kind == NameKind::IpProtocol { unsigned } else { literal::unsigned_or_octal };
        if let Some(number) = read(token) {
            if number <= u64::from(max) {
                return u32::try_from(number).ok();
            }
            self.out_of_range(token, kind.word(), "0", &max.to_string());
            return None;
        }
        let found = self.tables.lookup(kind, token).or_else(|| builtin(kind, token));
        if found.is_none_or(|number| number > max) {
            Language::UnknownName
                .error(format!("there is no {} called `{}`", kind.word(), &**token))
                .at(token.span, "unknown name")
                .help("a number always works")
                .help("the line is ignored")
                .report_to(self);
            return None;
        }
        found
    }

    /// Reports a word that is not in `known`.
    pub(crate) fn unknown_word(
        &mut self,
        token: &Token,
        what: &str,
        known: &[&str],
        consequence: &str,
    ) {
        let mut diagnostic = Language::UnknownWord
            .error(format!("`{}` is not a valid value for `{what}`", &**token))
            .at(token.span, format!("one of {}", known.join(", ")))
            .help(consequence);
        if let Some(guess) = guess(token.trim_end_matches([',', ';']), known.iter().copied()) {
            diagnostic = diagnostic
                .help(format!("did you mean `{}`?", guess.word))
                .suggest_guess(token.span, guess)
                .naming(token.as_str());
        }
        diagnostic.report_to(self);
    }

    /// Looks up a word in `known`, and reports it if it is not there.
    pub(crate) fn one_of<T: Copy>(
        &mut self,
        token: &Token,
        what: &str,
        known: &[(&str, T)],
        consequence: &str,
    ) -> Option<T> {
        let found = known.iter().find(|(word, _)| *word == &**token);
        if found.is_none() {
            let words: Vec<_> = known.iter().map(|(word, _)| *word).collect();
            self.unknown_word(token, what, &words, consequence);
        }
        found.map(|(_, value)| *value)
    }

    /// Looks up the first argument in `known`.
    pub(crate) fn choice<T: Copy>(
        &mut self,
        item: &Item,
        keyword: &Keyword,
        known: &[(&str, T)],
        consequence: &str,
    ) -> Written<T> {
        let token = self.argument(item, keyword)?;
        let value = self.one_of(token, keyword.name, known, consequence)?;
        Some((value, token.span))
    }

    /// Like [`Self::choice`], for values that are case-insensitive in Keepalived.
    pub(crate) fn choice_in_any_case<T: Copy>(
        &mut self,
        item: &Item,
        keyword: &Keyword,
        known: &[(&str, T)],
        consequence: &str,
    ) -> Written<T> {
        let written = item.args.first();
        let matching =
            known.iter().find(|(word, _)| written.is_some_and(|w| w.eq_ignore_ascii_case(word)));
        match (written, matching) {
            (Some(token), Some((_, value))) => Some((*value, token.span)),
            _ => self.choice(item, keyword, known, consequence),
        }
    }

    /// The value of an option of a line.
    pub(crate) fn option_value<'i>(
        &mut self,
        words: &mut Words<'i>,
        keyword: &Keyword,
        name: &Token,
    ) -> Option<&'i Token> {
        let value = words.next();
        if value.is_none() {
            let end = Span { start: name.span.end, ..name.span };
            Language::MissingArgument
                .error(format!("`{}` needs a value", keyword.name))
                .at(end, format!("expected {}", keyword.grammar()))
                .report_to(self);
        }
        value
    }

    /// Reports a name that is already defined.
    pub(crate) fn duplicate_name(&mut self, kind: &str, name: &Token, first: Span) {
        // Templates repeat a script for each instance, and Keepalived accepts that silently.
        let class = if kind == "vrrp_script" { Class::Unnoticed } else { Class::Complaint };
        Language::DuplicateName
            .error(format!("`{kind} {}` is already defined", &**name))
            .class(class)
            .at(name.span, "ignored")
            .also(first, "first defined here")
            .help("the second block is ignored; give it another name")
            .report_to(self);
    }

    /// Reports a setting that is dropped because of another.
    pub(crate) fn conflict(
        &mut self,
        message: String,
        dropped: Option<Span>,
        because: Option<(Span, &str)>,
        help: &str,
    ) {
        let mut diagnostic = Language::Conflict.warning(message).help(help);
        if let Some(span) = dropped {
            diagnostic = diagnostic.at(span, "dropped");
        }
        if let Some((span, text)) = because {
            diagnostic = match dropped {
                Some(_) => diagnostic.also(span, text),
                None => diagnostic.at(span, text),
            };
        }
        diagnostic.report_to(self);
    }
}

/// A cursor over the words of a line.
pub(crate) struct Words<'i> {
    words: Vec<&'i Token>,
    next: usize,
}

impl<'i> Words<'i> {
    /// All words of an item.
    pub(crate) fn of(item: &'i Item) -> Self {
        Self { words: item.words().collect(), next: 0 }
    }

    /// The words after the keyword.
    pub(crate) fn after(item: &'i Item) -> Self {
        Self { words: item.args.iter().collect(), next: 0 }
    }

    pub(crate) fn peek(&self) -> Option<&'i Token> {
        self.words.get(self.next).copied()
    }

    /// Consumes the next word if it equals `word`.
    pub(crate) fn take(&mut self, word: &str) -> Option<&'i Token> {
        self.peek().filter(|t| &***t == word).inspect(|_| self.next += 1)
    }
}

impl<'i> Iterator for Words<'i> {
    type Item = &'i Token;

    fn next(&mut self) -> Option<&'i Token> {
        let token = self.peek()?;
        self.next += 1;
        Some(token)
    }
}
