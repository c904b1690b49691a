//! `defaults` sections: inheritance by proxies, and which proxies can run their rules.

use findings::source::Span;
use sample::Mention;

use crate::diagnostics::{Consistency, Finding};
use crate::model::action::{Action, Rule};
use crate::model::proxy::Kind;
use crate::proxy::Draft;
use crate::syntax::lexer::Word;
use crate::syntax::reader::Section;

/// A `defaults` section.
pub(crate) struct Defaults {
    pub(crate) name: Option<String>,
    /// The location of the section header.
    pub(crate) span: Span,
    /// The settings that proxies inherit.
    pub(crate) draft: Box<Draft>,
    /// The types of sections that have inherited from this one, as bits.
    pub(crate) users: u8,
    /// Whether no enabled proxy inherits from this section: see [`is_unused`].
    pub(crate) is_unused: bool,
    /// The argument of its own `mode` line.
    pub(crate) mode: Option<String>,
    pub(crate) deferred: Deferred,
}

/// The references of an unused section. Their targets need to exist only if `add backend` uses the section.
#[derive(Default)]
pub(crate) struct Deferred {
    pub(crate) errors: Vec<Finding>,
    pub(crate) mentions: Vec<(Span, Mention)>,
    pub(crate) tables: Vec<Word>,
}

const FRONTEND: u8 = 1;
const BACKEND: u8 = 2;
/// A section that inherits with `from`, and one that inherits implicitly.
const NAMED: u8 = 4;
const UNNAMED: u8 = 8;

/// The bit of [`Defaults::users`] for a section of this type.
fn side(kind: Option<Kind>) -> u8 {
    match kind {
        Some(Kind::Frontend) => FRONTEND,
        Some(Kind::Backend) => BACKEND,
        _ => 0,
    }
}

/// Whether none of the `later` sections, except `disabled` proxies, can inherit from the `defaults`
/// with this name. Section headers are interpreted as in `sections::parse_proxy`.
pub(crate) fn is_unused(name: &str, own: &Section, later: &[Section]) -> bool {
    let mut is_last = true;
    !later.iter().any(|section| {
        let words = &section.head.words;
        let kind = words[0].text.as_str();
        let is_proxy = matches!(kind, "frontend" | "backend" | "listen");
        is_last &= kind != "defaults";
        // A proxy may have the name "from".
        let rest = words.iter().skip(1 + usize::from(is_proxy));
        let from = rest.skip_while(|word| word.text != "from").nth(1);
        from.map_or(is_proxy && is_last, |from| from.text == name)
            && !(is_proxy && is_disabled(own, section))
    })
}

/// Whether a proxy is disabled by its own lines, or else by those of its `defaults`.
fn is_disabled(defaults: &Section, proxy: &Section) -> bool {
    let mut words = defaults.lines.iter().chain(&proxy.lines).map(|it| it.words[0].text.as_str());
    words.rfind(|word| matches!(*word, "disabled" | "enabled")) == Some("disabled")
}

impl Defaults {
    /// Records that the section at `span` inherits from this one; `kind` is `None` for another
    /// `defaults`. Returns a finding if that is invalid or ambiguous.
    pub(crate) fn used_by(
        &mut self,
        kind: Option<Kind>,
        named: bool,
        span: Span,
    ) -> Option<Finding> {
        let before = self.users;
        self.users |= side(kind) | if named { NAMED } else { UNNAMED };
        let becomes_ambiguous = before & (NAMED | UNNAMED) != 0
            && before & (NAMED | UNNAMED) != NAMED | UNNAMED
            && self.users & (NAMED | UNNAMED) == NAMED | UNNAMED;
        self.conflict_with(kind, span).or_else(|| {
            let message = "the last defaults section is used implicitly here and by name elsewhere: \
                           always use 'from', or add a defaults section that no 'from' refers to";
            let warning = || Finding::warning(Consistency::Inherited, message).at(span, "");
            becomes_ambiguous.then(|| warning().also(self.span, "the defaults section"))
        })
    }

    /// The error if the section at `span` cannot inherit this one's rules.
    pub(crate) fn conflict_with(&self, kind: Option<Kind>, span: Span) -> Option<Finding> {
        let proxy = &self.draft.proxy;
        let connection_rules = [&proxy.connection_rules, &proxy.session_rules];
        let connection_rules = connection_rules.iter().any(|rules| !rules.is_empty());
        let has_response_rules = !proxy.tcp_response_rules.0.is_empty();
        let rules = self.has_rules();
        let message = match kind {
            None if rules => {
                "a defaults section cannot inherit from a defaults section defining TCP/HTTP rules"
            }
            Some(Kind::Listen) if rules => {
                "a listen section cannot inherit from a defaults section defining TCP/HTTP rules"
            }
            Some(Kind::Backend) if connection_rules => {
                "a backend section cannot inherit from a defaults section defining \
                 'tcp-request connection' or 'tcp-request session' rules"
            }
            Some(Kind::Frontend) if has_response_rules => {
                "a frontend section cannot inherit from a defaults section defining \
                 'tcp-response content' rules"
            }
            _ if rules
                && (self.users | side(kind)) & (FRONTEND | BACKEND) == FRONTEND | BACKEND =>
            {
                "frontends and backends cannot inherit from the same defaults section if it defines \
                 TCP/HTTP rules"
            }
            _ => return None,
        };
        let finding = Finding::error(Consistency::Inherited, message).at(span, "");
        Some(finding.also(self.span, "the defaults section"))
    }

    /// Stores the unknown user groups in this section's rules, to be reported for each proxy that inherits them.
    pub(crate) fn record_groups(&mut self, mentions: &[(Span, Mention)]) {
        let has_rules = self.has_rules();
        for (span, mention) in mentions.iter().chain(&self.deferred.mentions) {
            if let Mention::UnknownGroup(message) = mention
                && has_rules
            {
                self.draft.unknown_groups.push((*span, message.clone()));
            }
        }
    }

    fn has_rules(&self) -> bool {
        let proxy = &self.draft.proxy;
        let others = [&proxy.connection_rules, &proxy.session_rules, &proxy.tcp_response_rules.0];
        self.rules().chain(others.into_iter().flatten()).next().is_some()
    }

    /// Rules that run for each request.
    fn rules(&self) -> impl Iterator<Item = &Rule> {
        let proxy = &self.draft.proxy;
        let lists = [&proxy.content_rules.0, &proxy.request_rules, &proxy.response_rules];
        lists.into_iter().flatten().chain(&proxy.after_rules)
    }

    /// The error for `track-sc` without a table, because `defaults` has no table of its own.
    pub(crate) fn lacks_table(&self) -> Option<Finding> {
        let proxy = &self.draft.proxy;
        let all = self.rules().chain(&proxy.connection_rules).chain(&proxy.session_rules);
        let rule =
            all.into_iter().find(|it| matches!(it.action, Action::Track { table: None, .. }))?;
        let name = self.name.as_deref().unwrap_or_default();
        let message = format!(
            "Proxy '{name}': unable to find table '{name}' referenced by a 'track-sc' rule"
        );
        let finding = Finding::error(Consistency::Undefined, message).at(rule.span, "");
        Some(finding.help("specify a table: 'track-sc0 src table <backend>'"))
    }
}
