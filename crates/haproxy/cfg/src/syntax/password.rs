//! Locates the password arguments of haproxy.cfg keywords.

use std::ops::Range;

/// The password of a line.
pub(crate) fn of(line: &str) -> Option<Range<usize>> {
    let words = words(line);
    let texts: Vec<&str> = words.iter().map(|word| &line[word.clone()]).collect();
    match texts[..] {
        ["user", _, ref options @ ..] => {
            let at =
                options.iter().position(|it| matches!(*it, "password" | "insecure-password"))?;
            words.get(at + 3).cloned()
        }
        ["bind", ref options @ ..] => {
            words.get(options.iter().position(|it| *it == "ca-sign-pass")? + 2).cloned()
        }
        ["cluster-secret" | "dynamic-cookie-key", _, ..] => Some(words[1].clone()),
        ["tracing-header", _, _, ..] => Some(words[2].start..words.last()?.end),
        // Some services take their key in the path or the query.
        ["tracing-collector", url, ..] => {
            let (end_of_authority, _) = url.match_indices(['/', '?']).nth(2)?;
            Some(words[1].start + end_of_authority + 1..words[1].end).filter(|it| !it.is_empty())
        }
        ["stats", "auth", login, ..] => Some(words[2].start + login.find(':')? + 1..words[2].end),
        _ => None,
    }
}

/// The secret of a line whose variables are expanded: a password, the value of a variable, or the value of an
/// `Authorization` header.
pub(crate) fn in_effective_line(line: &str) -> Option<Range<usize>> {
    let (keyword, rest) = line.split_once(' ')?;
    match keyword {
        "setenv" | "presetenv" => Some(line.len() - rest.split_once(' ')?.1.len()..line.len()),
        "http-request" | "http-check" | "tcp-check" | "option" | "acl" | "use_backend" => {
            let lower = line.to_ascii_lowercase();
            let marks = [
                "authorization) ",
                "authorization:",
                "-header authorization ",
                "hdr authorization ",
                " proxy-authorization ",
            ];
            let start = marks.iter().filter_map(|it| Some(lower.find(it)? + it.len())).min()?;
            let condition =
                [" if ", " unless "].iter().filter_map(|it| line[start - 1..].find(it)).min();
            let end = condition.map_or(line.len(), |at| start - 1 + at);
            (start < end).then_some(start..end)
        }
        _ => of(line),
    }
}

/// The words of a line with their quotes and escapes.
fn words(line: &str) -> Vec<Range<usize>> {
    let (mut words, mut start) = (Vec::new(), None);
    let (mut quote, mut escaped) = (None, false);
    for (at, c) in line.char_indices() {
        if c.is_whitespace() && quote.is_none() && !escaped {
            words.extend(start.take().map(|start| start..at));
            continue;
        }
        start.get_or_insert(at);
        match c {
            _ if escaped => escaped = false,
            '\\' if quote != Some('\'') => escaped = true,
            '"' | '\'' if quote.is_none() => quote = Some(c),
            _ if quote == Some(c) => quote = None,
            _ => {}
        }
    }
    words.extend(start.map(|start| start..line.trim_end().len()));
    words
}

#[cfg(test)]
mod tests {
    use findings::render::mask_lines;

    use crate::HaProxy;

    #[test]
    fn passwords_are_masked_in_terminal_output() {
        for line in [
            " user a insecure-password  XX groups b\n",
            "user password groups b password \"XX XX\"",
            "stats auth me:XX # a",
            "cluster-secret XX",
            "tracing-collector https://traces.example/XX",
            "tracing-header api-key XX",
            "user password",
        ] {
            assert_eq!(
                mask_lines::<HaProxy>(&line.replace("XX", "sé1")),
                line.replace("XX", "****")
            );
        }
    }

