//! Explains lines of `option httplog`, `option httpslog` and `option tcplog`, with or without the
//! syslog header; and lines about connections that ended before a session began.

use control::termination::{NO_BACKEND, NO_SERVER};

use super::{Explained, termination_state};

/// A time in milliseconds; negative: this phase was not reached.
type Millis = i64;

/// Times after which an unanswered SYN is retransmitted.
const SYN_RETRANSMISSIONS: [Millis; 4] = [1000, 3000, 7000, 15_000];

/// The common start of all lines, up to the timers.
struct Prefix<'a> {
    client: &'a str,
    date: &'a str,
    frontend: &'a str,
    rest: Vec<&'a str>,
}

impl<'a> Prefix<'a> {
    /// The date in brackets is between client and frontend.
    fn parse(text: &'a str) -> Option<Self> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let is_date = |word: &&str| {
            let inside = word.strip_prefix('[').and_then(|word| word.strip_suffix(']'));
            inside.is_some_and(|it| it.matches('/').count() == 2 && it.matches(':').count() == 3)
        };
        let at = words.iter().position(is_date).filter(|at| *at > 0)?;
        let client = words[at - 1];
        Some(Self {
            client: client.rsplit_once(':').map_or(client, |(address, _)| address),
            date: words[at].trim_matches(['[', ']']),
            frontend: words.get(at + 1)?,
            rest: words[at + 2..].to_vec(),
        })
    }
}

/// Explains a line; `None`: it has none of these formats.
pub(super) fn explain(text: &str) -> Option<Explained> {
    let line = Prefix::parse(text)?;
    if let Some(listener) = line.frontend.strip_suffix(':') {
        let mut out = Explained::new(format!(
            "{}: connection to {listener} ended before a session started",
            line.client
        ));
        out.row("because", line.rest.join(" "));
        out.row("time", line.date);
        return Some(out);
    }
    let [route, timers, rest @ ..] = &line.rest[..] else { return None };
    let times: Vec<Millis> =
        timers.split('/').map(|time| time.parse().ok()).collect::<Option<_>>()?;
    // A `+` marks a line written before the end (`option logasap`).
    let early = timers.contains('+');
    match times[..] {
        [request, queue, connect, response, total] => {
            let [status, bytes, _, _, code, load, queues, ..] = rest else { return None };
            let request_line =
                text.rsplit_once("\" ").map_or(text, |(request_line, _)| request_line);
            let request_line =
                request_line.trim_end_matches('"').rsplit_once(" \"").map_or("", |(_, it)| it);
            let request_line =
                if request_line == "<BADREQ>" { "invalid request" } else { request_line };
            let mut out = Explained::new(format!("{}: {request_line}: {status}", line.client));
            // TR is recorded only once a backend is selected, so here -1 does not mean an incomplete request.
            if request < 0 && code.starts_with("SC") && route.ends_with("/<NOSRV>") {
                out.row("because", format!("{code}: {NO_BACKEND}"));
                out.row(
                    "look at",
                    "`use_backend` and `default_backend`: test them with `standfast try`",
                );
                out.row("way", format!("frontend {}", line.frontend.trim_end_matches('~')));
                out.row("at", line.date);
                return Some(out);
            }
            let phases = [
                (
                    request,
                    "to receive the request (TR)",
                    "the request was never fully received (TR)",
                ),
                (queue, "in queues (Tw)", "never reached a queue (Tw)"),
                (
                    connect,
                    "to connect to the server (Tc)",
                    "no server connection was established (Tc)",
                ),
                (
                    response,
                    "waiting for the server's response (Tr)",
                    "no response from a server (Tr)",
                ),
            ];
            termination_rows(&mut out, code, route)?;
            route_rows(&mut out, &line, route);
            timing_rows(&mut out, &phases, total, early);
            load_rows(&mut out, bytes, load, queues);
            Some(out)
        }
        [queue, connect, total] => {
            let [bytes, code, load, queues, ..] = rest else { return None };
            let mut out = Explained::new(format!("{}: a TCP session", line.client));
            let phases = [
                (queue, "in queues (Tw)", "never reached a queue (Tw)"),
                (
                    connect,
                    "to connect to the server (Tc)",
                    "no server connection was established (Tc)",
                ),
            ];
            termination_rows(&mut out, code, route)?;
            route_rows(&mut out, &line, route);
            timing_rows(&mut out, &phases, total, early);
            load_rows(&mut out, bytes, load, queues);
            Some(out)
        }
        _ => None,
    }
}

/// Adds the rows for the termination state.
fn termination_rows(out: &mut Explained, code: &str, route: &str) -> Option<()> {
    let termination_state = termination_state(code)?;
    if code.starts_with("SC") && route.ends_with("/<NOSRV>") {
        out.row("because", format!("{code}: {NO_SERVER}"));
        out.row("look at", "earlier log lines: `Server … is DOWN, reason: …`");
        return Some(());
    }
    out.row("because", termination_state.summary);
    out.rows.extend(termination_state.rows);
    Some(())
}

fn route_rows(out: &mut Explained, line: &Prefix<'_>, route: &str) {
    let (backend, server) = route.split_once('/').unwrap_or((route, ""));
    let server = match server {
        "<NOSRV>" | "" => "no server selected".to_owned(),
        "<STATS>" | "<PROMEX>" | "<CACHE>" => "built-in service".to_owned(),
        name => format!("server {name}"),
    };
    let (frontend, tls) = match line.frontend.strip_suffix('~') {
        Some(frontend) => (frontend, " (TLS)"),
        None => (line.frontend, ""),
    };
    out.row("way", format!("frontend {frontend}{tls}, backend {backend}, {server}"));
    out.row("at", line.date);
}

