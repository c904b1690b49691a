//! `standfast explain` for a proxy's frontends, backends and servers.

use control::Timestamp;
use control::daemon::Status;
use control::overview::{Problem, Weight};
use control::proxy::{Backend, Failures, ProxyStatus, Server};
use diagnose::text::{sentence, what_to_do, wrap};

/// Explains a frontend, a backend, or a server (`app/web1`, `web1` or its address, with or without the port). `None`: no proxy has it.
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
        let mut tell = |head: String, names: &[String]| {
            out.push_str(&head);
            out.push('\n');
            let is_wrong = |it: &&Problem| {
                it.weight != Weight::Intended
                    && (names.contains(&it.subject) || it.subject == console::problems::PROXY)
            };
            for problem in problems.iter().filter(is_wrong) {
                wrap(&mut out, "attention", &sentence(problem, &names[0], now));
                what_to_do(&mut out, problem);
            }
            for (subject, it) in usual.iter().filter(|(subject, _)| names.contains(subject)) {
                wrap(&mut out, "also", &format!("{subject}: {}; {}", it.what(), it.how_often()));
            }
        };
        for frontend in proxy.frontends.iter().filter(|it| it.name == name) {
            let (state, clients) = (&frontend.state, frontend.sessions);
            tell(format!("frontend {name} is {state}, with {clients} clients"), &[name.to_owned()]);
        }
        for backend in &proxy.backends {
            let whole = |server: &Server| format!("{}/{}", backend.name, server.name);
            if backend.name == name {
                let names: Vec<String> = [name.to_owned()]
                    .into_iter()
                    .chain(backend.servers.iter().map(whole))
                    .collect();
                let head = format!(
                    "backend {name} is {}, with {} sessions",
                    backend.state, backend.sessions
                );
                tell(head, &names);
            }
            for server in &backend.servers {
                if server.answers_to(&backend.name, name) {
                    let since = local_time(server.since(now));
                    let head = match &*server.state {
                        "no check" => {
                            format!("{} is in use and has no health check", whole(server))
                        }
                        state => format!("{} is {state} since {since}", whole(server)),
                    };
                    let head = match server.overrides.describe(now) {
                        none if none.is_empty() => head,
                        overrides => format!("{head}: {overrides}"),
                    };
                    tell(head, &[whole(server)]);
                }
            }
        }
        let asked = |backend: &&Backend| {
            let is_it = |it: &Server| it.answers_to(&backend.name, name);
            backend.name == name || backend.servers.iter().any(is_it)
        };
        for backend in proxy.backends.iter().filter(asked) {
            for (place, server) in backend.servers.iter().enumerate() {
                wrap(&mut out, if place == 0 { "servers" } else { "" }, &about(server, now));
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

fn about(server: &Server, now: Timestamp) -> String {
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
        let told = explain(&proxies, "app", Timestamp::default(), &|_| String::new());
        assert_eq!(told.as_deref(), Some("backend app is UP, with 0 sessions\n"));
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
        for (asked, found) in [
            ("198.51.100.1", Some("app/a")),
            ("198.51.100.1:80", Some("app/a")),
            ("2001:db8::1", Some("app/b")),
            ("198.51.100.1:81", None),
            ("web", None),
        ] {
            let told = explain(&proxies, asked, Timestamp::default(), &|_| String::new());
            assert_eq!(told.as_deref().and_then(|it| it.split(' ').next()), found, "{asked}");
        }
    }

    #[test]
    fn rare_failures_are_told_and_need_no_attention() {
        let failures = vec![Failures {
            ended: "sQ".into(),
            count: 3,
            recent: 3,
            among: 203,
            ..Failures::default()
        }];
        let backends = vec![Backend { name: "app".into(), failures, ..Backend::default() }];
        let proxies = [ProxyStatus { backends, ..ProxyStatus::default() }];
        let told = explain(&proxies, "app", Timestamp::default(), &|_| String::new()).unwrap();
        assert!(told.contains("203") && !told.contains("attention"), "{told}");
    }
}
