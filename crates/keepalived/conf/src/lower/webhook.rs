//! `webhook URL`.

use findings::source::Span;

use super::context::Context;
use super::slot::Slot;
use crate::diagnostic::{IntoDiagnostic as _, Language};
use crate::keywords::Keyword;
use crate::model::webhook::Url;
use crate::tree::Item;

/// Each line appends a URL.
impl Slot for Vec<Url> {
    fn fill(&mut self, cx: &mut Context<'_>, item: &Item, keyword: &Keyword) -> Option<Span> {
        let token = cx.argument(item, keyword)?;
        match Url::parse(token) {
            Ok(url) => {
                self.push(url);
                Some(token.span)
            }
            Err(why) => {
                Language::BadSyntax
                    .error(format!("`{}` needs a URL: {why}", keyword.name))
                    .at(token.span, "for example https://alerts.example.net/standfast")
                    .help("the line is ignored")
                    .report_to(cx);
                None
            }
        }
    }
}
