//! Secrets of a haproxy.cfg, which nobody may be shown.

use std::borrow::Cow;
use std::ops::Range;

use findings::meant::closest;
use findings::render::{names_secret, tokens_of_url};
use findings::source::Span;

use crate::lexer;

/// Keywords that begin a line with a secret, and those that look like them without being misspelt.
const FIRST_WORDS: [&str; 10] = [
    "set-param",
    "set-var",
    "set-var-fmt",
    "setenv",
    "presetenv",
    "ca-sign-pass",
    "cluster-secret",
    "dynamic-cookie-key",
    "unsetenv",
    "resetenv",
];
/// Likewise, before the name of a header.
const HEADER_WORDS: [&str; 6] =
    ["set-header", "add-header", "hdr", "replace-header", "replace-value", "del-header"];

/// The text with passwords, keys and tokens blotted out, byte for byte as long as before.
pub(crate) fn masked(text: &str) -> Cow<'_, str> {
    let (mut hidden, mut start) = (Vec::new(), 0);
    for line in text.split_inclusive('\n') {
        let words = words(line);
        let places = of_line(line, &words).into_iter().filter(|place| !place.is_empty());
        hidden.extend(places.map(|place| start + place.start..start + place.end));
        start += line.len();
    }
    if hidden.is_empty() {
        return Cow::Borrowed(text);
    }
    let (mut out, mut end) = (String::with_capacity(text.len()), 0);
    for place in hidden {
        // What two rules hide may overlap.
        let place = place.start.max(end)..place.end.max(end);
        out.push_str(&text[end..place.start]);
        out.push_str(&"*".repeat(place.len()));
        end = place.end;
    }
    out.push_str(&text[end..]);
    Cow::Owned(out)
}

/// What the secrets of a line say: without quotes, and with the values of their variables.
pub fn secrets_of(line: &str, variable: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
    let whole = Span { end: u32::MAX, ..Span::NOWHERE };
    let places = of_line(line, &words(line)).into_iter();
    let read = places.filter_map(|place| lexer::split(&line[place], whole, variable).ok());
    read.flatten().map(|word| word.text).filter(|text| !is_scheme(text.trim_end())).collect()
}

/// The words of a line with their quotes and escapes.
fn words(line: &str) -> Vec<Range<usize>> {
    let (mut words, mut begin) = (Vec::new(), None);
    let (mut quote, mut escaped) = (None, false);
    for (at, c) in line.char_indices() {
        if c.is_whitespace() && quote.is_none() && !escaped {
            words.extend(begin.take().map(|begin| begin..at));
            continue;
        }
        begin.get_or_insert(at);
        match c {
            _ if escaped => escaped = false,
            '\\' if quote != Some('\'') => escaped = true,
            '"' | '\'' if quote.is_none() => quote = Some(c),
            _ if quote == Some(c) => quote = None,
            _ => {}
        }
    }
    words.extend(begin.map(|begin| begin..line.trim_end().len()));
    words
}

