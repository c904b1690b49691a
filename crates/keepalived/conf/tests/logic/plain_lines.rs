//! Lines without special characters bypass the preprocessor, and must parse the same as on the slow path. A non-ASCII
//! comment forces the slow path.

use findings::source::{Location, SourceMap, Span};
use keepalived_conf::tree::{Item, Tree};
use keepalived_conf::{Options, load_text};
use proptest::prelude::*;

fn piece() -> impl Strategy<Value = &'static str> {
    prop::sample::select(vec![
        "vrrp_instance",
        "virtual_ipaddress",
        "virtual_server",
        "V",
        "priority",
        "100",
        "{",
        "}",
        "{{x}}",
        "{%",
        "%}",
        " ",
        "  ",
        "\t",
        "\r",
        "\x0b",
        "\n",
        "\n",
        "\n\n",
        "@x ",
        "@^x",
        "~SEQ(i, 2) y",
        "$A=b",
        "$A",
        "include /nowhere",
        "included",
        "i",
        "'a b'",
        "é",
        "#",
        " # c",
        "!",
        "\0",
        "LONG",
    ])
}

/// The words with their locations and nesting depths, and the extent of each line.
fn layout(tree: &Tree, sources: &SourceMap) -> Vec<(String, Location, Location, usize)> {
    fn walk(
        items: &[Item],
        depth: usize,
        locate: &dyn Fn(Span) -> (Location, Location),
        out: &mut Vec<(String, Location, Location, usize)>,
    ) {
        for item in items {
            for word in item.words() {
                let (at, end) = locate(word.span);
                out.push((word.to_string(), at, end, depth));
            }
            let (at, end) = locate(item.line_span);
            out.push((String::new(), at, end, depth));
            if let Some(block) = &item.block {
                let (at, end) = locate(block.open);
                out.push(("{".to_owned(), at, end, depth));
            }
            walk(item.items(), depth + 1, locate, out);
        }
    }
    // Compare locations, not lengths: a word composed from two lines (`y$A`) spans the comment of the first.
    let locate =
        |span: Span| (sources.location(span), sources.location(Span { start: span.end, ..span }));
    let mut out = Vec::new();
    walk(&tree.items, 0, &locate, &mut out);
    out
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn fast_path_matches_slow_path(
        pieces in prop::collection::vec(piece(), 0..40),
        newline in any::<bool>(),
    ) {
        let mut plain = pieces.concat().replace("LONG", &"l".repeat(1_100));
        let with = |comment: &str| {
            plain.lines().map(|line| format!("{line}{comment}\n")).collect::<String>()
        };
        let (commented, reference) = (with(" # a comment"), with(" # \u{e9}"));
        if newline {
            plain.push('\n');
        }
        let options = Options { config_id: "x".to_owned(), ..Options::default() };
        let slow = load_text(&reference, &options);
        let messages = |loaded: &keepalived_conf::Loaded| {
            let all = loaded.diagnostics.iter();
            all.map(|found| (found.message.clone(), found.code)).collect::<Vec<_>>()
        };
        for text in [plain, commented] {
            let fast = load_text(&text, &options);
            prop_assert_eq!(layout(&fast.tree, &fast.sources), layout(&slow.tree, &slow.sources));
            prop_assert_eq!(messages(&fast), messages(&slow));
        }
    }
}
