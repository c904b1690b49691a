//! Explains the termination state in a proxy's log line: the cause, the phase and, for HTTP, the persistence cookie in
//! request and response.

/// The explanation of a termination state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Termination {
    /// What happened, in one sentence.
    pub summary: &'static str,
    /// The side that ended the session.
    pub side: &'static str,
    /// The phase in which it ended.
    pub phase: &'static str,
    /// The timeout or limit that was reached; may be empty.
    pub limit: &'static str,
    /// What to check next; may be empty.
    pub hint: &'static str,
    /// What happened to the persistence cookie, if the state includes that.
    pub cookie: Option<String>,
}

/// The first letter: the cause.
const CAUSES: &[(u8, &str, &str)] = &[
    (b'-', "none", "the session ended normally"),
    (b'C', "client", "the client closed or lost its connection"),
    (b'c', "client", "the client timed out"),
    (b'S', "server", "the server closed, refused or lost the connection"),
    (b's', "server", "the server timed out"),
    (
        b'P',
        "proxy",
        "the proxy aborted the session because of a rule, a limit or an invalid message",
    ),
    (b'L', "proxy", "the proxy responded locally, without a server"),
    (b'R', "proxy", "the proxy ran out of memory, file descriptors or ports"),
    (b'I', "proxy", "internal error in the proxy: please report it"),
    (
        b'D',
        "proxy",
        "the server went down, and `on-marked-down shutdown-sessions` closed its sessions",
    ),
    (
        b'U',
        "proxy",
        "an active server came back, and `on-marked-up shutdown-backup-sessions` closed the backup \
         server's sessions",
    ),
    (
        b'K',
        "operator",
        "an operator closed the session (`shutdown session`, `shutdown sessions server`)",
    ),
];

/// The second letter: the phase.
const PHASES: &[(u8, &str)] = &[
    (b'-', "after everything was sent"),
    (b'R', "before the request was complete; no server received it"),
    (b'Q', "while waiting in the queue for a server"),
    (b'C', "while connecting to the server"),
    (b'H', "while waiting for the response headers"),
    (b'D', "during the data transfer"),
    (b'L', "while sending the last data to the client; the server had finished"),
    (b'T', "while a `tarpit` rule delayed the client"),
];

/// The meaning of a pair, the timeout or limit concerned, and what to check next; both may be
/// empty.
const PAIRS: &[(&str, &str, &str, &str)] = &[
    ("--", "the session completed normally", "", ""),
    (
        "CC",
        "the client aborted before the connection to the server was established",
        "",
        "check that the server is up and has a health check (`check`); clients abort before a long \
         `timeout connect` expires",
    ),
    (
        "CD",
        "the client closed or lost its connection during the data transfer",
        "",
        "occasional aborts are normal; many from one network suggest that a device there drops connections",
    ),
    (
        "cD",
        "the client neither sent nor read data before the timeout",
        "timeout client (after an upgrade to WebSocket: timeout tunnel)",
        "if the application keeps idle connections open on purpose, raise the timeout",
    ),
    (
        "CH",
        "the client aborted before the server responded",
        "",
        "the server's response time: Tr in other log lines for this URL",
    ),
    (
        "cH",
        "the client did not send the rest of its request, or timed out before the server responded",
        "timeout client",
        "`timeout client` should not be shorter than `timeout server`; stalled uploads suggest a network \
         problem (MTU)",
    ),
    (
        "CQ",
        "the client aborted while waiting in the queue",
        "maxconn of the server",
        "`qcur` and `qmax` in the statistics: the server may be slow, or its `maxconn` too low",
    ),
    (
        "CR",
        "the client closed before its request was complete",
        "",
        "typical of port scans, external health checks and browser preconnects; `option \
         http-ignore-probes` hides them",
    ),
    (
        "cR",
        "the request was not complete before the timeout; the client got 408",
        "timeout http-request (without it: timeout client)",
        "browser preconnects (`option http-ignore-probes` hides them), a slow network or a Slowloris attack",
    ),
    (
        "CT",
        "the client aborted while a `tarpit` rule delayed it",
        "timeout tarpit",
        "check that the rule was meant for this request; `standfast try` shows which rule matches",
    ),
    ("LR", "the proxy responded locally: a redirect, `return` or the statistics page", "", ""),
    (
        "LH",
        "the proxy replaced the server's response: `http-response return` or `redirect`",
        "",
        "",
    ),
    (
        "SC",
        "no server was up, or the selected server refused the connection or was unreachable",
        "",
        "check that a server of the backend is up and listens on this address and port; a firewall reject \
         or a missing route looks the same",
    ),
    (
        "sC",
        "the connection to the server timed out",
        "timeout connect",
        "check that the host is up, that no firewall drops packets, and that the service's listen backlog \
         is not full",
    ),
    (
        "SD",
        "the server aborted the connection during the data transfer",
        "",
        "the server's log at that time: a crash, a restart or one of its own limits",
    ),
    (
        "sD",
        "the server neither sent nor read data before the timeout",
        "timeout server (after an upgrade to WebSocket: timeout tunnel)",
        "a firewall that drops idle connections, or a timeout that is too short for slow responses",
    ),
    (
        "SH",
        "the server closed the connection before responding; the client got 502",
        "",
        "the server's log at that time: it may have crashed on this request or been restarted",
    ),
    (
        "sH",
        "the server did not respond in time; the client got 504",
        "timeout server",
        "what the server was doing: slow queries, an exhausted worker pool. A longer timeout only hides \
         the problem",
    ),
    (
        "sQ",
        "the request timed out in the queue; the client got 503",
        "timeout queue (without it: timeout connect), and maxconn of the servers",
        "`qcur` and `qmax` in the statistics: servers may be down or slow, or their `maxconn` too low",
    ),
    (
        "PC",
        "the proxy did not connect to the server because it reached its connection limit",
        "maxconn of the process, ulimit-n",
        "`show info`: compare CurrConns with Maxconn",
    ),
    (
        "IH",
        "the request cannot be passed to a FastCGI application",
        "",
        "a path that is missing, badly encoded or contains `%00`; usually a vulnerability scan",
    ),
    (
        "PD",
        "the proxy aborted a body with invalid chunked encoding",
        "",
        "the program that sent the body: it violates HTTP",
    ),
    (
        "PH",
        "the proxy blocked the server's response",
        "",
        "an `http-response deny` rule, or an invalid HTTP response; the client got 502",
    ),
    (
        "PR",
        "the proxy refused the request",
        "",
        "status 400 means invalid HTTP; otherwise a `deny` or `reject` rule, which `standfast try FILE \
         METHOD URL` shows",
    ),
    (
        "PT",
        "the proxy refused the request after a `tarpit` delay",
        "timeout tarpit",
        "check that the rule was meant for this request; `standfast try` shows which rule matches",
    ),
    (
        "RC",
        "the proxy ran out of ports, file descriptors or memory while connecting to the server",
        "ulimit-n, net.ipv4.ip_local_port_range",
        "the proxy's log at that time shows which resource ran out",
    ),
];

