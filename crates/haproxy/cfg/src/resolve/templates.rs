//! Prepares named `defaults` sections for `add backend`. A problem that affects only such a backend is not a finding of
//! the configuration: the command reports it.

use std::collections::HashMap;

use crate::diagnostics::{Finding, HaproxyLevel};
use crate::keyword::context::Context;
use crate::model::Name;
use crate::model::proxy::{Kind, Mode, ServerState};
use crate::model::template::{Prototype, Template};
use crate::proxy::defaults::Defaults;
use crate::resolve::{self, Backends, Names};

/// The templates by name. Of several sections with one name, the last is used.
pub(crate) fn resolve_all(
    sections: &[Defaults],
    backends: &Backends,
    context: &mut Context<'_>,
    names: &Names<'_>,
) -> HashMap<Name, Template> {
    let named = sections.iter().filter_map(|it| Some((it.name.as_deref()?, it)));
    let last: HashMap<_, _> = named.clone().collect();
    let used = named.filter(|(name, section)| std::ptr::eq(last[name], *section));
    used.map(|(name, section)| {
        let proxy = &section.draft.proxy;
        let unsupported_mode = match section.mode.as_deref() {
            Some("spop") => Some("spop"),
            _ if proxy.is_log_backend => Some("log"),
            _ => (proxy.mode == Mode::Udp).then_some("udp"),
        };
        let [tcp, http] =
            [Mode::Tcp, Mode::Http].map(|mode| prototype(section, mode, backends, context, names));
        let mode = section.mode.is_some().then_some(proxy.mode);
        (name.into(), Template { mode, unsupported_mode, tcp, http })
    })
    .collect()
}

/// Resolves and checks an empty backend that inherits from `section`.
fn prototype(
    section: &Defaults,
    mode: Mode,
    backends: &Backends,
    context: &mut Context<'_>,
    names: &Names<'_>,
) -> Prototype {
    let mut draft = section.draft.clone();
    draft.checks.inherit();
    // In an expression, the empty name means the proxy that evaluates it.
    (draft.proxy.name, draft.proxy.kind, draft.proxy.mode) = ("".into(), Kind::Backend, mode);
    (draft.state_file, draft.proxy.server_state) = (None, ServerState::None);
    let changed_lines = context.changed.len();
    let findings = context.isolate_findings(|context| {
        context.findings.extend(section.deferred.errors.iter().cloned());
        context.findings.extend(section.conflict_with(Some(Kind::Backend), section.span));
        context.mentions.clone_from(&section.deferred.mentions);
        context.tables.clone_from(&section.deferred.tables);
        resolve::resolve_draft(&mut draft, backends, context, names.config);
        resolve::check_mentions(context, names);
        resolve::check_proxy_references(context, names, &draft.proxy);
    });
    context.changed.truncate(changed_lines);
    let messages = |class| {
        let of_class = findings.iter().filter(|it: &&Finding| it.class == class);
        of_class.map(|it| format!("{}.", it.message.trim_end_matches('.'))).collect::<Vec<_>>()
    };
    match messages(HaproxyLevel::Alert) {
        errors if errors.is_empty() => Prototype {
            proxy: Some(Box::new(draft.proxy)),
            messages: messages(HaproxyLevel::Warning),
        },
        errors => Prototype { proxy: None, messages: errors },
    }
}
