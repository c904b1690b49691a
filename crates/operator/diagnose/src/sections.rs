//! The sections of a haproxy.cfg, each with the lines that take effect in it, grouped so that they can be compared.
//!
//! Lines are grouped by keyword. Their order counts within a group, and not between groups. The tables below only
//! refine that rule, so a new keyword is compared without any entry here.

use std::collections::BTreeMap;
use std::rc::Rc;

use findings::source::Span;
use haproxy_cfg::Outline;

use crate::lines::{self, Difference, Groups, Line};

/// Keywords whose next word is a name or a part of the keyword.
const TWO_WORDS: &[&str] = &[
    "acl",
    "bind",
    "compression",
    "email-alert",
    "errorfile",
    "errorloc",
    "group",
    "hold",
    "mailer",
    "nameserver",
    "option",
    "peer",
    "presetenv",
    "server",
    "server-template",
    "setenv",
    "stats",
    "table",
    "tcp-request",
    "tcp-response",
    "timeout",
    "user",
];

/// Keywords that override each other, so that their order counts. Each list is one group, named after its first entry.
const FAMILIES: &[&[&str]] = &[
    &["log-format", "option httplog", "option httpslog", "option tcplog"],
    &["option http-keep-alive", "option http-server-close", "option httpclose"],
    &[
        "option httpchk",
        "option tcp-check",
        "option external-check",
        "option ssl-hello-chk",
        "option smtpchk",
        "option mysql-check",
        "option pgsql-check",
        "option redis-check",
        "option ldap-check",
    ],
    &["disabled", "enabled"],
];

/// Groups in which a section's own lines replace those of `defaults`. In all others both count.
const REPLACING: &[&str] = &[
    "balance",
    "cookie",
    "default_backend",
    "disabled",
    "errorfile",
    "hash-type",
    "http-check",
    "http-reuse",
    "log-format",
    "maxconn",
    "mode",
    "retries",
    "tcp-check",
    "timeout",
];

/// Sections by their type and name, such as `backend app`. Sections with the same first line are joined.
pub type Sections<'a> = BTreeMap<String, Section<'a>>;

#[derive(Clone, Debug)]
pub struct Section<'a> {
    /// Its first line.
    pub head: &'a Line,
    /// Its own lines.
    pub lines: Vec<&'a Line>,
    /// The lines of its `defaults` that apply to its type.
    inherited: Rc<[&'a Line]>,
}

/// The lines of a `defaults` section for frontends, for backends, and all of them.
type Defaults<'a> = [Rc<[&'a Line]>; 3];

/// The sections of a configuration. The lines of `defaults` are in the sections that inherit them. A `defaults` section
/// is listed itself only if it has a name and no proxy uses it, because `add backend` may.
pub fn sections(outline: &Outline) -> Sections<'_> {
    // A missing `global` is an empty one.
    static GLOBAL: Line = Line { text: String::new(), secret: None, span: Span::NOWHERE };
    let global = Section { head: &GLOBAL, lines: Vec::new(), inherited: Rc::default() };
    let mut all = Sections::from([("global".to_owned(), global)]);
    let mut named: BTreeMap<&str, Defaults<'_>> = BTreeMap::new();
    let (mut last, mut last_name) = (Defaults::default(), None);
    for section in &outline.sections {
        let words: Vec<&str> = section.head.text.split(' ').collect();
        let side = ["frontend", "backend", "listen"].iter().position(|it| *it == words[0]);
        // A proxy may have the name "from".
        let from = words
            .iter()
            .skip(1 + usize::from(side.is_some()))
            .skip_while(|it| **it != "from")
            .nth(1);
        let parent = from.and_then(|name| named.get(name));
        let (name, inherited) = match side {
            Some(side) => {
                if let Some(name) = from.copied().or(last_name) {
                    all.remove(&format!("defaults {name}"));
                }
                (words[..words.len().min(2)].join(" "), Rc::clone(&parent.unwrap_or(&last)[side]))
            }
            None if words[0] == "defaults" => {
                let inherited = parent.map(|it| Rc::clone(&it[2])).unwrap_or_default();
                last = ["frontend", "backend", "listen"].map(|kind| {
                    let lines = inherited.iter().copied().chain(&section.lines);
                    lines.filter(|it| it.applies_to(kind)).collect()
                });
                last_name = words.get(1).copied().filter(|it| *it != "from");
                let Some(name) = last_name else { continue };
                named.insert(name, last.clone());
                (format!("defaults {name}"), inherited)
            }
            None => (section.head.text.clone(), Rc::default()),
        };
        let new = || Section { head: &section.head, lines: Vec::new(), inherited };
        all.entry(name).or_insert_with(new).lines.extend(&section.lines);
    }
    all
}

