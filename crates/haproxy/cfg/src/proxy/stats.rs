//! `stats …` of proxies.

use crate::diagnostics::{Consistency, Finding, Usage};
use crate::keyword::allowed_in::ALL;
use crate::keyword::value::{OFF, ON, SECONDS, text};
use crate::keyword::{Keyword, field_in, ignored, key, reason};
use crate::model::action::{Action, Rule};
use crate::model::proxy::Stats;
use crate::proxy::Draft;
use crate::rule::{self, list};
use crate::sections::global::joined;

/// The default authentication realm of a statistics page.
const REALM: &str = "HAProxy Statistics";

/// The proxy's statistics page, which any `stats` keyword enables. A proxy's first `stats` line
/// starts a new page that inherits nothing from `defaults`, not even its URI or users.
fn stats(draft: &mut Draft) -> &mut Stats {
    let inherited = draft.proxy.stats.take_if(|_| draft.inherits_stats);
    draft.inherits_stats = false;
    draft.proxy.stats.get_or_insert_with(|| Stats {
        uri: "/haproxy?stats".to_owned(),
        realm: REALM.to_owned(),
        users: Vec::new(),
        drops_inherited_auth: inherited.is_some_and(|page| !page.users.is_empty()),
        rules: Vec::new(),
        admin: Vec::new(),
        refresh: None,
        hide_version: draft.hides_version,
        node: None,
        description: None,
        legends: false,
        modules: false,
        scope: Vec::new(),
    })
}

pub(crate) static KEYWORDS: &[Keyword<Draft>] = &[
    key("stats enable", "", ALL, |_, draft, _| {
        stats(draft);
        Ok(())
    }),
    field_in("stats uri", ALL, text("<prefix>", "an URI prefix"), |it| &mut stats(it).uri),
    field_in("stats realm", ALL, text("<realm>", "an realm name"), |it| &mut stats(it).realm),
    field_in("stats refresh", ALL, SECONDS.or_none(), |it| &mut stats(it).refresh),
    key("stats auth", "<user>:<password>", ALL, |_, draft, args| {
        let word = args.need("a user:password account")?;
        let (user, password) = word.text.split_once(':').unwrap_or_else(|| {
            let message = "'stats auth' has no colon: this user can log in with an empty password";
            args.warnings.push(Finding::warning(Usage::Value, message).at(word.span, ""));
            // The rest may be the password, so no warning may show it.
            args.rest();
            (&word.text, "")
        });
        if password.is_empty() && word.text.ends_with(':') {
            args.warnings.push(crate::sections::users::empty_password(word));
        }
        let users = &mut stats(draft).users;
        if users.iter().any(|(known, _)| known == user) {
            let message = "'stats auth' : this user already has a password, so the line is ignored";
            args.warnings.push(Finding::warning(Consistency::Duplicate, message).at(args.span, ""));
        } else {
            users.push((user.to_owned(), password.to_owned()));
        }
        Ok(())
    }),
    key("stats scope", "<proxy>|.", ALL, |_, draft, args| {
        stats(draft).scope.push(args.text("a proxy name")?);
        Ok(())
    }),
    field_in("stats hide-version", ALL, ON, |it| &mut stats(it).hide_version),
    field_in("stats show-version", ALL, OFF, |it| &mut stats(it).hide_version),
    field_in("stats show-legends", ALL, ON, |it| &mut stats(it).legends),
    field_in("stats show-modules", ALL, ON, |it| &mut stats(it).modules),
    key("stats show-node", "[<name>]", ALL, |context, draft, args| {
        let name = args.word().map(|word| word.text.clone());
        stats(draft).node = Some(name.unwrap_or_else(|| context.node()));
        Ok(())
    }),
    key("stats show-desc", "[<text>]", ALL, |context, draft, args| {
        let text = joined(args);
        let text = if text.is_empty() { context.description() } else { text };
        stats(draft).description = Some(text);
        Ok(())
    }),
    key("stats admin", "if|unless <condition>", ALL, |context, draft, args| {
        context.list = list::REQUEST;
        let condition = context.condition(args)?;
        if condition.is_none() {
            return Err(args.missing("'if' or 'unless' followed by a condition"));
        }
        stats(draft).admin.push(condition);
        Ok(())
    }),
    key(
        "stats http-request",
        "allow|deny|auth [if|unless <condition>]",
        ALL,
        |context, draft, args| {
            let mut rule = rule::rule(context, args, list::REQUEST)?;
            if let Some(Rule { action: Action::Authenticate(realm), .. }) = &mut rule {
                realm.get_or_insert_with(|| REALM.to_owned());
            }
            stats(draft).rules.extend(rule);
            Ok(())
        },
    ),
    ignored(&["stats bind-process"], ALL).because(reason::ONE_PROCESS),
];
