//! `standfast keywords`: describes the blocks and keywords of the configuration, like `kubectl explain`.

mod haproxy;

use findings::meant::closest;
use inspect::terminal::{WIDTH, indented};
use keepalived_conf::keywords::{
    Block, BlockId, Content, Keyword, KeywordStatus, Value, block, blocks,
};
use sorting::Arrange as _;

/// The preferred blocks for a keyword that several blocks have. The others follow in the order of the reference.
const LIKELY: [BlockId; 7] = [
    BlockId::Root,
    BlockId::VrrpInstance,
    BlockId::VirtualServer,
    BlockId::RealServer,
    BlockId::VrrpScript,
    BlockId::VrrpSyncGroup,
    BlockId::GlobalDefs,
];
/// Maximum number of similar names that are listed.
const MAX_SIMILAR: usize = 25;

/// A keyword in its block.
type KeywordInBlock = (&'static Block, &'static Keyword);

/// `standfast keywords [--haproxy] [WORD…]`
pub(crate) fn run(words: &[String], of_haproxy: bool) -> u8 {
    match if of_haproxy { haproxy::describe(&words.join(" ")) } else { describe(words) } {
        Ok(text) => process::output::print(&text),
        Err(text) => {
            eprint!("{text}");
            1
        }
    }
}

/// Describes a keyword. `Err`: there is no such keyword, with suggestions.
fn describe(words: &[String]) -> Result<String, String> {
    // `vrrp_instance.priority` and `vrrp_instance priority` are the same.
    let path: Vec<&str> =
        words.iter().flat_map(|it| it.split('.')).filter(|it| !it.is_empty()).collect();
    let Some((name, within)) = path.split_last() else { return Ok(overview()) };
    let all = || {
        let keywords = blocks().flat_map(|block| block.keywords().map(move |it| (block, it)));
        keywords.filter(|(block, _)| {
            within.iter().all(|part| block.title.split(' ').any(|word| word == *part))
        })
    };
    let mut exact: Vec<KeywordInBlock> = all().filter(|(_, it)| it.name == *name).collect();
    exact.arrange_by_key(|(block, _)| rank(block));
    let similar: Vec<KeywordInBlock> =
        all().filter(|(_, it)| it.name != *name && it.name.contains(name)).collect();
    if let Some(((parent, keyword), others)) = exact.split_first() {
        let mut text = full(parent, keyword);
        if !others.is_empty() {
            text += "\nALSO\n";
            for (parent, keyword) in others {
                text += &short(parent, keyword);
            }
        }
        let mut names: Vec<&str> = similar.iter().map(|(_, it)| it.name).collect();
        names.sort_unstable();
        names.dedup();
        if !names.is_empty() {
            text += "\nSEE ALSO\n";
            names.truncate(MAX_SIMILAR);
            text += &indented(&names.join(", "), 2);
        }
        return Ok(text);
    }
    if !similar.is_empty() {
        let mut text = format!("No keyword is named {name}. Keywords that contain it:\n\n");
        let more = similar.len().saturating_sub(MAX_SIMILAR);
        for (parent, keyword) in similar.into_iter().take(MAX_SIMILAR) {
            text += &short(parent, keyword);
        }
        if more > 0 {
            text += &format!("\n  and {more} more\n");
        }
        return Ok(text);
    }
    let mut text = format!("keepalived.conf has no keyword {name}\n");
    if let Some(close) = closest(name, all().map(|(_, it)| it.name)) {
        text += &format!("did you mean {close}? standfast keywords {close}\n");
    }
    let query = words.join(" ");
    if haproxy::exists(&query) {
        text += &indented(
            &format!("It is a haproxy.cfg keyword: standfast keywords --haproxy {query}"),
            0,
        );
    }
    Err(text)
}

fn rank(block: &Block) -> usize {
    let options = usize::from(matches!(block.content, Content::Options(_)));
    LIKELY.iter().position(|id| *id == block.id).unwrap_or(LIKELY.len() + options)
}

/// Every block with the names of its keywords.
fn overview() -> String {
    let mut text = String::new();
    for block in blocks() {
        let names: Vec<&str> = block.keywords().map(|it| it.name).collect();
        text += &format!("{}\n{}", block.title, indented(block.doc, 4));
        match block.content {
            Content::Lines { grammar, .. } => text += &indented(&format!("lines: {grammar}"), 4),
            _ => text += &indented(&names.join(", "), 4),
        }
        text.push('\n');
    }
    text + "standfast keywords WORD describes a block or a keyword.\n"
}

fn syntax(keyword: &Keyword) -> String {
    format!("{} {}", keyword.name, keyword.grammar()).trim_end().to_owned()
}