impl<'a> Section<'a> {
    /// Whether this line comes from `defaults`.
    pub fn inherits(&self, line: &Line) -> bool {
        self.inherited.iter().any(|it| std::ptr::eq(*it, line))
    }

    /// The last line that starts with one of these keywords, in the section or its `defaults`.
    pub fn last(&self, keywords: &[&str]) -> Option<&'a str> {
        let all = self.inherited.iter().chain(&self.lines).map(|it| it.text.as_str());
        all.rev().find(|it| keywords.contains(&first_word(it)))
    }

    /// Whether it is `disabled`, perhaps by its `defaults`.
    pub fn is_disabled(&self) -> bool {
        self.last(&["disabled", "enabled"]) == Some("disabled")
    }

    fn groups(&self) -> Groups<'a> {
        let mut groups = Groups::new();
        for line in self.inherited.iter().chain(&self.lines) {
            let key = key(&line.text);
            let group = groups.entry(key).or_default();
            // `option NAME` is a switch, unless it has arguments or a family.
            let is_switch = key.starts_with("option ")
                && line.text.ends_with(key)
                && group.iter().all(|it| it.text.ends_with(key));
            if is_switch || REPLACING.contains(&first_word(key)) {
                let is_list = key.ends_with("-check") && !is_switch;
                group.retain(|it| is_list && (self.inherits(line) || !self.inherits(it)));
            }
            group.push(line);
        }
        groups
    }

    /// How the lines that take effect differ in `new`, group by group.
    pub fn compare(&self, new: &Self) -> Vec<GroupDifference<'a>> {
        if self.lines == new.lines && self.inherited == new.inherited {
            return Vec::new();
        }
        let mut all = Vec::new();
        let groups = (self.groups(), new.groups());
        for (key, old, new) in lines::unequal(&groups.0, &groups.1) {
            // The lines of an ACL are alternatives, and sockets have no order.
            let is_ordered = !matches!(first_word(key), "acl" | "bind") && key != "stats socket";
            let found = lines::differences(old, new, is_ordered).into_iter();
            let sizes = [old.len(), new.len()];
            all.extend(found.map(|difference| GroupDifference {
                key,
                sizes,
                is_ordered,
                difference,
            }));
        }
        // The order decides which backup server is used, which server a hash selects, and which `default-server`
        // applies.
        let servers = |section: &Self| -> Vec<&'a Line> {
            let is_server = |it: &&Line| {
                matches!(first_word(&it.text), "server" | "server-template" | "default-server")
            };
            section.inherited.iter().chain(&section.lines).copied().filter(is_server).collect()
        };
        let moved = lines::reordered(&servers(self), &servers(new), |it| key(&it.text));
        all.extend(moved.map(|difference| GroupDifference {
            key: "server",
            sizes: [0; 2],
            is_ordered: true,
            difference,
        }));
        all
    }
}

/// A difference within a group of lines.
#[derive(Clone, Copy, Debug)]
pub struct GroupDifference<'a> {
    /// The group: `timeout client`, `http-request`, `server web1`.
    pub key: &'a str,
    /// The number of its lines on each side.
    pub sizes: [usize; 2],
    /// Whether their order counts.
    pub is_ordered: bool,
    pub difference: Difference<'a>,
}

/// The first word of a line.
pub fn first_word(text: &str) -> &str {
    text.split(' ').next().unwrap_or_default()
}

/// The keyword of a line, with the name that follows it in lines such as `server`. It has no value.
pub fn keyword(text: &str) -> &str {
    let text = text.strip_prefix("no ").or_else(|| text.strip_prefix("default ")).unwrap_or(text);
    let words = if TWO_WORDS.contains(&first_word(text)) { 2 } else { 1 };
    text.match_indices(' ').nth(words - 1).map_or(text, |(at, _)| &text[..at])
}

/// The group of a line.
pub fn key(text: &str) -> &str {
    let key = keyword(text);
    FAMILIES.iter().find(|it| it.contains(&key)).map_or(key, |family| family[0])
}
