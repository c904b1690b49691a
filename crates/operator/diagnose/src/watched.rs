//! Infers from a health script's command line what it checks.

use std::net::IpAddr;

/// What a command checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Watched {
    /// Whether a program of this name runs.
    Program(String),
    /// Whether a process runs this file, under whatever name.
    File(String),
    /// Whether a port accepts connections.
    Port {
        /// `None`: `localhost`.
        ip: Option<IpAddr>,
        port: u16,
    },
}

/// What a command line checks. `None`: unknown, as for a custom script.
#[must_use]
pub fn watched(words: &[String]) -> Option<Watched> {
    // Splitting the joined words treats commands with and without `sh -c '…'` alike.
    let text = words.join(" ");
    let is_separator =
        |c: char| c.is_whitespace() || matches!(c, ';' | '|' | '&' | '(' | ')' | '\'' | '"' | '`');
    let words: Vec<&str> = text.split(is_separator).filter(|word| !word.is_empty()).collect();
    words.iter().enumerate().find_map(|(at, word)| from_word(word, &words[at + 1..]))
}

fn from_word(word: &str, rest: &[&str]) -> Option<Watched> {
    let named = |name: &str| {
        let name = name.rsplit('/').next().unwrap_or(name);
        Some(Watched::Program(name.trim_end_matches(".service").to_owned()))
    };
    // `-u` has a value.
    let is_name = |(at, word): &(usize, &&str)| {
        !word.starts_with(['-', '>', '<', '2', '$']) && (*at == 0 || rest[at - 1] != "-u")
    };
    let command = word.rsplit('/').next().unwrap_or(word);
    match command {
        "killall" | "pidof" | "pkill" | "pgrep" | "systemctl" | "service" => {
            const VERBS: [&str; 2] = ["is-active", "status"];
            let mut names = rest.iter().enumerate().filter(is_name).map(|(_, name)| *name);
            let name = names.find(|word| !VERBS.contains(word))?;
            match name.starts_with('/') && matches!(command, "killall" | "pidof") {
                true => Some(Watched::File(name.to_owned())),
                false => named(name),
            }
        }
        // `kill -0 $(cat /run/haproxy.pid)`
        _ if word.ends_with(".pid") => named(word.strip_suffix(".pid")?),
        "nc" | "ncat" | "netcat" | "telnet" => {
            let mut plain = rest.iter().filter(|word| !word.starts_with('-'));
            let host = plain.find(|word| host(word).is_some())?;
            port(host, plain.next()?)
        }
        _ => {
            if let Some(start) = word.find("/dev/tcp/") {
                let (host, rest) = word[start + "/dev/tcp/".len()..].split_once('/')?;
                return port(host, rest);
            }
            let (plain, default_port) = match word.split_once("://") {
                Some(("http", rest)) => (rest, Some("80")),
                Some(("https", rest)) => (rest, Some("443")),
                Some(_) => return None,
                None => (word, None),
            };
            let authority = plain.split('/').next()?;
            match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
                Some((name, number)) => port(name, number),
                None => port(authority, default_port?),
            }
        }
    }
}

/// Parses an IP address, or `localhost` as `Some(None)`.
fn host(word: &str) -> Option<Option<IpAddr>> {
    if word == "localhost" {
        return Some(None);
    }
    word.trim_matches(['[', ']']).parse().ok().map(Some)
}

fn port(name: &str, number: &str) -> Option<Watched> {
    let digits = number.find(|c: char| !c.is_ascii_digit()).unwrap_or(number.len());
    Some(Watched::Port { ip: host(name)?, port: number[..digits].parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(line: &str) -> Option<Watched> {
        watched(&line.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    #[test]
    fn process_checks_are_recognised() {
        for line in [
            "/usr/bin/killall -0 haproxy",
            "killall -0 -q haproxy",
            "pidof haproxy",
            "/bin/sh -c 'pgrep -x haproxy >/dev/null || exit 1'",
            "systemctl is-active --quiet haproxy.service",
            "service haproxy status",
            "kill -0 $(cat /run/haproxy.pid)",
        ] {
            assert_eq!(of(line), Some(Watched::Program("haproxy".into())), "{line}");
        }
    }

    #[test]
    fn port_checks_are_recognised() {
        let local = |port| Some(Watched::Port { ip: Some([127, 0, 0, 1].into()), port });
        assert_eq!(of("nc -z 127.0.0.1 8080"), local(8080));
        assert_eq!(of("/bin/bash -c '</dev/tcp/127.0.0.1/80'"), local(80));
        assert_eq!(of("curl -fs http://127.0.0.1/health"), local(80));
        assert_eq!(of("curl -fsk https://127.0.0.1:8443/health"), local(8443));
        assert_eq!(of("curl localhost:81/x"), Some(Watched::Port { ip: None, port: 81 }));
        let v6 = Watched::Port { ip: Some("::1".parse().unwrap()), port: 80 };
        assert_eq!(of("wget http://[::1]/"), Some(v6));
    }

    #[test]
    fn custom_scripts_are_unknown() {
        for line in ["/etc/keepalived/check.sh", "/bin/true", "curl https://www.example.com/", ""] {
            assert_eq!(of(line), None, "{line}");
        }
    }
}