/// Where the secrets of a line are.
fn of_line(line: &str, words: &[Range<usize>]) -> Vec<Range<usize>> {
    let mut hidden = Vec::new();
    for (place, word) in words.iter().enumerate() {
        let next = |ahead| words.get(place + ahead).cloned().unwrap_or(line.len()..line.len());
        let name = line[next(1)].trim_matches(['"', '\'']);
        let written = &line[word.clone()];
        // Who finds a misspelt keyword shows its line.
        let meant = match (&line[words[0].clone()], place) {
            ("user", 2..) => closest(written, ["password", "insecure-password"]),
            ("stats", 1) => closest(written, ["auth"]),
            ("tcp-check", 1) if login(name).is_some() => closest(written, ["send", "send-lf"]),
            (_, 0) => closest(written, FIRST_WORDS),
            (first, _) if first.starts_with("http-") && takes_secret(name) => {
                closest(written, HEADER_WORDS)
            }
            _ => None,
        };
        match meant.unwrap_or(written) {
            "password" | "insecure-password" | "ca-sign-pass" | "cluster-secret"
            | "dynamic-cookie-key" => {
                hidden.push(next(1));
            }
            // `stats auth USER:PASSWORD`, also with a space in it or without the colon.
            "auth" if line[..word.start].trim_matches([' ', '\t', '#']) == "stats" => {
                hidden.push(behind(line, next(1), ':').unwrap_or(next(1)));
                let rest = words.iter().skip(place + 2).cloned();
                hidden.extend(rest.take_while(|it| !line[it.clone()].starts_with('#')));
            }
            "auth" => hidden.extend(behind(line, next(1), ':')),
            // Of a `program`.
            "command" if line[..word.start].trim_matches([' ', '\t', '#']).is_empty() => {
                hidden.extend(findings::command_line::secrets(line));
            }
            "setenv" | "presetenv"
                if takes_secret(name) || tokens_of_url(&line[next(2)]).next().is_some() =>
            {
                hidden.push(next(2));
            }
            "set-header" | "add-header" | "hdr" | "set-param" if takes_secret(name) => {
                let value = next(if is_scheme(&line[next(2)]) { 3 } else { 2 });
                // Of an expression only what is written out is one.
                match line[value.clone()].trim_start_matches('"').starts_with("%[") {
                    true => hidden.extend(constants(line, value)),
                    false => hidden.push(value),
                }
            }
            "replace-header" | "replace-value" if names_secret(name) => hidden.push(next(3)),
            // In `global`: `set-var proc.token str(TOKEN)`
            action @ ("set-var" | "set-var-fmt") if names_secret(name) => {
                hidden.extend(assigned(line, action, next(2)));
            }
            text if let Some(action) = setter_of_secret(text) => {
                hidden.extend(assigned(line, action, next(1)));
            }
            // `tcp-check send AUTH\ PASSWORD\r\n`
            "send" | "send-lf" if let Some(at) = login(&line[next(1)]) => {
                hidden.push(next(1).start + at..next(1).end);
            }
            // The same without its backslash.
            "send" | "send-lf" if name.eq_ignore_ascii_case("auth") => hidden.push(next(2)),
            "reqadd" | "send" | "send-lf"
                if name.split_once(':').is_some_and(|(field, _)| takes_secret(field)) =>
            {
                hidden.extend(behind(line, next(1), ':'));
            }
            // `acl ok req.hdr(X-Api-Key) -m str KEY`
            text if fetches_secret(text) => hidden.extend(patterns(line, &words[place + 1..])),
            // `option httpchk GET / HTTP/1.1\r\nAuthorization:\ Basic\ …`
            text => {
                if let Some(at) = secret_field(text) {
                    hidden.extend(behind(line, word.start + at..word.end, ':'));
                }
                let within = keys(text).chain(parameters(text)).chain(password_of_url(text));
                let within = within.chain(members(text)).chain(elements(text));
                hidden.extend(within.map(|it| word.start + it.start..word.start + it.end));
            }
        }
    }
    hidden.sort_unstable_by_key(|place| place.start);
    hidden
}

/// Whether what is put into a header or a variable of the environment of this name is a secret. What rules look for in
/// `Cookie` is none as a rule.
fn takes_secret(name: &str) -> bool {
    names_secret(name) || names_login(name) || name.eq_ignore_ascii_case("cookie")
}

/// `STATS_AUTH`, `X-Auth`, `DB_CREDENTIALS`; not `X-Auth-User`.
fn names_login(name: &str) -> bool {
    let last = name.rsplit(['-', '_']).next().unwrap_or_default();
    ["auth", "credentials", "creds"].iter().any(|it| last.eq_ignore_ascii_case(it))
}

/// Whether credentials follow this word, where the quotes round both were forgotten.
pub(crate) fn is_scheme(word: &str) -> bool {
    ["basic", "bearer", "token"].iter().any(|it| word.eq_ignore_ascii_case(it))
}

/// Where the colon of a field with a secret is in a word: `Authorization:`, `\r\nX-Api-Key:`.
fn secret_field(word: &str) -> Option<usize> {
    word.match_indices(':').map(|(at, _)| at).find(|at| {
        let before = &word[..*at];
        let name = before.rsplit_once(r"\n").map(|(_, name)| name).filter(|it| !it.contains(':'));
        name.is_some_and(takes_secret) || before.to_ascii_lowercase().ends_with("authorization")
    })
}

/// The password of a URL in a word: `postgres://USER:PASSWORD@HOST/`.
fn password_of_url(word: &str) -> Option<Range<usize>> {
    let start = word.find("://")? + "://".len();
    let length = word[start..].split('/').next()?.rfind('@')?;
    behind(word, start..start + length, ':')
}

