//! Secrets that rules put into a request or compare it with. Reports end up in tickets and in the logs of builds.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use findings::render::names_secret;
use findings::source::SourceMap;
use haproxy_cfg::model::Variables;
use haproxy_cfg::{Environment, secrets_of};
use proxy::trial::Change;

use super::Subject;

/// Shorter values are not searched for: they are part of too many others.
const SHORTEST: usize = 6;

/// The variables of the environment that a configuration names, with their values.
pub(super) fn named(
    sources: &SourceMap,
    variables: &Variables,
    world: &dyn Environment,
) -> BTreeMap<String, String> {
    let texts = sources.texts();
    let uses =
        texts.iter().flat_map(|text| text.split('$').skip(1).chain(text.split("env(").skip(1)));
    let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let names = uses.filter_map(|rest| rest.trim_start_matches('{').split(is_end).next());
    // One that is removed may have been used above that line.
    let value = |name: &str| variables.value(name, || None).or_else(|| world.variable(name));
    let names = names.filter(|name| !name.is_empty());
    names.filter_map(|name| Some((name.to_owned(), value(name)?))).collect()
}

/// Values that are not shown. A file may have thousands, and as many texts are searched for them.
#[derive(Debug)]
pub(super) struct Secrets {
    values: HashSet<String>,
    lengths: BTreeSet<usize>,
}

impl Secrets {
    /// Those of the lines that were judged, each with what it has changed; those that `global` puts into variables;
    /// and those of the environment whose names say that they are secret. What is part of the `request` is none: that
    /// is shown as it was given.
    pub(super) fn new<'c>(
        judged: impl Iterator<Item = (String, &'c [Change])>,
        Subject { sources, variables, .. }: &Subject,
        request: &str,
    ) -> Self {
        let variable = |name: &str| variables.get(name).cloned();
        let named = variables.iter().filter(|(name, _)| names_secret(name));
        let texts = sources.texts();
        let lines = texts.iter().flat_map(|text| text.lines());
        let of_global = lines.filter(|line| line.trim_start().starts_with("set-var"));
        let mut all: Vec<_> = of_global.flat_map(|line| secrets_of(line, &variable)).collect();
        for (line, changes) in judged {
            let written = secrets_of(&line, &variable);
            // What is made of one is one too: `%[str(me:PASSWORD),base64]`.
            let made = changes.iter().filter(|it| !written.is_empty() && names_secret(&it.what));
            all.extend(made.filter_map(|it| it.after.clone()));
            all.extend(written);
        }
        let all = all.into_iter().chain(named.map(|(_, value)| value.clone()));
        let values: HashSet<_> =
            all.filter(|it| it.len() >= SHORTEST && !request.contains(it)).collect();
        Self { lengths: values.iter().map(String::len).collect(), values }
    }

    /// The text without them.
    pub(super) fn hide(&self, text: &str) -> String {
        let (mut shown, mut hidden_until) = (String::new(), 0);
        for (at, letter) in text.char_indices() {
            let is_secret =
                |end: &usize| text.get(at..*end).is_some_and(|it| self.values.contains(it));
            let end = self.lengths.iter().rev().map(|length| at + length).find(is_secret);
            match end {
                _ if at < hidden_until => {}
                Some(_) => shown.push_str("********"),
                None => shown.push(letter),
            }
            hidden_until = hidden_until.max(end.unwrap_or(0));
        }
        shown
    }
}