/// The third letter: the client's cookie.
const REQUEST_COOKIES: &[(u8, &str)] = &[
    (b'N', "the client sent no cookie"),
    (b'I', "the client's cookie names an unknown server"),
    (b'D', "the client's cookie names a server that was down"),
    (b'V', "the request went to the server named in the client's cookie"),
    (b'E', "the client's cookie was ignored: unused for longer than `maxidle`"),
    (b'O', "the client's cookie was ignored: older than `maxlife`"),
    (b'U', "the client's cookie was ignored: another rule chose the server"),
];

/// The fourth letter: the cookie in the response.
const RESPONSE_COOKIES: &[(u8, &str)] = &[
    (b'N', "no cookie was set"),
    (b'I', "the proxy inserted a cookie"),
    (b'U', "the proxy updated the cookie's date"),
    (b'P', "the server's cookie was passed on unchanged"),
    (b'R', "the proxy rewrote the server's cookie"),
    (b'D', "the proxy removed the server's cookie"),
];

fn meaning(table: &[(u8, &'static str)], letter: u8) -> Option<&'static str> {
    table.iter().find(|(known, _)| *known == letter).map(|(_, text)| *text)
}

/// A short description of the first two letters.
pub fn meaning_of(text: &str) -> Option<&'static str> {
    let pair = PAIRS.iter().find(|(pair, ..)| text.starts_with(pair)).map(|(_, what, ..)| *what);
    let cause = || CAUSES.iter().find(|(known, ..)| text.as_bytes().first() == Some(known));
    pair.or_else(|| cause().map(|(_, _, what)| *what))
}

/// What `SC` means if no server was selected.
pub const NO_SERVER: &str = "the backend had no available server";

/// What `SC` means if no backend was selected.
pub const NO_BACKEND: &str = "the frontend selected no backend";

/// Like [`meaning_of`], for a request whose routing is known.
pub fn meaning_for(text: &str, has_backend: bool, has_server: bool) -> Option<&'static str> {
    match text.starts_with("SC") && !has_server {
        true => Some(if has_backend { NO_SERVER } else { NO_BACKEND }),
        false => meaning_of(text),
    }
}

/// Explains two or four letters. `None`: they are not a termination state.
pub fn explain(text: &str) -> Option<Termination> {
    let letters = text.as_bytes();
    let (&[cause, phase], cookie) = letters.split_first_chunk::<2>()?;
    let (_, side, cause) = CAUSES.iter().find(|(known, ..)| *known == cause)?;
    let when = meaning(PHASES, phase)?;
    let cookie = match cookie {
        [] | b"--" => None,
        [sent, given] => {
            let sent = if *sent == b'-' { Some("") } else { meaning(REQUEST_COOKIES, *sent) }?;
            let given = if *given == b'-' { Some("") } else { meaning(RESPONSE_COOKIES, *given) }?;
            let parts = [sent, given].into_iter().filter(|part| !part.is_empty());
            Some(parts.collect::<Vec<_>>().join("; "))
        }
        _ => return None,
    };
    let pair = PAIRS.iter().find(|(pair, ..)| *pair == &text[..2]);
    let (summary, limit, next) =
        pair.map_or((*cause, "", ""), |(_, what, limit, next)| (*what, *limit, *next));
    Some(Termination { summary, side, phase: when, limit, hint: next, cookie })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn explanation_has_summary_side_limit_and_cookie() {
        let ended = explain("sC--").unwrap();
        assert_eq!(ended.summary, "the connection to the server timed out");
        assert_eq!((ended.side, ended.limit), ("server", "timeout connect"));
        let ended = explain("--VN").unwrap();
        let cookie =
            "the request went to the server named in the client's cookie; no cookie was set";
        assert_eq!(
            (ended.summary, ended.cookie.as_deref()),
            ("the session completed normally", Some(cookie))
        );
        // A pair that is not in the table is explained letter by letter.
        assert_eq!(explain("KD").unwrap().side, "operator");
        for wrong in ["", "s", "VI_1", "sX--", "sCx-", "sC-", "ß--"] {
            assert_eq!(explain(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn every_pair_consists_of_known_letters() {
        assert!(PAIRS.iter().all(|(pair, ..)| explain(pair).is_some()));
    }
}
