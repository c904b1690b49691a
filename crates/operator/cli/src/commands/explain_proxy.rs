//! `standfast explain` for a proxy's frontends, backends and servers.

use control::Timestamp;
use control::daemon::Status;
use control::overview::{Problem, Weight};
use control::proxy::{Backend, Failures, ProxyStatus, Server};
use diagnose::text::{sentence, wrap, write_remedy};

/// Explains a frontend, a backend, or a server (`app/web1`, `web1` or its address, with or without the port).
/// `None`: no proxy has it.
pub(super) fn explain(
    proxies: &[ProxyStatus],
    name: &str,
    now: Timestamp,
    local_time: &dyn Fn(Timestamp) -> String,
) -> Option<String> {
    let mut out = String::new();
    // A replaced proxy checks no servers and receives no commands.
    let is_replaced = |it: &ProxyStatus| it.stopping && proxies.iter().any(|other| !other.stopping);
    for proxy in proxies.iter().filter(|it| !is_replaced(it)) {
        let only = Status { proxies: vec![proxy.clone()], ..Status::default() };
        let problems = console::problems::of(&only, now);
        let usual = usual_failures(proxy);
        // Problems of the whole proxy are shown for each of its parts.
        let mut write_part = |head: String, names: &[String]| {
            out.push_str(&head);
            out.push('\n');
            let is_relevant = |it: &&Problem| {
                it.weight != Weight::Intended
                    && (names.contains(&it.subject) || it.subject == console::problems::PROXY)
            };
            for problem in problems.iter().filter(is_relevant) {
                wrap(&mut out, "attention", &sentence(problem, &names[0], now));
                write_remedy(&mut out, problem);
            }
            for (subject, it) in usual.iter().filter(|(subject, _)| names.contains(subject)) {
                wrap(&mut out, "also", &format!("{subject}: {}; {}", it.what(), it.how_often()));
            }
        };
        for frontend in proxy.frontends.iter().filter(|it| it.name == name) {
            let (state, clients) = (&frontend.state, frontend.sessions);
            write_part(
                format!("frontend {name} is {state}, with {clients} clients"),
                &[name.to_owned()],
            );
        }
        for backend in &proxy.backends {
            let full_name = |server: &Server| format!("{}/{}", backend.name, server.name);
            if backend.name == name {
                let names: Vec<String> = [name.to_owned()]
                    .into_iter()
                    .chain(backend.servers.iter().map(full_name))
                    .collect();
                let head = format!(
                    "backend {name} is {}, with {} sessions",
                    backend.state, backend.sessions
                );
                write_part(head, &names);
            }
            for server in &backend.servers {
                if server.matches_name(&backend.name, name) {
                    let since = local_time(server.since(now));
                    let head = match &*server.state {
                        "no check" => {
                            format!("{} is in use and has no health check", full_name(server))
                        }
                        state => format!("{} is {state} since {since}", full_name(server)),
                    };
                    let head = match server.overrides.describe(now) {
                        none if none.is_empty() => head,
                        overrides => format!("{head}: {overrides}"),
                    };
                    write_part(head, &[full_name(server)]);
                }
            }
        }
        let requested = |backend: &&Backend| {
            let is_named = |it: &Server| it.matches_name(&backend.name, name);
            backend.name == name || backend.servers.iter().any(is_named)
        };
        for backend in proxy.backends.iter().filter(requested) {
            for (index, server) in backend.servers.iter().enumerate() {
                wrap(&mut out, if index == 0 { "servers" } else { "" }, &summary(server, now));
            }
        }
    }
    (!out.is_empty()).then_some(out)
}

/// Failures that also occur on a healthy site, each with its subject. The user may be looking for exactly these.
fn usual_failures(proxy: &ProxyStatus) -> Vec<(String, Failures)> {
    let mut found = Vec::new();
    let mut add = |subject: &str, all: &[Failures]| {
        let usual = all.iter().filter(|it| it.is_current() && it.weight().is_none());
        found.extend(usual.map(|it| (subject.to_owned(), it.clone())));
    };
    for frontend in &proxy.frontends {
        add(&frontend.name, &frontend.failures);
    }
    for backend in &proxy.backends {
        add(&backend.name, &backend.failures);
        for server in &backend.servers {
            add(&format!("{}/{}", backend.name, server.name), &server.failures);
        }
    }
    found
}

fn summary(server: &Server, now: Timestamp) -> String {
    let Server { name, address, state, weight, sessions, check, output, by_hand, .. } = server;
    let check = if check.is_empty() { String::new() } else { format!("; last check: {check}") };
    let check = if output.is_empty() { check } else { format!("{check}; output: {output}") };
    let repeat =
        if by_hand.is_empty() { String::new() } else { format!("; to run it by hand: {by_hand}") };
    let overrides = server.overrides.describe(now);
    let overrides = if overrides.is_empty() { overrides } else { format!("; {overrides}") };
    format!(
        "{name} at {address}: {state}, weight {weight}, {sessions} sessions{overrides}{check}{repeat}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_that_has_been_replaced_is_left_out() {
        let proxy = |stopping, state: &str| {
            let app = Backend { name: "app".into(), state: state.into(), ..Backend::default() };
            ProxyStatus { stopping, backends: vec![app], ..ProxyStatus::default() }
        };
        let proxies = [proxy(true, "DOWN"), proxy(false, "UP")];
        let text = explain(&proxies, "app", Timestamp::default(), &|_| String::new());
        assert_eq!(text.as_deref(), Some("backend app is UP, with 0 sessions\n"));
    }

    #[test]
    fn a_server_is_found_by_its_address_with_or_without_the_port() {
        let server = |name: &str, address: &str| Server {
            name: name.to_owned(),
            address: address.to_owned(),
            state: "no check".to_owned(),
            ..Server::default()
        };
        let servers = vec![server("a", "198.51.100.1:80"), server("b", "[2001:db8::1]:80")];
        let backends = vec![Backend { name: "app".to_owned(), servers, ..Backend::default() }];
        let proxies = [ProxyStatus { backends, ..ProxyStatus::default() }];
        for (requested, found) in [
            ("198.51.100.1", Some("app/a")),
            ("198.51.100.1:80", Some("app/a")),
            ("2001:db8::1", Some("app/b")),
            ("198.51.100.1:81", None),
            ("web", None),
        ] {
            let text = explain(&proxies, requested, Timestamp::default(), &|_| String::new());
            assert_eq!(text.as_deref().and_then(|it| it.split(' ').next()), found, "{requested}");
        }
    }

    #[test]
    fn rare_failures_are_shown_without_a_warning() {
        let failures = vec![Failures {
            ended: "sQ".into(),
            count: 3,
            recent: 3,
            among: 203,
            ..Failures::default()
        }];
        let backends = vec![Backend { name: "app".into(), failures, ..Backend::default() }];
        let proxies = [ProxyStatus { backends, ..ProxyStatus::default() }];
        let text = explain(&proxies, "app", Timestamp::default(), &|_| String::new()).unwrap();
        assert!(text.contains("203") && !text.contains("attention"), "{text}");
    }
}
