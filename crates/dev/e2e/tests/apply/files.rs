//! What `apply` does with files that a reload would refuse, or that no configuration names.

use e2e::Outcome;
use lab::subject::KEEPALIVED_CONF;

use super::site::{PROXY, Site, keepalived_conf};

pub(super) fn dry_run_of_keepalived_conf() -> Outcome {
    let site = Site::start()?;
    let old = keepalived_conf(1);
    let apply = |text: &str, arguments: &str| {
        site.node(1).write("/tmp/lb1.conf", text).expect("a file");
        site.on(1, &format!("standfast apply lb1.conf --nodes lb1 {arguments}"))
    };
    let global = |line: &str| old.replace("    router_id", &format!("    {line}\n    router_id"));
    let tracks_api = old.replace("    priority", "    track_proxy backend api\n    priority");
    for (text, reason) in [
        (global("api_backend_token /etc/keepalived/ci.token app"), "api_backend_token"),
        (format!("instance blue\n{old}"), "instance cannot be changed without a restart"),
        (tracks_api.clone(), "the proxy has no backend api"),
    ] {
        apply(&text, "--dry-run").is(1, &[reason, "nothing was changed"]);
    }
    assert_eq!(site.node(1).read(KEEPALIVED_CONF), old);

    // The proxy gets the backend in the same run.
    site.node(1).write("/tmp/new.cfg", &format!("{PROXY}backend api\n"))?;
    apply(&tracks_api, "new.cfg --dry-run").is(0, &["the checks passed"]);
    Ok(())
}
