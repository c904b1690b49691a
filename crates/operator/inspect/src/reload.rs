//! `standfast reload`: makes the daemon reload its configuration, and prints the result.

use std::time::Duration;

use control::daemon::{History, Status, Verdict, list_of};
use control::{Timestamp, proxies};
use serde_json::json;

use crate::api::{Api, Error, Target};
use crate::plan;
use crate::terminal::Presentation;

/// Each role may need half a minute to apply a configuration.
const TIMEOUT: Duration = Duration::from_secs(90);

/// Reloads, or only shows what would happen.
pub fn reload(target: Target, dry_run: bool, presentation: Presentation) -> Result<String, Error> {
    let body = json!({ "dry_run": dry_run });
    let api = target.api()?;
    let started = Timestamp::now();
    let response =
        api.request_idempotent("POST", "/v1/reload", Some(&body), TIMEOUT).map_err(|error| {
            match error.is_daemon_absent() {
                true => Error::Refused(format!("{}{error}", proxy_reload_warning())),
                false => error,
            }
        })?;
    let mut verdict: Verdict = response.value(&[200, 422])?;
    // The settings contain no configuration values.
    let settings = std::mem::take(&mut verdict.settings);
    let shows_values = match verdict.refused {
        Some(_) => presentation.values_in_errors,
        None => presentation.values_in_output,
    };
    if !shows_values {
        verdict.withhold();
    }
    let Verdict { difference, refused, error, incomplete, warnings, generation, .. } = verdict;
    let refused = error.or(refused);
    let warnings: String = warnings.iter().map(|text| format!("! {text}\n")).collect();
    let of_proxy = if dry_run { plan::of_proxy_reloads(&api) } else { String::new() };
    let output = format!("{difference}{warnings}{}{of_proxy}", proxy_reload_warning());
    match (refused, dry_run) {
        (None, false) => {
            let dropped = if difference.is_empty() {
                String::new()
            } else {
                dropped_overrides(&api, started)
            };
            let missing = api.read("/v1/status").map(|it| failed_tracking(&it)).unwrap_or_default();
            Ok(format!("{output}{dropped}{missing}reloaded (generation {generation})\n"))
        }
        (None, true) if difference.is_empty() && settings.is_empty() => {
            Ok(format!("{output}the configuration has not changed\n"))
        }
        (None, true) => {
            let changes = plan::of_reload(&api, settings);
            let effects = changes.map_or(String::new(), |it| plan::text(&it, presentation));
            Ok(format!("{output}{effects}the reload would be accepted\n"))
        }
        (Some(reason), _) if incomplete => Err(Error::Unattainable(format!(
            "{output}generation {generation} was accepted, but {reason}"
        ))),
        (Some(reason), _) => Err(Error::Refused(format!(
            "{output}reload refused, generation {generation} stays active: {reason}"
        ))),
    }
}

/// A line for each override of a real server that a reload has dropped since then. If the file only renames the server,
/// it gets clients again.
fn dropped_overrides(api: &Api, since: Timestamp) -> String {
    // The reload has succeeded, even if this request fails.
    let History { events } = api.read("/v1/history").unwrap_or_default();
    let records = events.into_iter().map(|event| event.record);
    let dropped = records.filter(|it| it.kind == "override-dropped" && it.time >= since);
    dropped.map(|it| format!("! {}\n", it.message)).collect()
}

/// A warning if the file tracks a proxy and none responds. Reloading the other node too would leave no node with the
/// address.
fn failed_tracking(status: &Status) -> &'static str {
    let mut trackers = status.failover.iter().flat_map(|it| &it.trackers);
    match status.proxies.iter().all(|it| it.silent) && trackers.any(|it| it.kind == "proxy") {
        true => {
            "! track_proxy: no Standfast proxy responds, which counts as a failure (FAULT or a \
             lower priority). To track the original HAProxy, use a `vrrp_script`\n"
        }
        false => "",
    }
}

/// A warning if files of a proxy were changed: the operator may expect this command to reload them too.
fn proxy_reload_warning() -> String {
    let paths = proxies::changed_files();
    let verb = match paths.len() {
        0 => return String::new(),
        1 => "has",
        _ => "have",
    };
    format!(
        "! {} {verb} changed, but this command does not reload the proxy: run systemctl reload \
         standfast-proxy (or haproxy)\n",
        list_of(&paths.iter().map(String::as_str).collect::<Vec<_>>())
    )
}

#[cfg(test)]
mod tests {
    use control::proxy::ProxyStatus;
    use control::snapshot::{Snapshot, Tracker};

    use super::*;

    #[test]
    fn tracked_proxy_that_is_not_running_is_reported() {
        let trackers = vec![Tracker { kind: "proxy".into(), ..Tracker::default() }];
        let failover = Some(Snapshot { trackers, ..Snapshot::default() });
        let mut status = Status { failover, ..Status::default() };
        assert!(failed_tracking(&status).starts_with("! track_proxy"));
        status.proxies.push(ProxyStatus { silent: true, ..ProxyStatus::default() });
        assert!(failed_tracking(&status).starts_with("! track_proxy"));
        status.proxies.push(ProxyStatus::default());
        assert_eq!(failed_tracking(&status), "");
        assert_eq!(failed_tracking(&Status::default()), "");
    }
}
