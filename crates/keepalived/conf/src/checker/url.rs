//! The `url` block of HTTP checks.

use findings::source::Span;
use probe::http::Page;
use probe::regex::Pattern;

use super::Check;
use super::settings::{checker, kw};
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::keywords::Value::{Bool, Flag};
use crate::keywords::{Block, BlockId, Field, Keyword, TEXT, U32, int, special};
use crate::lower::context::{Context, parse_integer, unsigned};
use crate::tree::{Item, Token};

pub(super) const URL: Block = checker(
    Check::Url,
    "url",
    "A URL and its expected response.",
    &[&[
        kw("path", TEXT, "", "Path to request. Required.")
            .fills(&Field(|page: &mut Page| &mut page.path)),
        kw(
            "digest",
            special(
                "32 HEX DIGITS",
                "9b3a0c85a887a256d6939da88aabd8cd",
                "9b3a0c85a887a256d6939da88aabd8c",
            ),
            "",
            "MD5 of the body, as genhash prints it.",
        ),
        kw(
            "status_code",
            special("N[-M] …", "200 301-303", "99"),
            "200-299",
            "Accepted status codes, 100 to 599.",
        )
        .lenient(),
        kw("virtualhost", TEXT, "the checker's", "Value of the Host header.")
            .fills(&Field(|page: &mut Page| &mut page.host))
            .lenient(),
        kw("regex", TEXT, "", "Regular expression that the response must match.").lenient(),
        kw("regex_no_match", Flag, "", "The response must not match `regex`.")
            .fills(&Field(|page: &mut Page| &mut page.negate)),
        kw("regex_options", special("OPTION …", "caseless", "sideways"), "", "PCRE2 options.")
            .lenient(),
        kw("regex_min_offset", int(0, U32), "0", "First offset at which a match may start.")
            .fills(&Field(|regex: &mut Pattern| &mut regex.min_offset))
            .lenient(),
        kw("regex_max_offset", int(0, U32), "none", "Last offset at which a match may start.")
            .fills(&Field(|regex: &mut Pattern| &mut regex.max_offset))
            .lenient(),
        kw("regex_stack", special("START MAX", "32768 524288", "2 1"), "", "Stack size in bytes.")
            .lenient()
            .ignored("the regex engine needs no stack setting"),
        kw("tls_compliant", Bool, "the checker's", "Require a clean TLS shutdown.")
            .fills(&Field(|page: &mut Page| &mut page.orderly))
            .since("2.3"),
    ]],
);

/// Options of PCRE2 that `regex_options` knows.
const OPTIONS: [&str; 25] = [
    "allow_empty_class",
    "alt_bsux",
    "auto_callout",
    "caseless",
    "dollar_endonly",
    "dotall",
    "dupnames",
    "extended",
    "extended_more",
    "firstline",
    "match_unset_backref",
    "multiline",
    "never_ucp",
    "never_utf",
    "no_auto_capture",
    "no_auto_possess",
    "no_dotstar_anchor",
    "no_start_optimize",
    "ucp",
    "ungreedy",
    "utf",
    "never_backslash_c",
    "alt_circumflex",
    "alt_verbnames",
    "use_offset_limit",
];