/// Whether a word is a fetch without converters whose value is a secret: `url_param(token)`.
fn fetches_secret(word: &str) -> bool {
    let fetch = word.strip_suffix(')').and_then(|it| it.split_once('('));
    let is_named = |(fetch, name): (&str, &str)| {
        let name = name.trim_matches(['"', '\'']);
        let methods = ["_beg", "_end", "_sub", "_reg"];
        let fetch = methods.iter().find_map(|it| fetch.strip_suffix(it)).unwrap_or(fetch);
        (fetch == "var"
            || ["hdr", "cook", "url_param", "urlp"].iter().any(|it| fetch.ends_with(it)))
            && !name.contains(')')
            && (names_secret(name) || fetch.ends_with("hdr") && names_login(name))
    };
    let is_bearer = fetch.is_some_and(|(it, name)| it == "http_auth_bearer" && !name.contains(')'));
    matches!(word, "http_auth_pass" | "http_auth_bearer")
        || is_bearer
        || fetch.is_some_and(is_named)
}

/// The action that a word means, if it sets a variable whose name says that it is secret: `set-var(txn.token)`.
fn setter_of_secret(word: &str) -> Option<&'static str> {
    let (action, rest) = word.split_once('(')?;
    rest.split([',', ')']).next().filter(|name| names_secret(name))?;
    closest(action, ["set-var", "set-var-fmt", "unset-var", "var"])
        .filter(|it| it.starts_with("set"))
}

/// What is written out in the `value` of `set-var` or `set-var-fmt`, which is the `action`.
fn assigned(line: &str, action: &str, value: Range<usize>) -> Vec<Range<usize>> {
    match action.starts_with("set-var-fmt") && !line[value.clone()].contains("%[") {
        true => vec![value],
        false => constants(line, value).collect(),
    }
}

/// The arguments of `str()` and `bin()` in a word.
fn constants(line: &str, word: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let text = &line[word.clone()];
    text.match_indices('(').filter_map(move |(at, _)| {
        let name = text[..at].rsplit(['[', '"', '\'']).next()?;
        let end = text[at..].find(')').map_or(text.len(), |length| at + length);
        matches!(name, "str" | "bin").then(|| word.start + at + 1..word.start + end)
    })
}

/// The patterns among the words behind the fetch of an ACL.
fn patterns(line: &str, words: &[Range<usize>]) -> Vec<Range<usize>> {
    let (mut words, mut found) = (words.iter(), Vec::new());
    while let Some(word) = words.next() {
        match &line[word.clone()] {
            "-m" | "-f" | "-u" => _ = words.next(),
            "-i" | "-n" | "-M" | "--" => {}
            // The fetch may also be the argument of an action.
            "}" | "if" | "unless" | "table" | "len" => break,
            text if text.starts_with('#') => break,
            _ => found.push(word.clone()),
        }
    }
    found
}

/// The keys of converters in a word: `hmac(sha256,KEY)`. A path or a variable is none.
fn keys(word: &str) -> impl Iterator<Item = Range<usize>> {
    word.match_indices('(').filter_map(|(at, _)| {
        let is_call = |names: [&str; 2]| names.iter().any(|it| word[..at].ends_with(it));
        let end = word[at..].find(')').map_or(word.len(), |length| at + length);
        let rest = behind(word, at..end, ',')?;
        let key = if is_call(["aes_gcm_dec", "aes_gcm_enc"]) {
            // Between the nonce and the tag.
            let key = behind(word, rest, ',')?;
            key.start..word[key.clone()].find(',').map_or(end, |length| key.start + length)
        } else {
            is_call(["hmac", "jwt_verify"]).then_some(rest)?
        };
        let elsewhere = ["/", "$", "proc.", "sess.", "txn.", "req.", "res."];
        let text = word[key.clone()].trim_start_matches(['"', '\'']);
        (!elsewhere.iter().any(|it| text.starts_with(it))).then_some(key)
    })
}

/// The values of secret parameters in a word: `/health?token=TOKEN`, `"password=X&user=me"`, `--password=X`.
fn parameters(word: &str) -> impl Iterator<Item = Range<usize>> {
    let bare = word.trim_start_matches(['"', '\'']);
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let first =
        bare.trim_start_matches(is_name).starts_with('=').then_some(word.len() - bare.len());
    let others = word.match_indices(['?', '&']).map(|(at, _)| at + 1);
    let body = word.match_indices(r"\r\n\r\n").map(|(at, gap)| at + gap.len());
    first.into_iter().chain(others).chain(body).filter_map(|start| {
        let rest = &word[start..];
        let parameter = &rest[..rest.find(['&', '"', '\'', '\\', ' ']).unwrap_or(rest.len())];
        let (name, value) = parameter.split_once('=')?;
        let end = start + parameter.len();
        (names_secret(name) && !value.starts_with("%[")).then(|| end - value.len()..end)
    })
}