/// Adds the duration of each phase.
fn timing_rows(out: &mut Explained, phases: &[(Millis, &str, &str)], total: Millis, early: bool) {
    let known: Millis = phases.iter().map(|(time, ..)| (*time).max(0)).sum();
    out.row(
        "time",
        format!("{total} ms total{}", if early { ", up to when this line was logged" } else { "" }),
    );
    for (time, spent, never) in phases {
        out.row("time", if *time < 0 { (*never).to_owned() } else { format!("{time} ms {spent}") });
    }
    if !early && phases.iter().all(|(time, ..)| *time >= 0) {
        out.row("time", format!("{} ms to transfer the data (Td)", (total - known).max(0)));
    }
    let connect = phases.iter().find(|(_, text, _)| text.ends_with("(Tc)")).map_or(0, |it| it.0);
    if SYN_RETRANSMISSIONS.iter().any(|after| (*after..after + after / 10).contains(&connect)) {
        out.row(
            "look at",
            "Tc matches a TCP retransmission timeout: the path to the server is losing packets",
        );
    }
}

/// Adds the rows for bytes, connections, queues and retries.
fn load_rows(out: &mut Explained, bytes: &str, load: &str, queues: &str) {
    out.row("sent", format!("{} bytes to the client", bytes.trim_start_matches('+')));
    if let [process, frontend, backend, server, retries] = load.split('/').collect::<Vec<_>>()[..] {
        let text = format!(
            "connections: {process} in the process, {frontend} on the frontend, {backend} on the \
             backend, {server} on the server"
        );
        out.row("load", text);
        match retries.strip_prefix('+') {
            Some(many) => {
                out.row("retries", format!("{many}, then redispatched to another server"));
            }
            None if retries != "0" => out.row("retries", retries),
            None => {}
        }
    }
    if let Some((server, backend)) = queues.split_once('/').filter(|it| *it != ("0", "0")) {
        out.row(
            "queue",
            format!("{server} ahead in the server queue, {backend} in the backend queue"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_line_is_explained() {
        let line = "Dec 17 09:58:26 lb1 haproxy[123]: 198.51.100.7:42810 [17/Dec/2026:09:58:26.155] web~ api/a1 \
                    3/0/1002/-1/6005 504 198 - - sHVN 12/11/10/9/+2 0/4 {www.example.com} \"GET /x?a=\\\"b HTTP/1.1\"";
        let text = explain(line).unwrap().text();
        for part in [
            "198.51.100.7: GET /x?a=\\\"b HTTP/1.1: 504\n",
            "  because      sHVN: the server did not respond in time; the client got 504\n",
            "  limit        timeout server\n",
            "  route        frontend web (TLS), backend api, server a1\n",
            "  time         6005 ms total\n",
            "               1002 ms to connect to the server (Tc)\n",
            "               no response from a server (Tr)\n",
            "is losing packets\n",
            "  retries      2, then redispatched to another server\n",
            "  queue        0 ahead in the server queue, 4 in the backend queue\n",
        ] {
            assert!(text.contains(part), "{part}\n{text}");
        }
    }

    #[test]
    fn missing_server_is_not_a_refused_connection() {
        let line = "192.0.2.7:40804 [24/Dec/2026:06:16:07.358] web servers/<NOSRV> 0/-1/-1/-1/0 503 217 - - SC-- \
                    1/1/0/0/0 0/0 \"GET / HTTP/1.1\"";
        let text = explain(line).unwrap().text();
        assert!(text.contains("SC--: the backend had no available server\n"), "{text}");
        assert!(!text.contains("refused"), "{text}");
    }

    #[test]
    fn without_a_backend_no_server_is_blamed() {
        let line = "192.0.2.7:40804 [24/Dec/2026:06:16:07.358] web web/<NOSRV> -1/-1/-1/-1/0 503 217 - - SC-- \
                    1/1/0/0/0 0/0 \"GET / HTTP/1.1\"";
        let text = explain(line).unwrap().text();
        assert!(text.contains("SC--: the frontend selected no backend\n"), "{text}");
        assert!(!text.contains("server") && !text.contains("never fully received"), "{text}");
    }

    #[test]
    fn tcp_line_and_connection_error_are_explained() {
        let line =
            "10.0.1.2:33313 [06/Feb/2026:12:12:51.443] fnt bck/srv1 0/0/5007 212 -- 0/0/0/0/3 0/0";
        let text = explain(line).unwrap().text();
        assert!(
            text.starts_with(
                "10.0.1.2: a TCP session\n  because      --: the session completed normally\n"
            ),
            "{text}"
        );
        assert!(text.contains("5007 ms to transfer the data (Td)"), "{text}");
        let line = "10.0.1.2:33313 [06/Feb/2026:12:12:51.443] fnt/1: SSL handshake failure";
        let text = explain(line).unwrap().text();
        assert!(
            text.starts_with(
                "10.0.1.2: connection to fnt/1 ended before a session started\n  because      SSL handshake failure"
            ),
            "{text}"
        );
    }

    #[test]
    fn other_text_is_rejected() {
        for text in [
            "VI_1",
            "",
            "a [b] c",
            "x [1/2/3:4:5:6]",
            "x [1/2/3:4:5:6] f b/s 1/2/3",
            "x [1/2/3:4:5:6] f b/s a/b/c 1 -- 1 1",
        ] {
            assert_eq!(explain(text), None, "{text}");
        }
    }
}