/// A keyword, with the lines of the block that it opens.
fn full(parent: &Block, keyword: &Keyword) -> String {
    let location = match parent.id {
        BlockId::Root => "at the top level".to_owned(),
        _ => format!("in {}", parent.title),
    };
    let mut text = indented(&syntax(keyword), 0);
    text += &indented(&format!("({location})"), 0);
    text += &format!("\n{}", details(keyword, 2));
    if let Value::Block(id) | Value::Named(id) = keyword.value {
        text += &lines(block(id));
    } else if let Some(block) = blocks().find(|it| it.title == keyword.name) {
        // `virtual_server` and `real_server` have more than a name before their brace.
        text += &lines(block);
    }
    text
}

/// The lines that a block may contain.
fn lines(block: &Block) -> String {
    let mut text = "\nLINES\n".to_owned();
    if let Content::Lines { grammar, options, good, .. } = block.content {
        text += &indented(grammar, 2);
        if !good.is_empty() {
            text += &indented(&format!("for example: {good}"), 6);
        }
        let Some(options) = options.map(keepalived_conf::keywords::block) else { return text };
        text += &format!("\n{}\n", options.title.to_uppercase());
        return text + &each(options);
    }
    text + &each(block)
}

fn each(block: &Block) -> String {
    let current =
        |it: &&Keyword| matches!(it.status, KeywordStatus::Current | KeywordStatus::Deprecated(_));
    block.keywords().filter(current).map(|it| indented(&syntax(it), 2) + &details(it, 6)).collect()
}

/// Meaning, range, default and deprecation status.
fn details(keyword: &Keyword, indent: usize) -> String {
    let mut text = indented(keyword.doc, indent);
    let mut facts: Vec<String> = Vec::new();
    for (what, value) in [("range", keyword.range()), ("default", keyword.default.to_owned())] {
        if !value.is_empty() {
            facts.push(format!("{what}: {value}"));
        }
    }
    if keyword.since == keepalived_conf::keywords::STANDFAST_ONLY {
        facts.push("Standfast only".to_owned());
    } else if !keyword.since.is_empty() {
        facts.push(format!("since Keepalived {}", keyword.since));
    }
    match keyword.status {
        KeywordStatus::Deprecated(instead) => facts.push(format!("deprecated: use {instead}")),
        KeywordStatus::Alias(of) => facts.push(format!("alias of {of}")),
        KeywordStatus::Ignored(why) => facts.push(format!("no effect: {why}")),
        KeywordStatus::Obsolete(advice) => facts.push(format!("obsolete: {advice}")),
        KeywordStatus::Current => {}
    }
    if !facts.is_empty() {
        text += &indented(&facts.join("; "), indent);
    }
    text
}

/// A keyword's name, block and meaning, in one line if they fit.
fn short(parent: &Block, keyword: &Keyword) -> String {
    let head = format!("  {} ({})", keyword.name, parent.title);
    let line = format!("{head}  {}", keyword.doc);
    if line.chars().count() <= WIDTH {
        line + "\n"
    } else {
        format!("{head}\n{}", indented(keyword.doc, 6))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(words: &str) -> Result<String, String> {
        let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
        describe(&words)
    }

    #[test]
    fn a_block_is_shown_with_the_syntax_of_its_lines() {
        let text = described("vrrp_instance").unwrap();
        assert!(text.starts_with("vrrp_instance NAME { … }\n(at the top level)\n"), "{text}");
        assert!(text.contains("\n  state MASTER | BACKUP\n"), "{text}");
        assert!(text.contains("\n  virtual_ipaddress { … }\n"), "{text}");
        let text = described("virtual_ipaddress").unwrap();
        assert!(text.contains("\nLINES\n") && text.contains("\n  dev INTERFACE\n"), "{text}");
        assert!(described("real_server").unwrap().contains("\n  weight NUMBER\n"));
    }

    #[test]
    fn the_likeliest_meaning_comes_first() {
        let text = described("priority").unwrap();
        assert!(text.starts_with("priority NUMBER\n(in vrrp_instance)\n"), "{text}");
        let also = text.find("\nALSO\n").expect("other blocks");
        assert!(text[also..].contains("priority (options of a route)"), "{text}");
        assert!(described("vrrp_script.weight").unwrap().contains("(in vrrp_script)"));
        assert!(described("real_server weight").unwrap().contains("(in real_server)"));
    }

    #[test]
    fn unknown_word_gets_a_suggestion() {
        assert!(described("garp_m").unwrap().contains("garp_master_delay"));
        assert!(described("prioritty").unwrap_err().contains("did you mean priority?"));
        assert!(described("default_backend").unwrap_err().contains("It is a haproxy.cfg keyword"));
    }

    #[test]
    fn lines_fit_into_a_terminal() {
        let words = blocks().flat_map(Block::keywords).map(|it| it.name);
        let texts = words.map(|it| described(it).unwrap()).chain([overview()]);
        for text in texts {
            for line in text.lines() {
                assert!(line.chars().count() <= WIDTH, "{line}");
            }
        }
    }
}