/// The strings of secret members of JSON in a word: `'{"password":"X"}'`, `{\"password\":\ \"X\"}`.
fn members(word: &str) -> impl Iterator<Item = Range<usize>> {
    word.match_indices(':').filter_map(|(at, _)| {
        let before = word[..at].trim_end_matches([' ', '\\']).strip_suffix('"')?;
        let (_, name) = before.rsplit_once('"')?;
        let rest = word[at + 1..].trim_start_matches([' ', '\\']).strip_prefix('"')?;
        // A quote within the string has more backslashes than that of the name.
        let escapes = |text: &str| text.len() - text.trim_end_matches('\\').len();
        let mut quotes = rest.match_indices('"').map(|(end, _)| end);
        let end = quotes.find(|end| escapes(&rest[..*end]) == escapes(name));
        let start = word.len() - rest.len();
        let end = start + end.map_or(rest.len(), |end| end - escapes(name));
        (names_secret(name) && !rest.starts_with("%[")).then_some(start..end)
    })
}

/// The texts of secret elements of XML in a word: `<password>X</password>`.
fn elements(word: &str) -> impl Iterator<Item = Range<usize>> {
    word.match_indices("</").filter_map(|(end, _)| {
        let (name, _) = word[end..].split_once('>')?;
        let text = behind(word, word[..end].rfind('<')?..end, '>')?;
        (names_secret(name) && !word[text.clone()].starts_with("%[")).then_some(text)
    })
}

/// What stands behind the first such character of a word.
fn behind(line: &str, word: Range<usize>, sign: char) -> Option<Range<usize>> {
    let at = line[word.clone()].find(sign)?;
    Some(word.start + at + sign.len_utf8()..word.end)
}

