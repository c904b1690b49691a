//! Generates the keyword reference page from the table.

use std::fmt::Write;

use super::{Block, Content, Keyword, KeywordStatus, blocks};

/// Returns the content of docs/keywords.md.
pub fn reference_page() -> String {
    let mut page = String::from(
        "# Keywords of keepalived.conf\n\n\
         Every block and every keyword that Standfast reads, with range, default and the role that\n\
         acts on it. This page is generated from the table in `crates/keepalived/conf/src/keywords`; do not\n\
         edit it (`STANDFAST_WRITE_DOCS=1 cargo test -p standfast-keepalived-conf --test logic keywords::`).\n",
    );
    for block in blocks() {
        section(&mut page, block);
    }
    page
}

fn section(page: &mut String, block: &Block) {
    // Writing to a string cannot fail.
    let _ = writeln!(page, "\n## {}\n\n{}", escape(block.title), escape(block.doc));
    if let Content::Lines { grammar, options, .. } = block.content {
        let _ = writeln!(page, "\nEach line: `{grammar}`");
        if let Some(options) = options {
            let title = super::block(options).title;
            let _ = writeln!(page, "\nOptions: [{title}](#{})", anchor(title));
        }
        return;
    }
    page.push_str(
        "\n| keyword | argument | default | description | used by |\n|---|---|---|---|---|\n",
    );
    for keyword in block.keywords() {
        row(page, keyword);
    }
}

fn row(page: &mut String, keyword: &Keyword) {
    let mut argument = code(&keyword.grammar());
    let range = keyword.range();
    if !range.is_empty() {
        let _ = write!(argument, " {range}");
    }
    let mut doc = keyword.doc.to_owned();
    match keyword.status {
        KeywordStatus::Current => {}
        KeywordStatus::Alias(of) => {
            let _ = write!(doc, " (Alias of `{of}`.)");
        }
        KeywordStatus::Deprecated(instead) => {
            let _ = write!(doc, " *Deprecated*: use {instead}.");
        }
        KeywordStatus::Ignored(why) => {
            let _ = write!(doc, " *No effect*: {why}.");
        }
        KeywordStatus::Obsolete(advice) => {
            let _ = write!(doc, " *Obsolete*, no effect: {advice}.");
        }
    }
    if keyword.since == super::STANDFAST_ONLY {
        doc.push_str(" Standfast only.");
    } else if !keyword.since.is_empty() {
        let _ = write!(doc, " Since {}.", keyword.since);
    }
    let role = match keyword.status {
        KeywordStatus::Ignored(_) | KeywordStatus::Obsolete(_) => "–",
        _ => keyword.role.word(),
    };
    let _ = writeln!(
        page,
        "| `{}` | {} | {} | {} | {role} |",
        keyword.name,
        argument.replace('|', "\\|"),
        escape(keyword.default),
        escape(&doc),
    );
}

fn code(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!("`{text}`") }
}

fn escape(text: &str) -> String {
    text.replace('|', "\\|")
}

/// The Markdown anchor of a heading.
fn anchor(title: &str) -> String {
    title.to_lowercase().replace(' ', "-")
}
