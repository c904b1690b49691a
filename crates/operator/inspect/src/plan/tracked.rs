//! Finds sections that `track_proxy` names but the proxy would lack. Tracking fails on every node that gets such files.

use std::collections::BTreeSet;

use control::daemon::Status;
use control::proxy::{Part, ProxyStatus};
use haproxy_cfg::model::Config;
use keepalived_conf::model::Model;

use super::Change;

/// The tracked sections that would be missing with a new keepalived.conf, a new haproxy.cfg or both. The two are not
/// reloaded at the same moment, so the sections tracked now always count. `proxy` would get the haproxy.cfg.
pub(super) fn compare(
    model: Option<&Model>,
    config: Option<&Config>,
    proxy: Option<&ProxyStatus>,
    status: &Status,
) -> Vec<Change> {
    let trackers = status.failover.iter().flat_map(|it| &it.trackers);
    let old: BTreeSet<&str> =
        trackers.filter(|it| it.kind == "proxy").map(|it| &*it.name).collect();
    let mut all = old.clone();
    for tracked in model.into_iter().flat_map(Model::tracks).flat_map(|it| &it.proxies) {
        all.insert(&tracked.name);
    }
    let change = |name: &str, why: &str| {
        let what = format!("{why}, which counts as a failure (FAULT or a lower priority)");
        Change::changed(format!("track_proxy {name}"), what).interrupts_if(true)
    };
    let Some(proxy) = proxy else {
        return all
            .difference(&old)
            .map(|name| change(name, "no Standfast proxy responds"))
            .collect();
    };
    let is_lost = |name: &&str| {
        let Ok(part) = name.parse() else { return false };
        let will_run = |it: &ProxyStatus| match config {
            Some(config) if it.pid == proxy.pid => has(config, &part),
            _ => it.has(&part),
        };
        (proxy.has(&part) || !old.contains(name)) && !status.proxies.iter().any(will_run)
    };
    all.into_iter()
        .filter(is_lost)
        .map(|name| change(name, "the proxy would have no such section"))
        .collect()
}

/// Whether a proxy with this configuration has the section.
fn has(config: &Config, part: &Part) -> bool {
    let mut sections = config.proxies.iter().filter(|it| !it.disabled);
    match part {
        Part::Proxy => true,
        Part::Frontend(name) => sections.any(|it| it.kind.is_frontend() && *it.name == **name),
        Part::Backend(name) => sections.any(|it| it.kind.is_backend() && *it.name == **name),
    }
}

#[cfg(test)]
mod tests {
    use control::daemon::ConfigurationFile;
    use control::proxy::Backend;
    use control::snapshot::{Snapshot, Tracker};

    use super::*;

    /// The tracked sections that would be missing, while the backend `app` runs and is tracked.
    fn lost(tracked: Option<&str>, backend: Option<&str>) -> Vec<String> {
        let model = tracked.map(|name| {
            let text = format!(
                "vrrp_instance A {{\n interface eth0\n virtual_router_id 51\n track_proxy backend {name}\n}}\n"
            );
            crate::plan::model(&[ConfigurationFile { path: "/k.conf".into(), text }], None)
        });
        let config = backend.map(|name| {
            let text = format!("listen {name}\n bind :80\n");
            let files = haproxy_cfg::Memory::default().with("/h.cfg", text.as_str());
            haproxy_cfg::load(&["/h.cfg".into()], &haproxy_cfg::Options::default(), &files)
                .config
                .unwrap()
        });
        let trackers = vec![Tracker {
            kind: "proxy".into(),
            name: "backend app".into(),
            ..Tracker::default()
        }];
        let backends = vec![Backend { name: "app".into(), ..Backend::default() }];
        let status = Status {
            failover: Some(Snapshot { trackers, ..Snapshot::default() }),
            proxies: vec![ProxyStatus { backends, ..ProxyStatus::default() }],
            ..Status::default()
        };
        compare(model.as_ref(), config.as_ref(), status.proxies.first(), &status)
            .into_iter()
            .map(|it| it.subject)
            .collect()
    }

    #[test]
    fn new_track_proxy_without_a_proxy_interrupts() {
        let text =
            "vrrp_instance A {\n interface eth0\n virtual_router_id 51\n track_proxy\n}\n".into();
        let model = crate::plan::model(&[ConfigurationFile { path: "/k.conf".into(), text }], None);
        assert!(
            compare(Some(&model), None, None, &Status::default()).iter().any(|it| it.interrupts)
        );
    }

    #[test]
    fn renaming_a_tracked_backend_in_either_file_interrupts() {
        assert!(lost(Some("app"), Some("app")).is_empty());
        assert_eq!(lost(None, Some("pool")), ["track_proxy backend app"]);
        assert_eq!(lost(Some("pool"), None), ["track_proxy backend pool"]);
        assert_eq!(lost(Some("pool"), Some("pool")), ["track_proxy backend app"]);
    }
}