/// Where the credentials begin in what a check sends: `AUTH\ …`, `a1\ LOGIN\ …`, `*2\r\n$4\r\nAUTH\r\n…`.
fn login(word: &str) -> Option<usize> {
    let lower = word.to_ascii_lowercase();
    let commands = ["auth", "pass", "login"].into_iter().flat_map(|it| lower.match_indices(it));
    let credentials = commands.filter_map(|(at, command)| {
        let (before, rest) = (&word[..at], &word[at + command.len()..]);
        let begins = at == 0 || before.ends_with([' ', '"', '\'']) || before.ends_with(r"\n");
        let rest = [" ", r"\ ", r"\r\n"].into_iter().find_map(|it| rest.strip_prefix(it))?;
        begins.then_some(word.len() - rest.len())
    });
    credentials.min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_blotted_out_to_the_byte() {
        let text = " user a insecure-password  hunter2 groups b\nstats auth me:s3cret\nmode http\n";
        let masked = masked(text);
        assert_eq!(masked.len(), text.len());
        assert!(!masked.contains("hunter2") && !masked.contains("s3cret"), "{masked}");
        assert!(masked.contains("groups b\nstats auth me:******\nmode http"), "{masked}");
    }

    #[test]
    fn a_token_without_its_quotes_is_not_shown() {
        let text =
            "listen a\n mode http\n bind :80\n http-request set-header Authorization Bearer xyz\n";
        assert!(masked(text).ends_with("Bearer ***\n"));
        let world = crate::Memory::default().with("/h.cfg", text);
        let said = crate::load(&["/h.cfg".into()], &crate::Options::default(), &world).lines(1);
        assert!(said.contains("unexpected argument") && !said.contains("xyz"), "{said}");
    }

    #[test]
    fn secrets_stand_in_many_places() {
        for (line, shown) in [
            (r#"user a password "x y" groups b"#, r"user a password ***** groups b"),
            (r"user a password x\ y groups b", r"user a password **** groups b"),
            (r#"stats auth "me:x y" # z"#, r#"stats auth "me:**** # z"#),
            ("stats auth me xyz # z", "stats auth ** *** # z"),
            ("stats auth me: xyz", "stats auth me: ***"),
            ("stats http-request auth realm a", "stats http-request auth realm a"),
            ("acl a hdr_sub(authorization) xyz", "acl a hdr_sub(authorization) ***"),
            (r"HTTP/1.1\r\nHost:key:80\r\nX-Key:x", r"HTTP/1.1\r\nHost:key:80\r\nX-Key:*"),
            ("setenv DB pg://me:xyz@db:1/a@b", "setenv DB pg://me:***@db:1/a@b"),
            ("stats auht me:xyz", "stats auht me:***"),
            ("user a insecure_pasword xyz", "user a insecure_pasword ***"),
            (
                "http-request set-heade Authorization xyz",
                "http-request set-heade Authorization ***",
            ),
            ("http-request del-header X-Key if a", "http-request del-header X-Key if a"),
            ("http-check send hrd X-Key xyz", "http-check send hrd X-Key ***"),
            (r"tcp-check sned AUTH\ xyz", r"tcp-check sned AUTH\ ***"),
            ("setnev DB_PASSWORD xyz", "setnev DB_PASSWORD ***"),
            ("unsetenv DB_PASSWORD HOME", "unsetenv DB_PASSWORD HOME"),
            (
                "http-request set-vra(txn.token) str(xyz)",
                "http-request set-vra(txn.token) str(***)",
            ),
            ("set-var-ftm proc.token xyz", "set-var-ftm proc.token ***"),
            ("cluster-secert xyz", "cluster-secert ***"),
            ("setenv AUTH me:xyz", "setenv AUTH ******"),
            ("presetenv DB_CREDENTIALS xyz", "presetenv DB_CREDENTIALS ***"),
            ("setenv AUTH_PORT 80", "setenv AUTH_PORT 80"),
            ("set-header Cookie id=xyz if a", "set-header Cookie ****** if a"),
            ("add-header X-Auth xyz", "add-header X-Auth ***"),
            (r"HTTP/1.1\r\nCookie:id=x", r"HTTP/1.1\r\nCookie:****"),
            ("acl a req.hdr(X-Auth) xyz", "acl a req.hdr(X-Auth) ***"),
            ("acl a hdr_sub(cookie) beta=1", "acl a hdr_sub(cookie) beta=1"),
            ("set-param DB_PASSWORD xyz if a", "set-param DB_PASSWORD *** if a"),
            ("set-param HTTP_AUTHORIZATION %[hdr(a)]", "set-param HTTP_AUTHORIZATION %[hdr(a)]"),
            (r"reqadd X-Api-Key:\ xyz if a", "reqadd X-Api-Key:***** if a"),
            (r"tcp-check send AUTH xyz\r\n", "tcp-check send AUTH *******"),
            ("cluster-secret xyz", "cluster-secret ***"),
            ("setenv DB_PASSWORD xyz", "setenv DB_PASSWORD ***"),
            (
                "setenv HOOK http://a/0123456789abcdefghij",
                "setenv HOOK *****************************",
            ),
            ("setenv PASSIVE_IP 192.0.2.1", "setenv PASSIVE_IP 192.0.2.1"),
            (
                r#"http-request set-header Authorization "Basic x" if a"#,
                "http-request set-header Authorization ********* if a",
            ),
            (
                "http-request set-header X-Token %[var(txn.t)]",
                "http-request set-header X-Token %[var(txn.t)]",
            ),
            (r"tcp-check send AUTH\ xyz\r\n", r"tcp-check send AUTH\ *******"),
            (r"tcp-check send a1\ LOGIN\ me\ xyz", r"tcp-check send a1\ LOGIN\ *******"),
            (r"tcp-check send HELLO\ 3\ AUTH\ me\ x", r"tcp-check send HELLO\ 3\ AUTH\ *****"),
            (r"send *2\r\n$4\r\nAUTH\r\n$1\r\nx", r"send *2\r\n$4\r\nAUTH\r\n*******"),
            (r"tcp-check send GET\ /login\ HTTP/1.0", r"tcp-check send GET\ /login\ HTTP/1.0"),
            (r#"tcp-check send "PING\r\n""#, r#"tcp-check send "PING\r\n""#),
            (
                r"option httpchk GET / HTTP/1.1\r\nAuthorization:\ x",
                r"option httpchk GET / HTTP/1.1\r\nAuthorization:***",
            ),
            ("set-var(txn.token) str(xyz) if a", "set-var(txn.token) str(***) if a"),
            ("set-var(txn.token,ifnotset) bin(00)", "set-var(txn.token,ifnotset) bin(**)"),
            ("set-var(txn.token) req.hdr(a)", "set-var(txn.token) req.hdr(a)"),
            ("set-var(txn.zone) str(xyz)", "set-var(txn.zone) str(xyz)"),
            ("set-var-fmt(txn.pass) xyz", "set-var-fmt(txn.pass) ***"),
            ("set-var-fmt(txn.key) a%[src]", "set-var-fmt(txn.key) a%[src]"),
            (r#"set-var proc.key "str(x y)""#, r#"set-var proc.key "str(***)""#),
            ("set-header X-Key %[str(xyz),hex]", "set-header X-Key %[str(***),hex]"),
            ("if { var(txn.token) -m str xyz }", "if { var(txn.token) -m str *** }"),
            ("dynamic-cookie-key xyz", "dynamic-cookie-key ***"),
            (
                "acl a req.hdr(X-Api-Key) -i -m str x yz # z",
                "acl a req.hdr(X-Api-Key) -i -m str * ** # z",
            ),
            ("acl a req.hdr(X-Api-Key) -f /keys", "acl a req.hdr(X-Api-Key) -f /keys"),
            ("acl a req.hdr(host) xyz", "acl a req.hdr(host) xyz"),
            ("deny if { url_param(token) xyz } b", "deny if { url_param(token) *** } b"),
            ("track-sc0 hdr(x-token) table t if a", "track-sc0 hdr(x-token) table t if a"),
            ("%[path,hmac(sha256,eHl6),hex]", "%[path,hmac(sha256,****),hex]"),
            (r#"a,jwt_verify(HS256,"xyz") 1"#, "a,jwt_verify(HS256,*****) 1"),
            (r#"a,jwt_verify(RS256,"/a.pem")"#, r#"a,jwt_verify(RS256,"/a.pem")"#),
            ("option httpchk /?a=b&token=xyz&é=d", "option httpchk /?a=b&token=***&é=d"),
            (r#"body "password=xyz&user=me""#, r#"body "password=***&user=me""#),
            ("command /bin/a --password=xyz --user=me", "command /bin/a --password=*** --user=me"),
            ("command a --password xyz --key /a", "command a --password *** --key /a"),
            ("# command a -token xyz -v", "# command a -token *** -v"),
            ("command sh -c 'curl -u me:xyz a'", "command sh -c 'curl -u me:*** a'"),
            ("set-query apikey=xyz&%[query]", "set-query apikey=***&%[query]"),
            (r#"body '{"a":"b","password" : "x\"z"}'"#, r#"body '{"a":"b","password" : "****"}'"#),
            (r#"body {\"apiKey\":\ \"xyz\",\"a\":1}"#, r#"body {\"apiKey\":\ \"***\",\"a\":1}"#),
            (r#"log-format '{"key":"%[src]"}'"#, r#"log-format '{"key":"%[src]"}'"#),
            (
                "body <a>b</a><n:Password>xyz</n:Password>",
                "body <a>b</a><n:Password>***</n:Password>",
            ),
            (r"HTTP/1.0\r\n\r\npassword=xyz&a=b", r"HTTP/1.0\r\n\r\npassword=***&a=b"),
            (r"tcp-check send X-Api-Key:\ xyz", "tcp-check send X-Api-Key:*****"),
            ("set-query key=%[src]", "set-query key=%[src]"),
            (
                "replace-header Authorization .* xyz if a",
                "replace-header Authorization .* *** if a",
            ),
            ("replace-header Host .* xyz", "replace-header Host .* xyz"),
            ("acl a http_auth_bearer(x-auth) xyz", "acl a http_auth_bearer(x-auth) ***"),
            ("acl a http_auth_bearer(a),length() 1", "acl a http_auth_bearer(a),length() 1"),
            ("a,aes_gcm_dec(128,txn.n,eHl6,txn.t)", "a,aes_gcm_dec(128,txn.n,****,txn.t)"),
            ("a,aes_gcm_enc(128,txn.n,txn.k,txn.t)", "a,aes_gcm_enc(128,txn.n,txn.k,txn.t)"),
            ("server é 127.0.0.1:80", "server é 127.0.0.1:80"),
        ] {
            assert_eq!(masked(line), shown);
        }
    }
}
