//! Secrets of a keepalived.conf, which no finding may show.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::Range;

use findings::meant::closest;
use findings::render::names_secret;

use crate::arguments;
use crate::keywords::blocks_with;
use crate::preprocess::listed;

/// Parts of the keywords that a command stands behind.
const BEFORE_COMMANDS: [&str; 4] = ["script", "notify", "misc_path", "quorum_"];

/// Signs of other lines with such arguments: a definition, a command behind a misspelt keyword, a query, a URL.
const OF_ARGUMENTS: [&str; 4] = ["$", "\"", "?", "://"];

/// The keywords that a secret stands behind.
const BEFORE_SECRETS: [&str; 8] = [
    "auth_pass",
    "password",
    "key",
    "smtp_login",
    "webhook",
    "webhook_secret",
    "api_token",
    "api_read_token",
];

/// Those of them that take the file of a secret.
const BEFORE_FILES: [&str; 3] = ["api_token", "api_read_token", "webhook_secret"];

/// So many braces of one word, and so many conditions, are looked behind for a setting. Each costs the time to read the
/// next words, which may be the whole line.
const LOOKS: usize = 8;

/// What a line begins with that is commented out.
const BEFORE_COMMENTED: [char; 4] = [' ', '\t', '#', '!'];

/// The text with passwords and keys blotted out, byte for byte as long as before: findings end up
/// in logs. What can be the cause of a finding (quotes, comment signs, spaces) stays, and so does a
/// comment that stands apart.
pub(super) fn masked(text: &str) -> Cow<'_, str> {
    let mut signs = BEFORE_SECRETS.iter().chain(&BEFORE_COMMANDS).chain(&OF_ARGUMENTS);
    if !signs.any(|sign| text.contains(sign))
        && !text.lines().any(|line| arguments::is_bare_secret(line.trim()))
        && text
            .split(|c: char| c.is_ascii_whitespace() || matches!(c, '#' | '!' | '=' | '{' | ')'))
            .all(|word| meant(word).is_none())
    {
        return Cow::Borrowed(text);
    }
    let lines = || text.split_inclusive('\n');
    // What looks like a password in a command or a list may be an address or a priority, which `plan` must see.
    let open = in_open_settings(text);
    let mut definitions = &in_passwords_of_commands(text) - &open;
    definitions.extend(in_place_of_files(text));
    let in_lists = |line: &str, definitions: &HashSet<&str>| -> Vec<Range<usize>> {
        let values = listed(line).into_iter().filter(|(name, _)| !open.contains(name));
        values.filter(|(name, _)| is_secret(name, definitions)).map(|(_, value)| value).collect()
    };
    // A secret definition may be made of others.
    loop {
        let found = lines().flat_map(|line| {
            let rest = &line[secret_start(line, &definitions)..];
            let values = in_lists(line, &definitions).into_iter().map(move |value| &line[value]);
            values.chain([&rest[..secret_length(rest)]]).flat_map(used)
        });
        let more = found.filter(|name| !definitions.contains(name)).collect::<Vec<_>>();
        if more.is_empty() {
            break;
        }
        definitions.extend(more);
    }
    let mut result = String::with_capacity(text.len());
    for line in lines() {
        let start = secret_start(line, &definitions);
        let (before, rest) = line.split_at(start);
        let (secret, after) = rest.split_at(secret_length(rest));
        result.push_str(before);
        for c in secret.chars() {
            if c.is_whitespace() || matches!(c, '"' | '\'' | '#' | '!' | '{' | '}' | '\\') {
                result.push(c);
            } else {
                // As many as it has bytes, which places count.
                result.extend(std::iter::repeat_n('*', c.len_utf8()));
            }
        }
        result.push_str(after);
        let start = result.len() - line.len();
        for secret in [in_command(line), in_lists(line, &definitions)].concat() {
            // Braces stay, so that the text has the same blocks.
            let blot = |byte: u8| if matches!(byte, b'{' | b'}') { char::from(byte) } else { '*' };
            let stars: String = line[secret.clone()].bytes().map(blot).collect();
            result.replace_range(start + secret.start..start + secret.end, &stars);
        }
    }
    Cow::Owned(result)
}

/// The definitions that are passwords in the arguments of commands.
fn in_passwords_of_commands(text: &str) -> HashSet<&str> {
    let lines = text.lines().filter(|line| line.contains('$'));
    lines.flat_map(|line| in_command(line).into_iter().flat_map(|it| used(&line[it]))).collect()
}