    #[test]
    fn the_log_quotes_names_and_keywords() {
        let mut masked = String::new();
        for line in [
            "errorfile 503 /etc/sorry.http",
            "errorfile 503 /text",
            "errorfiles pages",
            "bind :443 ssl crt \"$DIR/site.pem\"",
            "bind :443 ssl crt /text",
            "bind :443 ssl crt-list /certificates",
            "bind :443 ssl crt-list /missing.lst",
            "bind :99999",
            "bind www.example:80",
            "bind 198.51.100.1",
            "bind :443 sssl",
            "server a db.example:80",
            "server a 198.51.100.1:http",
            "server a 198.51.100.1:80 check port 99999",
            "server a 198.51.100.1:80 ssl ca-file /etc/ca.pem",
            "server a 198.51.100.1:80 ssl",
            "server a 198.51.100.1:80 ssl verify nome",
            "server a db.example:80 resolvers dns",
            "server a 198.51.100.1:80 track other/b",
            "server a",
            "source out.example",
            "log logs.example:514 local0",
            "log stdout locl0",
            "default_backend app",
            "use_backend app if TRUE",
            "use_backend %[path,map(/etc/hosts.map)]",
            "http-request deny if { src -f /etc/deny.lst }",
            "http-request deny if blocked",
            "http-request deny if { req.cookie(a) -m found }",
            "http-request deny if { path,lowr -m found }",
            "http-request deny if { path -m begg /a }",
            "http-request auth unless { http_auth(admins) }",
            "http-request cache-use pages",
            "http-request track-sc0 src table rates",
            "http-request set-var(user) src",
            "http-request set-headr a b",
            "http-request lua.check",
            "http-request return status 200 content-type text/plain file /etc/page",
            "http-check expct status 200",
            "filter spoe engine a config /etc/spoe.conf",
            "balance roundrobbin",
            "compression algo gzp",
            "bind :443 ssl",
            "acl office src office.example",
            "mode htttp",
            "option httplogg",
            "timeout clent 5s",
            "stick-table type ip size 1k peers group",
            "stick-table type ip size 1k store http_req_rat(10s)",
            "global\n user proxy1",
            "global\n group proxy1",
            "global\n lua-load /etc/a.lua",
            "global\n stats socket /run/a.sock level amin",
            "global\n ssl-dh-param-file /text",
            "resolvers dns\n nameserver a ns.example:53",
            "userlist admins\n user bob groups staff insecure-password x1",
            "backend a/b",
            "listen web",
        ] {
            let files = crate::Memory::new()
                .with("/h.cfg", format!("listen web\n mode http\n bind :80\n {line}\n"))
                .with("/text", "text\n")
                .with("/certificates", "/etc/a.pem a.example\n")
                .with_variable("DIR", "/etc/certs");
            let loaded = crate::load(&["/h.cfg".into()], &crate::Options::default(), &files);
            let (shown, logged) = (loaded.lines(1), loaded.public_lines(1));
            if !shown.contains("[ALERT]") || logged != shown {
                masked += &format!("{line}\n{logged}");
            }
        }
        assert!(masked.is_empty(), "{masked}");
    }

    #[test]
    fn a_password_is_not_logged_even_if_it_equals_a_keyword() {
        let files = crate::Memory::new().with("/h.cfg", "global\n cluster-secret lower lower\n");
        let loaded = crate::load(&["/h.cfg".into()], &crate::Options::default(), &files);
        let logged = loaded.public_lines(1);
        assert!(logged.contains("unexpected argument '…'"), "{logged}");
    }

    #[test]
    fn the_log_has_no_configuration_value() {
        for line in [
            "http-request set-header X-A Bearer hunter2",
            "http-request set-header X-A %[hunter2]",
            "http-request set-var(txn.a) hunter2",
            "http-request deny if { src hunter2 }",
            "http-request deny unless { path -m reg (hunter2 }",
            "http-request set-header X-A b \"$SECRET\"",
            "http-request set-header X-A \"hunter2",
            "stats auth me: hunter2",
            "timeout client hunter2",
            "server s 127.0.0.1:80 hunter2",
            "hunter2",
            "server s me:hunter2@db.example:80",
            "server s https://hooks.example/hunter2",
            "http-request deny if { str(a),jwt_verify(HS256,hunter2)x }",
            "http-request deny if { src -f /list }",
            "http-request deny if { path,map_int(/list) -m found }",
        ] {
            let text = format!("listen web\n mode http\n bind :80\n {line}\n");
            let files = crate::Memory::new().with("/h.cfg", text).with("/list", "hunter2\n");
            let environment = files.with_variable("SECRET", "hunter2");
            let loaded = crate::load(&["/h.cfg".into()], &crate::Options::default(), &environment);
            let logged = loaded.public_lines(1);
            assert!(logged.contains("[/h.cfg:4]") && !logged.contains("hunter2"), "{logged}");
        }
    }
}
