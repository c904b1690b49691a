//! The effective sections and lines of a configuration, for comparing two of them. The lines are not interpreted, and
//! their secrets are replaced by digests.

use std::ops::Range;

use findings::source::Span;

use crate::keyword::{self, allowed_in};
use crate::syntax::lexer::Word;
use crate::syntax::reader;
use crate::syntax::reader::Prefix;

/// What replaces a secret in [`Line::text`].
const MASK: &str = "***";

/// A configuration after quotes, variables and `.if` are processed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outline {
    pub sections: Vec<Section>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    /// Its first line.
    pub head: Line,
    /// Its other lines. An address in the first line, as in `listen stats :80`, is a `bind` line here.
    pub lines: Vec<Line>,
}

/// A line without secrets. Lines are equal if their words are, regardless of their location.
#[derive(Clone, Debug)]
pub struct Line {
    /// The words, with one space between them and without secrets.
    pub text: String,
    /// A short digest of the line with its secret, if it has one.
    pub secret: Option<u32>,
    pub span: Span,
}

impl Line {
    /// A line whose `secret` part, if any, is masked.
    pub fn new(mut text: String, secret: Option<Range<usize>>, span: Span) -> Self {
        let secret = secret.map(|range| {
            let digest = short_digest(&text);
            text.replace_range(range, MASK);
            digest
        });
        Self { text, secret, span }
    }

    /// The parts that are compared: the text and the digest of the secret.
    pub fn content(&self) -> (&str, Option<u32>) {
        (&self.text, self.secret)
    }

    /// Whether this line of `defaults` can have an effect in a `frontend`, `backend` or `listen`.
    pub fn applies_to(&self, section: &str) -> bool {
        let bit = match section {
            "frontend" => allowed_in::FRONTEND,
            "backend" => allowed_in::BACKEND,
            _ => return true,
        };
        let mut words = self.text.split(' ').skip_while(|it| matches!(*it, "no" | "default"));
        let mut word = || words.next().unwrap_or_default();
        keyword::find(crate::sections::PROXY, word(), word())
            .is_none_or(|(row, _)| row.allowed_in & bit != 0)
    }
}

impl PartialEq for Line {
    fn eq(&self, other: &Self) -> bool {
        self.content() == other.content()
    }
}

impl Eq for Line {}

/// A digest that shows whether a secret has changed.
pub fn short_digest(text: &str) -> u32 {
    let [a, b, c, d, ..] = crate::files::inputs::sha256(text.as_bytes());
    u32::from_be_bytes([a, b, c, d])
}

impl Outline {
    pub(crate) fn new(sections: &[reader::Section]) -> Self {
        let section = |it: &reader::Section| Section {
            head: line(&it.head),
            lines: bind_in(&it.head.words).into_iter().chain(it.lines.iter().map(line)).collect(),
        };
        Self { sections: sections.iter().map(section).collect() }
    }
}

fn bind_in(head: &[Word]) -> Option<Line> {
    let [kind, _, address, ..] = head else { return None };
    let listens = matches!(&*kind.text, "frontend" | "listen") && address.text != "from";
    listens.then(|| Line::new(format!("bind {}", address.text), None, address.span))
}

fn line(line: &reader::Line) -> Line {
    let mut text = String::from(match line.prefix {
        Prefix::None => "",
        Prefix::No => "no ",
        Prefix::Default => "default ",
    });
    for word in &line.words {
        // `"a b"` is not `a b`.
        match word.text.is_empty()
            || word.text.contains(|it: char| it.is_whitespace() || "\"'".contains(it))
        {
            true => text += &format!("{:?}", word.text),
            false => text += &word.text,
        }
        text.push(' ');
    }
    text.pop();
    let spans = line.words.iter().map(|it| it.span);
    let secret = crate::syntax::password::in_effective_line(&text);
    Line::new(text, secret, spans.reduce(Span::to).unwrap_or(Span::NOWHERE))
}

#[cfg(test)]
mod tests {
    use crate::{Memory, Options};

    fn lines(text: &str, password: &str) -> Vec<super::Line> {
        let files = Memory::new().with("h", text).with_variable("PASSWORD", password);
        let options = Options { local_peer: Some("lb1".into()), ..Options::default() };
        let config = crate::load(&["h".into()], &options, &files).config.expect("a valid file");
        config.outline().sections.into_iter().flat_map(|it| it.lines).collect()
    }

    #[test]
    fn a_loaded_configuration_has_its_effective_lines_without_secrets() {
        let text = r#"global
 setenv TOKEN hunter2
listen a :80
 mode   http # comment
.if streq("$HAPROXY_LOCALPEER",lb1)
 stats auth "me:$PASSWORD"
.else
 disabled
.endif
 http-request set-header Authorization "Bearer $TOKEN" if TRUE
 http-request deny unless { req.hdr(authorization) -m str hunter2 }
"#;
        let [one, other] = ["it's 1", "it's 2"].map(|password| lines(text, password));
        let expected = [
            "setenv TOKEN ***",
            "bind :80",
            "mode http",
            "stats auth \"me:***",
            "http-request set-header Authorization *** if TRUE",
            "http-request deny unless { req.hdr(authorization) ***",
        ];
        assert_eq!(one.iter().map(|it| &it.text).collect::<Vec<_>>(), expected);
        let same: Vec<bool> = one.iter().zip(&other).map(|(a, b)| a == b).collect();
        assert_eq!(same, [true, true, true, false, true, true]);
    }
}