/// The definitions that stand for the file of a secret, and hold the secret itself.
fn in_place_of_files(text: &str) -> HashSet<&str> {
    let mut names = HashSet::new();
    for line in text.lines().filter(|line| line.contains('$')) {
        let words = line.split_ascii_whitespace();
        let file = words.skip_while(|word| !BEFORE_FILES.contains(word)).nth(1);
        let name = file.and_then(|it| it.trim_matches('"').strip_prefix('$'));
        names.extend(name.map(|it| it.trim_matches(['{', '}'])));
    }
    let holds_secret = |line| {
        let name = defined(line).filter(|name| names.contains(name))?;
        is_no_file(line.split_once('=')?.1.trim()).then_some(name)
    };
    text.lines().filter_map(holds_secret).collect()
}

/// Whether what stands for the file of a secret may be the secret itself.
fn is_no_file(word: &str) -> bool {
    let name = word.trim_start_matches('"');
    !name.starts_with('$') && !arguments::names_file(name)
}

/// The definitions that settings use which are neither secrets nor commands.
fn in_open_settings(text: &str) -> HashSet<&str> {
    let mut open = HashSet::new();
    for line in text.lines().filter(|line| line.contains('$') && defined(line).is_none()) {
        let shown = &line[..secret_start(line, &HashSet::new())];
        let setting = shown.split(['#', '!']).next().unwrap_or_default();
        if !BEFORE_COMMANDS.iter().any(|word| setting.contains(word)) {
            open.extend(used(setting));
        }
    }
    open
}

/// The name that a line defines, perhaps for some nodes only: `@lb1 $NAME=VALUE`.
fn defined(line: &str) -> Option<&str> {
    let (before, definition) = line.split_once('$')?;
    let before = before.trim_start_matches(BEFORE_COMMENTED);
    let is_first = before.split_ascii_whitespace().all(|word| word.starts_with('@'));
    definition.split_once('=').filter(|_| is_first).map(|(name, _)| name.trim_end())
}

/// Where a line has passwords in the arguments of a command.
fn in_command(line: &str) -> Vec<Range<usize>> {
    if !BEFORE_COMMANDS.iter().chain(&OF_ARGUMENTS).any(|sign| line.contains(sign)) {
        return Vec::new();
    }
    arguments::secrets(line)
}

/// The definitions that a text uses: `$NAME`, `${NAME}`. Of `${A_${i}_B}` the outer one is known by its ends: `A_$`, `_B}`.
fn used(text: &str) -> impl Iterator<Item = &str> {
    let is_letter = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let names = text.split_inclusive('$').skip(1).map(move |rest| {
        let name = rest.strip_prefix('{').unwrap_or(rest);
        &name[..name.find(|c| !is_letter(c) && c != '$').unwrap_or(name.len())]
    });
    let ends = text.split_inclusive('}').skip(1);
    names.chain(ends.filter(move |end| end.trim_start_matches(is_letter) == "}"))
}

/// Whether a name stands for a secret. `definitions`: what secrets have [`used`].
fn is_secret(name: &str, definitions: &HashSet<&str>) -> bool {
    let parts = |sign: char| {
        definitions.iter().filter_map(move |it| it.strip_suffix(sign)).filter(|it| !it.is_empty())
    };
    definitions.contains(name)
        || names_secret(name)
        || parts('$').any(|start| name.starts_with(start))
        || parts('}').any(|end| name.ends_with(end))
}

/// Where in a line the secret starts; its length if there is none. `definitions`: those that hold one.
fn secret_start(line: &str, definitions: &HashSet<&str>) -> usize {
    // `include d/*` also reads the tokens and keys in that folder.
    if arguments::is_bare_secret(line.trim()) {
        return 0;
    }
    if defined(line).is_some_and(|name| is_secret(name, definitions)) {
        return line.find('=').map_or(line.len(), |at| at + 1);
    }
    // `authentication { auth_pass x }` on one line is found by the word itself.
    if let Some(at) = line.find("auth_pass") {
        return at + "auth_pass".len();
    }
    // A setting may be commented out, be the value of a definition, or follow a sequence or the brace of its block.
    let first = line.len() - line.trim_start_matches(BEFORE_COMMENTED).len();
    let value = defined(line).and_then(|_| line.find('='));
    let signs = line
        .split_ascii_whitespace()
        .flat_map(|word| word.rmatches(['{', ')']).take(LOOKS).map(|sign| position(line, sign)));
    let starts = std::iter::once(first).chain(value.into_iter().chain(signs).map(|at| at + 1));
    let secrets = starts.filter_map(|at| Some(at + secret_of_setting(&line[at..])?));
    secrets.min().unwrap_or(line.len())
}

