//! `userlist`: users with their passwords and groups.

use std::collections::{HashMap, HashSet};

use sample::users::{Hash, Password, User, UserList};

use crate::diagnostics::{Consistency, Finding, HaproxyLevel, Usage};
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::context::Context;
use crate::keyword::reference::{Entry, entries};
use crate::keyword::{Keyword, key, listed, similar};
use crate::sections::small_sections;
use crate::syntax::lexer::Word;
use crate::syntax::reader::Section;

/// A `userlist` section being parsed.
#[derive(Default)]
struct Draft {
    list: UserList,
    /// `group … users …`
    groups: Vec<(String, Vec<String>)>,
    group_names: HashSet<String>,
    /// The index of each user in the list.
    users: HashMap<String, usize>,
}

impl Draft {
    /// Warns that a duplicate user or group is ignored.
    fn duplicate(&self, kind: &str, name: &str, args: &mut Args<'_>) {
        let list = &self.list.name;
        let message = format!("ignoring duplicated {kind} '{name}' in userlist '{list}'");
        args.warnings.push(Finding::warning(Consistency::Duplicate, message).at(args.span, ""));
    }
}

static KEYWORDS: &[&[Keyword<Draft>]] = &[&[
    key("user", "<name> [password|insecure-password <p>] [groups <g>,…]", ANY, user),
    key("group", "<name> [users <u>,…]", ANY, |_, it, args| {
        let name = args.text("a name")?;
        let users = if args.flag("users") { parts(args) } else { Vec::new() };
        if !it.group_names.insert(name.clone()) {
            it.duplicate("group", &name, args);
        } else {
            it.groups.push((name, users));
        }
        Ok(())
    }),
]];

/// Parses comma-separated names. Templates write the keyword even if the list is empty.
fn parts(args: &mut Args<'_>) -> Vec<String> {
    let names = args.word().map_or("", |word| word.text.as_str());
    names.split(',').filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

fn user(context: &mut Context<'_>, it: &mut Draft, args: &mut Args<'_>) -> Result<(), Fault> {
    let mut user =
        User { name: args.text("a name")?, password: Password::None, groups: Vec::new() };
    while let Some(word) = args.word() {
        match word.text.as_str() {
            "password" => {
                // An empty hash matches no password.
                let empty = word.with_text("");
                let hash = args.word().unwrap_or(&empty);
                if let Some(objection) = Password::hash_error(&hash.text) {
                    // HAProxy has no such warning, so `zero-warning` must not count it. `!` is a
                    // deliberate way to lock an account.
                    let finding = Finding::warning(Usage::Value, objection)
                        .class(HaproxyLevel::Notice)
                        .at(hash.span, "");
                    context.findings.push(finding);
                }
                user.password = Password::Hashed(Hash::new(hash.text.clone()));
            }
            "insecure-password" => {
                let password = args.word().map_or("", |word| word.text.as_str());
                if password.is_empty() {
                    args.warnings.push(empty_password(word));
                }
                user.password = Password::Plain(password.to_owned());
            }
            "groups" => user.groups = parts(args),
            _ => {
                let known = ["password", "insecure-password", "groups"];
                let message = format!("'user' only supports {} options", listed(&known));
                return Err(Box::new(similar(message, word, known)));
            }
        }
    }
    if it.users.contains_key(&user.name) {
        it.duplicate("user", &user.name, args);
    } else {
        it.users.insert(user.name.clone(), it.list.users.len());
        it.list.users.push(user);
    }
    Ok(())
}

/// The warning for an empty password. HAProxy has no such warning, so `zero-warning` must not count it.
pub(crate) fn empty_password(word: &Word) -> Finding {
    Finding::warning(
        Usage::Value,
        "the password is empty: anyone who knows this user name can log in",
    )
    .class(HaproxyLevel::Notice)
    .at(word.span, "")
}

/// Parses a section, and the sections with the same name that follow it before any other
/// `userlist`. HAProxy ignores only their headers.
pub(crate) fn list(section: &Section, later: &[Section], context: &mut Context<'_>) -> UserList {
    let name = section.head.words.get(1).map_or("", |word| word.text.as_str());
    let list = UserList { name: name.to_owned(), ..UserList::default() };
    let mut draft = Draft { list, ..Draft::default() };
    let lists = later.iter().filter(|it| it.head.words[0].text == "userlist");
    let more = lists.take_while(|it| it.head.words.get(1).is_some_and(|word| word.text == name));
    for section in std::iter::once(section).chain(more) {
        small_sections::lines(KEYWORDS, section, context, &mut draft);
    }
    let list = &draft.list;
    let groups =
        list.users.iter().flat_map(|user| user.groups.iter().map(move |it| (&user.name, it)));
    let unknown_groups = groups
        .filter(|(_, group)| !draft.group_names.contains(*group))
        .map(|(user, group)| format!("no such group '{group}' specified in user '{user}'"));
    let users =
        draft.groups.iter().flat_map(|(group, users)| users.iter().map(move |it| (group, it)));
    let unknown_users = users
        .filter(|(_, user)| !draft.users.contains_key(*user))
        .map(|(group, user)| format!("no such user '{user}' specified in group '{group}'"));
    for what in unknown_groups.chain(unknown_users) {
        let message = format!("userlist '{}': {what}", list.name);
        let span = section.head.words[0].span;
        context.findings.push(Finding::error(Consistency::Undefined, message).at(span, ""));
    }
    for (group, users) in draft.groups {
        for index in users.iter().filter_map(|name| draft.users.get(name)) {
            let user = &mut draft.list.users[*index];
            if !user.groups.contains(&group) {
                user.groups.push(group.clone());
            }
        }
        draft.list.groups.push(group);
    }
    draft.list
}

/// The section's keywords, for the reference.
pub(crate) fn reference() -> Vec<Entry> {
    entries(KEYWORDS, None, &[])
}
