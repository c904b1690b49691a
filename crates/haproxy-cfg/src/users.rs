//! `userlist`: users with their passwords and groups.

use sample::users::{Password, User, UserList};

use crate::arguments::{Args, Fault};
use crate::context::Context;
use crate::diagnostics::{Consistency, Finding, Usage};
use crate::keyword::{Keyword, key, listed, place::ANY, similar};
use crate::reader::Section;
use crate::small_sections;

/// What is read of a list.
struct Draft {
    list: UserList,
    /// `group … users …`
    groups: Vec<(String, Vec<String>)>,
}

static KEYWORDS: &[&[Keyword<Draft>]] = &[&[
    key("user", "<name> [password|insecure-password <p>] [groups <g>,…]", ANY, user),
    key("group", "<name> [users <u>,…]", ANY, |_, it, args| {
        let name = args.text("a name")?;
        let users = if args.flag("users") { parts(args, "users")? } else { Vec::new() };
        it.groups.push((name, users));
        Ok(())
    }),
]];

fn parts(args: &mut Args<'_>, what: &str) -> Result<Vec<String>, Fault> {
    let word = args.need(&format!("{what}, separated by commas"))?;
    Ok(word.text.split(',').filter(|part| !part.is_empty()).map(str::to_owned).collect())
}

fn user(context: &mut Context<'_>, it: &mut Draft, args: &mut Args<'_>) -> Result<(), Fault> {
    let mut user =
        User { name: args.text("a name")?, password: Password::None, groups: Vec::new() };
    while let Some(word) = args.word() {
        match word.text.as_str() {
            "password" => {
                // An empty one, as of a variable that is not set, lets nobody in.
                let empty = word.with_text("");
                let hash = args.word().unwrap_or(&empty);
                if let Some(objection) = Password::objection(&hash.text) {
                    let finding = Finding::warning(Usage::Value, objection).at(hash.place, "");
                    context.findings.push(finding);
                }
                user.password = Password::Hashed(hash.text.clone());
            }
            // It may be empty, as a variable that is not set.
            "insecure-password" => {
                let password = args.word().map(|word| word.text.clone());
                user.password = Password::Plain(password.unwrap_or_default());
            }
            "groups" => user.groups = parts(args, "groups")?,
            _ => {
                let known = ["password", "insecure-password", "groups"];
                let message = format!("'user' only supports {} options", listed(&known));
                return Err(Box::new(similar(message, word, known)));
            }
        }
    }
    if it.list.users.iter().any(|known| known.name == user.name) {
        let message =
            format!("ignoring duplicated user '{}' in userlist '{}'", user.name, it.list.name);
        args.warnings.push(Finding::warning(Consistency::Duplicate, message).at(args.place, ""));
    } else {
        it.list.users.push(user);
    }
    Ok(())
}

/// Reads the section.
pub(crate) fn list(section: &Section, context: &mut Context<'_>) -> UserList {
    let name = section.head.words.get(1).map_or_else(String::new, |word| word.text.clone());
    let mut draft = Draft { list: UserList { name, users: Vec::new() }, groups: Vec::new() };
    small_sections::lines(KEYWORDS, section, context, &mut draft);
    let list = &draft.list;
    let groups =
        list.users.iter().flat_map(|user| user.groups.iter().map(move |it| (&user.name, it)));
    let lost = groups
        .filter(|(_, group)| draft.groups.iter().all(|(name, _)| name != *group))
        .map(|(user, group)| format!("no such group '{group}' specified in user '{user}'"));
    let users =
        draft.groups.iter().flat_map(|(group, users)| users.iter().map(move |it| (group, it)));
    let unknown = users
        .filter(|(_, user)| list.users.iter().all(|it| it.name != **user))
        .map(|(group, user)| format!("no such user '{user}' specified in group '{group}'"));
    for what in lost.chain(unknown) {
        let message = format!("userlist '{}': {what}", list.name);
        let place = section.head.words[0].place;
        context.findings.push(Finding::error(Consistency::Undefined, message).at(place, ""));
    }
    for (group, users) in draft.groups {
        for user in &mut draft.list.users {
            if users.contains(&user.name) && !user.groups.contains(&group) {
                user.groups.push(group.clone());
            }
        }
    }
    draft.list
}