/// Where a part of a text begins.
fn position(text: &str, part: &str) -> usize {
    part.as_ptr().addr() - text.as_ptr().addr()
}

/// Where the secret of the setting starts with which this text begins, perhaps behind a condition.
fn secret_of_setting(text: &str) -> Option<usize> {
    let words =
        text.split_ascii_whitespace().take(LOOKS + 4).skip_while(|word| word.starts_with('@'));
    let mut words = words
        .enumerate()
        .filter(|it| *it != (1, "="))
        .map(|(_, word)| word)
        .take(3)
        .collect::<Vec<_>>();
    // `password=x`, as other languages have it. `key=` may be anything.
    if let Some((keyword, value)) = words.first().and_then(|it| it.split_once('='))
        && keyword != "key"
        && !keyword.contains('$')
    {
        words.splice(..1, [keyword, value].into_iter().filter(|it| !it.is_empty()));
        words.truncate(3);
    }
    let position = |word: &str| position(text, word);
    let written = *words.first()?;
    words[0] = meant(written)?;
    match words[..] {
        // Many short words are like `key`.
        ["key", number, ..] if written != "key" && number.parse::<u8>().is_err() => None,
        ["auth_pass" | "password", secret, ..] | ["smtp_login", _, secret] => {
            Some(position(secret))
        }
        ["key", _, secret] if !secret.starts_with("file:") => Some(position(secret)),
        // Its number was forgotten; in `SSL` it is a path.
        ["key", secret] if !secret.starts_with(['/', '"']) => Some(position(secret)),
        // The secret itself, in place of its file.
        [keyword, file, ..] if BEFORE_FILES.contains(&keyword) => {
            is_no_file(file).then(|| position(file))
        }
        // Many services put a token into the path or the query.
        ["webhook", url, ..] if url.starts_with('$') => Some(position(url)),
        ["webhook", url, ..] if written == "webhook" || url.contains("://") => {
            let host = url.find("://").map_or(0, |at| at + 3);
            let end = host + url[host..].find(['/', '?', '@'])?;
            Some(position(url) + if url[end..].starts_with('@') { host } else { end + 1 })
        }
        _ => None,
    }
}

/// The one of [`BEFORE_SECRETS`] that a word is, or may have been meant as: who finds a misspelt word shows the line.
fn meant(word: &str) -> Option<&'static str> {
    // Most words of a large file are numbers, addresses and braces.
    if !word.contains(char::is_alphabetic) {
        return None;
    }
    if !blocks_with(word).is_empty() {
        return BEFORE_SECRETS.into_iter().find(|it| *it == word);
    }
    if is_like_auth_pass(word) {
        return Some("auth_pass");
    }
    if !word.starts_with(char::is_alphabetic) {
        return None;
    }
    // What other programs call them: `webhook_url`, `smtp_password`.
    if word.contains("webhook") {
        return closest(word, ["webhook_secret"]).or(Some("webhook"));
    }
    if ["smtp", "auth"].iter().any(|it| word.starts_with(it)) && names_secret(word) {
        return Some("password");
    }
    closest(word, BEFORE_SECRETS)
}

/// `auth-pass`, `AUTH_PAS`, `auth_password`.
fn is_like_auth_pass(word: &str) -> bool {
    let mut letters =
        word.chars().filter(char::is_ascii_alphabetic).map(|c| c.to_ascii_lowercase());
    "authpa".chars().all(|wanted| letters.next() == Some(wanted))
}

/// How far the secret at the start of `rest` goes: to a comment that stands apart, or to the end of the
/// block. A comment sign within or before the first word may be meant as part of the secret, and so may
/// further words.
fn secret_length(rest: &str) -> usize {
    let (mut quoted, mut escaped, mut apart) = (false, false, false);
    let first = rest.len() - rest.trim_start().len();
    for (at, c) in rest.char_indices().skip_while(|(at, _)| *at < first) {
        if !quoted && apart && matches!(c, '#' | '!' | '}') {
            return at;
        }
        quoted ^= c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        apart = c.is_whitespace();
    }
    rest.len()
}
