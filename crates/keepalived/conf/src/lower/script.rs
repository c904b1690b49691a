//! Commands of scripts, and the users that run them.

use std::borrow::Borrow;

use findings::source::Span;

use super::context::Context;
use crate::diagnostic::{IntoDiagnostic, Language, Scripts};
use crate::keywords::Keyword;
use crate::lexer::script_words;
use crate::model::{Command, ScriptUser};
use crate::tree::{Item, Token};

impl Context<'_> {
    /// `CMD [USER [GROUP]]`. The command is one word, so it must be quoted if it has arguments.
    pub(super) fn command(&mut self, item: &Item, keyword: &Keyword) -> Option<Command> {
        let words = self.command_line(item, keyword)?;
        let token = words.first()?;
        let user = self.user(words.get(1..).unwrap_or_default());
        let user = user.or_else(|| self.script_user.clone());
        if let Some(extra) = words.get(3) {
            Language::ExtraWords
                .error(format!("`{}` takes a command, a user and a group", keyword.name))
                .at(extra.span, "ignored")
                .help("put the command and its arguments in one pair of quotes")
                .unreported()
                .report_to(self);
        } else if let Some(word) = words.get(1).filter(|w| w.starts_with(['-', '/', '$', '.'])) {
            Language::ExtraWords
                .warning(format!("`{}` is read as the user that runs the script", &**word))
                .at(word.span, "a user?")
                .help("put the command and its arguments in one pair of quotes")
                .unreported()
                .report_to(self);
        }
        self.command_words(token, user)
    }

    /// Reads a notify script. If the keyword is repeated, the first line applies.
    pub(super) fn first_command<C: Borrow<Command> + From<Command>>(
        &mut self,
        field: &mut Option<C>,
        item: &Item,
        keyword: &Keyword,
    ) {
        match field {
            Some(first) => {
                let first: &Command = C::borrow(first);
                self.repeated(item, keyword, first.span);
            }
            None => *field = self.command(item, keyword).map(Into::into),
        }
    }

    /// Reports a repeated line that is ignored.
    pub(crate) fn repeated(&mut self, item: &Item, keyword: &Keyword, first: Span) {
        Language::DuplicateEntry
            .error(format!("`{}` is already set", keyword.name))
            .at(item.line_span, "ignored")
            .also(first, "this one is used")
            .report_to(self);
    }

    /// A command without a user after it (`script`, `misc_path`).
    pub(crate) fn bare_command(&mut self, item: &Item, keyword: &Keyword) -> Option<Command> {
        let words = self.command_line(item, keyword)?;
        let token = words.first()?;
        if let Some(extra) = words.get(1) {
            let last = words.last().unwrap_or(extra);
            Language::ExtraWords
                .warning(format!("`{}` takes one word; the others are ignored", keyword.name))
                .at(extra.span.to(last.span), "ignored")
                .help("put the command and its arguments in one pair of quotes")
                .unreported()
                .report_to(self);
        }
        self.command_words(token, None)
    }

    /// The words after the keyword, split as commands are.
    fn command_line<'i>(&mut self, item: &'i Item, keyword: &Keyword) -> Option<&'i [Token]> {
        self.argument(item, keyword)?;
        match item.script_args() {
            Ok(words) => Some(words),
            Err(quote) => {
                Language::BadCommand
                    .error("a quote in the command is never closed")
                    .at(quote, "opened here; the script is not used")
                    .report_to(self);
                None
            }
        }
    }

    fn command_words(&mut self, token: &Token, user: Option<ScriptUser>) -> Option<Command> {
        match split(token) {
            Ok(words) if words.is_empty() => {
                Language::BadCommand
                    .warning("the command is empty")
                    .at(token.span, "")
                    .unreported()
                    .report_to(self);
                None
            }
            Ok(words) => Some(Command { words, user, span: token.span }),
            Err(quote) => {
                Language::BadCommand
                    .error(format!("the quote {quote} in the command is never closed"))
                    .at(token.span, "the script is not used")
                    .report_to(self);
                None
            }
        }
    }

    /// `USER [GROUP]`, also `user:group`.
    pub(crate) fn user(&mut self, words: &[Token]) -> Option<ScriptUser> {
        let first = words.first()?;
        let (user, glued) = match first.split_once(':') {
            Some((user, group)) => (user, Some(group)),
            None => (&**first, None),
        };
        let second = words.get(1).map(|t| t.strip_prefix(':').unwrap_or(t));
        let group = glued.or(second).filter(|g| !g.is_empty()).map(str::to_owned);
        self.warn_unless_plain_name(&words[..words.len().min(2)]);
        Some(ScriptUser { user: user.to_owned(), group, span: first.span })
    }

    /// Warns about a user or group that is not a plain name. Keepalived never runs such a script, so it would start to
    /// run unnoticed: a failing check, or a command whose argument was taken for the user.
    fn warn_unless_plain_name(&mut self, words: &[Token]) {
        let is_not_a_name = |word: &&Token| word.contains(':') || word.parse::<u32>().is_ok();
        let Some(word) = words.iter().find(is_not_a_name) else { return };
        Scripts::UserDiffers
            .warning("Keepalived 2.2 and 2.3 accept users and groups only by name")
            .at(word.span, "they ignore the script or FIFO; Standfast uses it")
            .help("test it before you migrate the first node; both programs accept `USER GROUP`")
            .report_to(self);
    }
}

/// The words of a command. `Err` names a quote that is not closed.
fn split(text: &str) -> Result<Vec<String>, char> {
    match script_words(text, 0..text.len()) {
        Ok(words) => Ok(words.into_iter().map(|word| word.text).collect()),
        Err(quote) => Err(char::from(text.as_bytes()[quote])),
    }
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn words_and_quotes() {
        assert_eq!(split("/bin/x -a  b").unwrap(), ["/bin/x", "-a", "b"]);
        assert_eq!(split("/bin/x 'a b' \"c d\"e ''").unwrap(), ["/bin/x", "a b", "c de", ""]);
        assert_eq!(split(r"a\ b \x41 \101").unwrap(), ["a b", "A", "A"]);
        assert_eq!(split("/bin/x 'a").unwrap_err(), '\'');
        assert!(split("  ").unwrap().is_empty());
    }
}