impl Context<'_> {
    /// Lowers a `url` block. `page` holds the defaults of the enclosing check.
    pub(super) fn url(&mut self, block: &Item, mut page: Page) -> Option<Page> {
        let mut regex = Pattern::default();
        let mut digest: Option<Span> = None;
        let mut has_path = false;
        let (mut has_regex, mut text, mut option) = (false, None, None);
        for (item, keyword) in self.lines_before_blocks(BlockId::Check(Check::Url), block) {
            match keyword.name {
                "path" => has_path = true,
                "regex" => has_regex |= !item.args.is_empty(),
                name if name.starts_with("regex_") => {
                    option.get_or_insert(item.keyword.span);
                }
                _ => {}
            }
            if self.fill(&mut page, item, keyword) || self.fill(&mut regex, item, keyword) {
                continue;
            }
            match keyword.name {
                "digest" => match digest {
                    Some(first) => self.repeated(item, keyword, first),
                    None => {
                        page.digest = self.digest(item, keyword);
                        digest = page.digest.map(|_| item.line_span);
                    }
                },
                "status_code" => self.status(&mut page.status, item, keyword),
                "regex" => text = self.pattern(item, keyword),
                "regex_options" => self.regex_options(&mut regex.options, item, keyword),
                "regex_stack" => self.stack(item, keyword),
                _ => self.unhandled(keyword, item),
            }
        }
        if let Some(max) = regex.max_offset
            && max < regex.min_offset
        {
            Language::Conflict
                .warning(format!(
                    "no match can start between offsets {} and {max}",
                    regex.min_offset
                ))
                .at(option.unwrap_or(block.keyword.span), "both offsets are ignored")
                .unreported()
                .report_to(self);
            (regex.min_offset, regex.max_offset) = (0, None);
        }
        if let (false, Some(span)) = (has_regex, option) {
            Language::Incomplete
                .error("regex options are set without a `regex`")
                .at(span, "ignored")
                .report_to(self);
        }
        let is_caseless = regex.options.iter().any(|it| it == "caseless");
        if text
            .as_deref()
            .is_some_and(|it| it == "OK" || (is_caseless && it.eq_ignore_ascii_case("OK")))
        {
            Language::MatchesStatusLine
                .warning("the `regex` also matches the status line `200 OK`")
                .at(block.keyword.span, "matches regardless of the response body")
                .help("match a longer part of the body, or check its `digest`")
                .unreported()
                .report_to(self);
        }
        page.negate &= text.is_some();
        page.regex = text.map(|text| Box::new(Pattern { text, ..regex }));
        // Defaulting to `/` might take a working server down.
        if !has_path {
            Language::Incomplete
                .error("`url` has no `path`")
                .at(block.keyword.span, "this URL is not fetched")
                .report_to(self);
        }
        has_path.then_some(page)
    }

    /// Parses the regular expression: one word, with quotes and backslashes as in commands.
    fn pattern(&mut self, item: &Item, keyword: &Keyword) -> Option<String> {
        let written = self.argument(item, keyword)?;
        let diagnostic = match item.script_args() {
            Ok([pattern]) => {
                self.warn_of_lost_backslash(written);
                return Some(pattern.to_string());
            }
            Ok(words) => Language::ExtraWords
                .error("`regex` takes one word")
                .at(words.last().map_or(written.span, |last| written.span.to(last.span)), "ignored")
                .help("quote an expression that contains spaces")
                .unreported(),
            Err(quote) => Language::BadSyntax
                .error("a quote in the expression is never closed")
                .at(quote, "opened here; the expression is ignored"),
        };
        diagnostic.report_to(self);
        None
    }

    /// Warns that `\d` in the file becomes the letter d in the expression.
    fn warn_of_lost_backslash(&mut self, written: &Token) {
        let mut chars = written.chars();
        while let Some(c) = chars.next() {
            let Some(escaped) = (c == '\\').then(|| chars.next()).flatten() else { continue };
            if escaped.is_ascii_alphanumeric() {
                return Language::BadSyntax
                    .warning(format!(
                        "the backslash before `{escaped}` is removed from the expression"
                    ))
                    .at(written.span, "a backslash escapes the next character")
                    .help(format!("write `\\\\{escaped}` for `\\{escaped}`"))
                    .unreported()
                    .report_to(self);
            }
        }
    }

    fn digest(&mut self, item: &Item, keyword: &Keyword) -> Option<[u8; 16]> {
        let token = self.argument(item, keyword)?;
        let number = (token.len() == 32 && token.bytes().all(|b| b.is_ascii_hexdigit()))
            .then(|| u128::from_str_radix(token, 16).ok())
            .flatten();
        if number.is_none() {
            Language::BadSyntax
                .error("`digest` takes the 32 hexadecimal digits that genhash prints")
                .at(token.span, format!("{} characters", token.chars().count()))
                .report_to(self);
        }
        number.map(u128::to_be_bytes)
    }

    fn status(&mut self, status: &mut Vec<(u16, u16)>, item: &Item, keyword: &Keyword) {
        if self.argument(item, keyword).is_none() {
            return;
        }
        for token in &item.args {
            match status_range(token) {
                Some(range) => status.push(range),
                None => Language::OutOfRange
                    .error(format!("`{}` is not a status code", &**token))
                    .at(token.span, "100 to 599, or a range such as 200-299")
                    .report_to(self),
            }
        }
    }

    fn regex_options(&mut self, options: &mut Vec<String>, item: &Item, keyword: &Keyword) {
        if self.argument(item, keyword).is_none() {
            return;
        }
        for token in &item.args {
            if OPTIONS.contains(&&**token) {
                options.push(token.to_string());
            } else {
                self.unknown_word(token, keyword.name, &OPTIONS, "the word is ignored");
            }
        }
    }

    /// Validates `regex_stack`, although the regex engine does not use it.
    fn stack(&mut self, item: &Item, keyword: &Keyword) {
        let Some(first) = self.argument(item, keyword) else { return };
        let Some(second) = item.args.get(1) else { return self.missing(item, keyword) };
        match (unsigned(first), unsigned(second)) {
            (Some(start), Some(max)) if 0 < start && start <= max => {}
            _ => Language::OutOfRange
                .error("`regex_stack` takes an initial and a maximum size in bytes")
                .at(first.span.to(second.span), "the line is ignored")
                .report_to(self),
        }
    }
}

/// `N` or `N-M`, within 100 to 599.
fn status_range(text: &str) -> Option<(u16, u16)> {
    let number = |text| {
        let code = parse_integer(text).ok()?;
        u16::try_from(code).ok().filter(|code| (100..=599).contains(code))
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last) = (number(first)?, number(last)?);
    (first <= last).then_some((first, last))
}
