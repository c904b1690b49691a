//! The problems of backends that get their servers from DNS.

use control::overview::{Problem, Weight};
use control::proxy::{Backend, ProxyStatus, SlotShortage};

/// The problems of one proxy.
pub(crate) fn of(proxy: &ProxyStatus) -> impl Iterator<Item = Problem> {
    proxy.slot_shortages.iter().map(shortage).chain(proxy.backends.iter().filter_map(empty))
}

fn shortage(shortage: &SlotShortage) -> Problem {
    Problem {
        weight: Weight::Degraded,
        subject: shortage.backend.clone(),
        what: shortage.what(),
        why: shortage.why(),
        remedy: shortage.remedy(),
        ..Problem::default()
    }
}

/// A backend without servers is down only if DNS should supply them.
fn empty(backend: &Backend) -> Option<Problem> {
    (backend.servers.is_empty() && backend.state == "DOWN").then(|| Problem {
        weight: Weight::Outage,
        subject: backend.name.clone(),
        what: "no server is available".to_owned(),
        why: "the name of its server-template does not resolve".to_owned(),
        remedy: "check its DNS records and the name servers".to_owned(),
        command: "standfast events".to_owned(),
        ..Problem::default()
    })
}

#[cfg(test)]
mod tests {
    use control::Timestamp;

    use super::*;
    use crate::problems::of_proxies;

    #[test]
    fn too_few_slots_and_an_empty_backend_are_problems() {
        let (backend, name) = ("app".to_owned(), "app.example".to_owned());
        let empty = |name: &str, state: &str| Backend {
            name: name.to_owned(),
            state: state.to_owned(),
            ..Backend::default()
        };
        let proxy = ProxyStatus {
            slot_shortages: vec![SlotShortage { backend, name, instances: 7, slots: 5 }],
            backends: vec![empty("api", "DOWN"), empty("table", "UP")],
            ..ProxyStatus::default()
        };
        let found = of_proxies(&[proxy], Timestamp::default());
        let found: Vec<_> = found.iter().map(|it| (it.weight, &*it.subject, &*it.what)).collect();
        assert_eq!(
            found,
            [
                (Weight::Outage, "api", "no server is available"),
                (Weight::Degraded, "app", "2 of 7 instances get no traffic")
            ]
        );
    }
}
