//! Passwords in the arguments of scripts, and in the place of the names of their files.

use std::borrow::Cow;
use std::path::Path;

pub(crate) use findings::command_line::secrets;

/// The command line with its passwords blotted out, byte for byte as long as before.
pub fn masked(line: &str) -> String {
    let mut out = line.to_owned();
    for secret in secrets(line) {
        out.replace_range(secret.clone(), &"*".repeat(secret.len()));
    }
    out
}

/// Likewise for the words of a command.
pub fn masked_words(words: &[String]) -> Vec<String> {
    let line = masked(&words.join(" "));
    // Masking keeps the length.
    let mut start = 0;
    let shown = |word: &String| {
        start += word.len() + 1;
        line[start - word.len() - 1..start - 1].to_owned()
    };
    words.iter().map(shown).collect()
}

/// The name of a file with a secret, as it may be shown.
pub fn file_of_secret(path: &Path) -> Cow<'_, str> {
    let name = path.to_string_lossy();
    if names_file(&name) { name } else { "****** (no absolute path)".into() }
}

/// Whether what stands for the file of a secret is surely not the secret itself. In base64 that may begin with `/` too.
pub fn names_file(word: &str) -> bool {
    const SHORTEST_SECRET: usize = 20;
    let folders =
        ["/etc/", "/home/", "/opt/", "/root/", "/run/", "/srv/", "/tmp/", "/usr/", "/var/"];
    let looks_random = word.len() >= SHORTEST_SECRET
        && word.contains(char::is_uppercase)
        && !word.contains(['.', '_', '-']);
    folders.iter().any(|it| word.starts_with(it)) || word.starts_with('/') && !looks_random
}

/// Whether a text looks like a line in the file of a token or a key: one long word in hexadecimal or base64.
pub(crate) fn is_bare_secret(text: &str) -> bool {
    const SHORTEST: usize = 32;
    let code = text.strip_prefix("whsec_").unwrap_or(text).trim_end_matches('=');
    text.len() >= SHORTEST
        && code.bytes().all(|it| it.is_ascii_alphanumeric() || matches!(it, b'+' | b'/'))
        && code.bytes().any(|it| it.is_ascii_digit())
        && !names_file(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_of_the_usual_programs_are_found() {
        for line in [
            "/usr/bin/mysqladmin -u root -pXX -P3306 ping",
            "mysql -u mongo -p'XX' -e 'select 1'",
            "mysql -p shop",
            "/bin/sh -c \"PGPASSWORD=XX psql -p 5432\"",
            "check --password=XX --token XX --password='XX' --key /a --key=/a --no-password -q",
            "redis-cli -p 6379 -a XX ping",
            "env REDISCLI_AUTH=XX VALKEYCLI_AUTH='XX' redis-cli ping",
            "check_http -H host -a XX",
            "sshpass -p XX ssh root@host",
            "curl -u me:XX https://me:XX@host:8443/a?b=c&token=XX http://host:80/@me",
            "/usr/bin/curl -sku me:XX https://host -ume:XX -fsSume:XX -o/out:1 -Huser:me",
            "curl -u me:'XX' -u 'me':'XX' -ume:'XX' -u me: host",
            "mysql -p'XX XX' -e 'select 1'",
            r#""mysql -pXX\XX --password=\"XX XX\" shop" root"#,
            "nc -zu 2001:db8::1 53",
            "snmpget -v2c -c XX host sysUpTime.0",
            "curl -H 'Authorization: Bearer XX' -H \"X-Api-Key: XX\" -H 'Host: a'",
            "/bin/mkdir -p /run/mysql",
            "Command '['redis-cli', '-a', 'XX', 'ping']' returned non-zero exit status 1.",
            "Command '['curl', '-u', 'me:XX', '--password', 'XX']' timed out",
        ] {
            assert_eq!(masked(&line.replace("XX", "sé1")), line.replace("XX", "****"));
        }
    }

    #[test]
    fn only_in_a_query_does_an_ampersand_end_a_password() {
        assert_eq!(masked("PGPASSWORD=a?b c --password=d&e"), "PGPASSWORD=*** c --password=***");
        assert_eq!(masked("/a?token=b&c=d"), "/a?token=*&c=d");
    }

    #[test]
    fn tokens_in_the_path_of_a_url_are_found() {
        for line in [
            "curl -d up https://hooks.example.com/services/T0123/B0123/XX",
            "notify.sh 'https://example.com/XX/sendMessage?chat_id=1&sig=XX'",
            "curl http://a-very-long-name-of-host-1/the_health_of_the_database/${THE_NAME_OF_A_DEFINITION}",
            "/opt/Checks-of-the-year-2026/run",
        ] {
            let token = "bot123:aB-cD_eFgHiJkLmNo";
            assert_eq!(masked(&line.replace("XX", token)), line.replace("XX", &"*".repeat(24)));
        }
    }
}
