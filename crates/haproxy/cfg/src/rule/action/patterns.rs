//! Actions on maps and ACLs loaded from files.

use std::sync::{Arc, OnceLock};

use findings::Severity;
use sample::pattern::Reference;
use sample::raw::hide;

use super::edit::edit;
use super::{Action, Row, action};
use crate::diagnostics::{Consistency, Finding, HaproxyLevel};
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::context::Context;
use crate::rule::inside;
use crate::rule::list::HTTP;
use crate::syntax::lexer::Word;

pub(super) static ROWS: &[Row] = &[
    action!("set-map", "(<file>) <key> <value>", HTTP, |context, args| {
        let target = Target::new(context, args)?;
        let key = context.format(args.need("a key")?)?;
        let value = context.format(args.need("a value")?)?;
        edit(move |message| {
            let (key, value) = (message.text(&key), message.text(&value));
            let (key, value) = (hide(&key), hide(&value));
            for list in target.lists() {
                // A key that is invalid for the list's match method is not added.
                let _ = list.ensure(&key, Some(&value));
            }
            Ok(())
        })
    }),
    action!("del-map", "(<file>) <key>", HTTP, delete),
    action!("add-acl", "(<file>) <key>", HTTP, |context, args| {
        let target = Target::new(context, args)?;
        let key = context.format(args.need("a key")?)?;
        edit(move |message| {
            let key = message.text(&key);
            for list in target.lists() {
                let _ = list.ensure(&hide(&key), None);
            }
            Ok(())
        })
    }),
    action!("del-acl", "(<file>) <key>", HTTP, delete),
];

/// The file that a rule modifies. The rule does not load it: ACLs and maps do, possibly on later lines.
pub(crate) struct Target {
    name: Word,
    lists: OnceLock<Vec<Arc<Reference>>>,
}

impl Target {
    fn new(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Arc<Self>, Fault> {
        let target = Arc::new(Self { name: inside(args)?, lists: OnceLock::new() });
        context.changed_lists.push(Arc::clone(&target));
        Ok(target)
    }

    fn lists(&self) -> &[Arc<Reference>] {
        self.lists.get().map_or(&[], Vec::as_slice)
    }
}

/// Links the rules to their lists, after all lists are loaded.
pub(crate) fn find_lists(context: &mut Context<'_>) {
    for target in std::mem::take(&mut context.changed_lists) {
        let Target { name, lists } = &*target;
        let named = context.compiler.lists().iter().filter(|list| list.is_from(&name.text));
        named.clone().for_each(|list| list.mark_dynamic());
        if lists.get_or_init(|| named.cloned().collect()).is_empty() {
            let message =
                format!("no ACL or map uses the file '{}', so the rule has no effect", name.text);
            // Only advice: HAProxy has no such warning, and `zero-warning` would reject the file.
            let finding = Finding::new(Severity::Advice, Consistency::Undefined, message);
            context.findings.push(finding.class(HaproxyLevel::Notice).at(name.span, ""));
        }
    }
}

/// `del-map` and `del-acl`
fn delete(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Action, Fault> {
    let target = Target::new(context, args)?;
    let key = context.format(args.need("a key")?)?;
    edit(move |message| {
        let key = message.text(&key);
        for list in target.lists() {
            list.discard(&hide(&key));
        }
        Ok(())
    })
}
