//! Passwords in command lines: where the usual programs take them.

use std::ops::Range;

use crate::render::{names_secret, tokens_of_url};

/// Programs by the start of their names, and the option that they take a password with.
const OPTIONS: &[(&str, &str)] = &[
    ("sshpass", "-p"),
    ("check_mysql", "-p"),
    ("check_http", "-a"),
    ("mongo", "-p"),
    ("redis-cli", "-a"),
    ("valkey-cli", "-a"),
    ("ldap", "-w"),
    ("ipmitool", "-P"),
    ("mosquitto_", "-P"),
    ("snmpget", "-c"),
    ("snmpwalk", "-c"),
];

/// So many further words may belong to a password. Without a limit a long line would take time by its square.
const MOST_PARTS: usize = 16;

/// Where the passwords of a command line are.
#[must_use]
pub fn secrets(line: &str) -> Vec<Range<usize>> {
    // Python prints a command as a list: `['redis-cli', '-a', 'password']`.
    let is_comma = |word: &str| word == "," && line[end(line, word)..].starts_with(' ');
    let words = line.split(is_border).filter(|word| !word.is_empty());
    let words = words.filter(|word| !is_comma(word) || !follows_element(line, word));
    let words: Vec<&str> = words.collect();
    let mut found = Vec::new();
    let mut program = "";
    let mut has_curl = false;
    for (at, &word) in words.iter().enumerate() {
        let next = |ahead: usize| words.get(at + ahead).copied();
        let name = word.rsplit('/').next().unwrap_or(word);
        let is_mysql = |name: &str| name.starts_with("mysql") || name.starts_with("mariadb");
        let option = |name: &str| OPTIONS.iter().find(|it| name.starts_with(it.0)).map(|it| it.1);
        // A user or a host may be called like the program.
        let is_value = !program.is_empty() && words[at - 1].starts_with('-');
        if !is_value && (is_mysql(name) || option(name).is_some()) {
            program = name;
        }
        has_curl |= name == "curl";
        let user = user_of_curl(word).filter(|_| has_curl);
        let option = if is_mysql(program) { Some("-p") } else { option(program) };
        let secret = match option.and_then(|option| word.strip_prefix(option)) {
            // Behind a bare `-p` of MySQL stands the database, unless a quote has parted them.
            Some("") if is_mysql(program) => {
                next(1).filter(|_| !line[end(line, word)..].starts_with(char::is_whitespace))
            }
            Some("") => next(1),
            Some(attached) => Some(attached),
            None if matches!(word, "-u" | "--user") || user == Some("") => {
                next(1).and_then(behind_user).or_else(|| next(2)?.strip_prefix(':'))
            }
            None if user.is_some() => user.and_then(behind_user),
            None if announces_secret(word) => match next(1) {
                Some("Bearer" | "Basic") => next(2),
                value => value.filter(|it| !it.starts_with(['-', '/'])),
            },
            None => None,
        };
        // A quote has parted it from its user: `me:'password'`.
        let secret = secret.and_then(|it| match it {
            "" => following(line, &words, it)
                .into_iter()
                .next()
                .filter(|(gap, _)| !gap.contains(char::is_whitespace))
                .map(|(_, password)| password),
            _ => Some(it),
        });
        // Only in a query do these signs end a value.
        let is_query = word.split('=').next().is_some_and(|it| it.contains(['?', '&']));
        let value = assigned(word).filter(|_| !is_query);
        let parts = secret.into_iter().chain(value).flat_map(|it| parts_of(line, &words, it));
        let within = word.split(['?', '&']).filter_map(assigned).chain(before_host(word));
        let all = parts.chain(within).chain(tokens_of_url(word));
        found.extend(all.map(|it| end(line, it) - it.len()..end(line, it)));
    }
    found
}

/// The words behind a part of the line, each with what stands between it and the one before.
fn following<'l>(line: &'l str, words: &[&'l str], part: &str) -> Vec<(&'l str, &'l str)> {
    let mut from = end(line, part);
    let first = words.partition_point(|word| end(line, word) <= from);
    let mut found = Vec::new();
    for &word in words[first..].iter().take(MOST_PARTS) {
        found.push((&line[from..end(line, word) - word.len()], word));
        from = end(line, word);
    }
    found
}

/// The words of a password: it goes on to the end of its quotes, or else behind a backslash.
fn parts_of<'l>(line: &'l str, words: &[&'l str], first: &'l str) -> Vec<&'l str> {
    let before = line[..end(line, first) - first.len()].chars().next_back();
    let goes_on = |gap: &str| match before {
        Some(quote @ ('"' | '\'')) => !gap.contains(quote),
        _ => gap.chars().all(|c| c == '\\'),
    };
    let rest = following(line, words, first).into_iter().take_while(|(gap, _)| goes_on(gap));
    std::iter::once(first).chain(rest.map(|(_, word)| word)).collect()
}

/// Whether a quote that closes stands before this part of the line.
fn follows_element(line: &str, part: &str) -> bool {
    let before = line[..end(line, part) - part.len()].strip_suffix(['"', '\'']);
    before.is_some_and(|it| !it.ends_with(char::is_whitespace))
}

fn is_border(c: char) -> bool {
    c.is_whitespace() || matches!(c, '"' | '\'' | '\\')
}

/// Where a part of the line ends.
fn end(line: &str, part: &str) -> usize {
    part.as_ptr() as usize - line.as_ptr() as usize + part.len()
}

/// `--password`, `-token`, `PGPASSWORD=` before a quote, the name of a header such as `X-Auth-Token:`.
fn announces_secret(word: &str) -> bool {
    let is_option =
        word.starts_with("--") && !word.contains('=') || matches!(word, "-password" | "-token");
    (is_option || word.ends_with([':', '='])) && is_secret(word)
}

/// Whether the name of an option, a variable or a header stands for a secret.
fn is_secret(name: &str) -> bool {
    names_secret(name) || matches!(name.trim_end_matches('='), "REDISCLI_AUTH" | "VALKEYCLI_AUTH")
}

/// The value of `--password=X` or `PGPASSWORD=X`, unless it is a path.
fn assigned(text: &str) -> Option<&str> {
    let (name, value) = text.split_once('=')?;
    (is_secret(name) && !value.starts_with('/')).then_some(value)
}

/// What stands behind the `u` of `-sku` or `-ume:password`. Only switches without a value may come before it.
fn user_of_curl(word: &str) -> Option<&str> {
    word.strip_prefix('-')?.trim_start_matches(|c| "46GILNSfgiklnqsv".contains(c)).strip_prefix('u')
}

/// The password of `user:password`.
fn behind_user(word: &str) -> Option<&str> {
    word.split_once(':').map(|(_, password)| password)
}

/// The password of `user:password@host`.
fn before_host(word: &str) -> Option<&str> {
    let (user, _) = word.split_once("://").map_or(word, |(_, rest)| rest).rsplit_once('@')?;
    let (name, password) = user.split_once(':')?;
    let is_port = password.split_once('/').is_some_and(|(port, _)| port.parse::<u16>().is_ok());
    (!name.contains('/') && name != "mailto" && !is_port).then_some(password)
}
