//! Looks up keywords and options, and reports those that are unknown, deprecated or have no effect.

use findings::source::Span;

use super::context::Context;
use crate::diagnostic::{Class, IntoDiagnostic, Language};
use crate::keywords::{
    BlockId, Content, Keyword, KeywordStatus, Suggestion, Value, block, similar, suggest,
};
use crate::tree::{Item, Token};

impl Context<'_> {
    /// The keyword that a line begins with. Reports unknown and deprecated ones, and those without effect.
    pub(crate) fn keyword(&mut self, at: BlockId, item: &Item) -> Option<&'static Keyword> {
        if self.diagnostics.is_stopped() {
            return None;
        }
        let Some(keyword) = block(at).find(&item.keyword) else {
            self.unknown_keyword(at, item);
            return None;
        };
        self.report_status(keyword, item.keyword.span);
        if let KeywordStatus::Obsolete(_) = keyword.status {
            return None;
        }
        if let (Value::Block(id), Some(extra)) = (keyword.value, item.args.first()) {
            self.extra_words(id, item, extra);
        }
        Some(keyword)
    }

    fn extra_words(&mut self, id: BlockId, item: &Item, first: &Token) {
        // Keepalived reports extra words only before a list.
        let is_list = matches!(block(id).content, Content::Lines { .. });
        let last = item.args.last().unwrap_or(first);
        Language::ExtraWords
            .error(format!("the block `{}` takes no arguments", &*item.keyword))
            .class(if is_list { Class::Complaint } else { Class::Unnoticed })
            .at(first.span.to(last.span), "ignored")
            .report_to(self);
    }

    pub(crate) fn report_status(&mut self, keyword: &Keyword, span: Span) {
        match keyword.status {
            KeywordStatus::Deprecated(instead) => {
                let single = !instead.contains(' ');
                let mut diagnostic = Language::Deprecated
                    .deprecated(format!("`{}` is deprecated", keyword.name))
                    .at(span, "still works")
                    .help(format!("write {} instead", quoted(instead)));
                if single {
                    diagnostic = diagnostic.suggest(span, instead);
                }
                diagnostic.report_to(self);
            }
            KeywordStatus::Ignored(why) => Language::NoEffect
                .warning(format!("`{}` has no effect: {why}", keyword.name))
                .unreported()
                .at(span, "")
                .report_to(self),
            KeywordStatus::Obsolete(advice) => Language::UnknownKeyword
                .warning(format!("`{}` is obsolete here, and has no effect", keyword.name))
                .at(span, "ignored")
                .help(advice)
                .report_to(self),
            KeywordStatus::Current | KeywordStatus::Alias(_) => {}
        }
    }

    fn unknown_keyword(&mut self, at: BlockId, item: &Item) {
        let word = &*item.keyword;
        let location = match at {
            BlockId::Root => "at the top level".to_owned(),
            _ => format!("in `{}`", block(at).title),
        };
        let message = format!("unknown keyword `{word}` {location}");
        let mut diagnostic = Language::UnknownKeyword.error(message).at(item.keyword.span, "");
        if word == "}" {
            diagnostic = diagnostic.help("extra closing brace");
        }
        let assigned = word
            .split_once('=')
            .filter(|(name, value)| !value.is_empty() && block(at).find(name).is_some());
        if let Some((name, value)) = assigned {
            diagnostic = diagnostic
                .help("keyword and value are separated by white space here")
                .suggest(item.keyword.span, format!("{name} {value}"));
            diagnostic.report_to(self);
            return;
        }
        match suggest(at, word) {
            Some(Suggestion::Similar(guess)) => {
                diagnostic = diagnostic
                    .help(format!("did you mean `{}`?", guess.word))
                    .suggest_guess(item.keyword.span, guess);
            }
            Some(Suggestion::Homoglyph(name)) => {
                diagnostic = diagnostic
                    .help(format!("it looks like `{name}`, but contains non-Latin letters"))
                    .suggest(item.keyword.span, name);
            }
            Some(Suggestion::Foreign(why)) => {
                diagnostic = diagnostic.help(why.to_string());
            }
            Some(Suggestion::Elsewhere(blocks)) => {
                let mut titles: Vec<_> = blocks
                    .iter()
                    .map(|id| match id {
                        BlockId::Root => "at the top level".to_owned(),
                        id => format!("in `{}`", block(*id).title),
                    })
                    .collect();
                titles.truncate(4);
                diagnostic = diagnostic.help(format!(
                    "it belongs {}; check for a missing or extra brace above",
                    titles.join(" or ")
                ));
            }
            None => {}
        }
        if item.block.is_some() {
            diagnostic = diagnostic.help("the whole block is ignored");
        }
        diagnostic.report_to(self);
    }

    /// Reports a word that is not a valid option of the line.
    pub(crate) fn unknown_option(&mut self, token: &Token, options: BlockId, of: &str) {
        let mut diagnostic = Language::UnknownOption
            .error(format!("unknown option `{}` of {of}", &**token))
            .at(token.span, "ignored");
        if let Some((name, value)) = token.split_once('=')
            && block(options).find(name).is_some()
        {
            diagnostic = diagnostic
                .help("name and value are separated by white space here")
                .suggest(token.span, format!("{name} {value}"));
        } else if let Some(guess) = similar(block(options), token) {
            diagnostic = diagnostic
                .help(format!("did you mean `{}`?", guess.word))
                .suggest_guess(token.span, guess)
                .naming(token.as_str());
        }
        diagnostic.report_to(self);
    }

    /// An option of a line, looked up in the table.
    pub(crate) fn option(&mut self, options: BlockId, token: &Token) -> Option<&'static Keyword> {
        let keyword = block(options).find(token)?;
        self.report_status(keyword, token.span);
        Some(keyword)
    }
}

fn quoted(instead: &str) -> String {
    if instead.contains(' ') { instead.to_owned() } else { format!("`{instead}`") }
}
