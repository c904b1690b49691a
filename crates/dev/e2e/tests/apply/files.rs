//! What `apply` does with files that a reload would refuse, or that no configuration names.

use e2e::Outcome;
use lab::subject::KEEPALIVED_CONF;

use super::CERTIFICATE;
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
        apply(&text, "--dry-run").assert_exit(1, &[reason, "nothing was changed"]);
    }
    assert_eq!(site.node(1).read(KEEPALIVED_CONF), old);

    // The proxy gets the backend in the same run.
    site.node(1).write("/tmp/new.cfg", &format!("{PROXY}backend api\n"))?;
    apply(&tracks_api, "new.cfg --dry-run").assert_exit(0, &["the checks passed"]);
    Ok(())
}

pub(super) fn new_certificate() -> Outcome {
    let mut site = Site::without_services()?;
    site.cluster.start(1, &e2e::standfast()?.proxy()?, PROXY)?;
    let write = |name: &str, text: &str| site.node(1).write(&format!("/tmp/site/{name}"), text);
    let apply = || site.on(1, "standfast apply site --yes --watch 0");
    let installed = || site.on(1, "ls /etc/haproxy/certs").assert_exit(0, &[]);

    // The node does not have the directory yet.
    let bind = "bind :80\n    bind :443 ssl crt /etc/haproxy/certs/";
    write("haproxy.cfg", &PROXY.replace("bind :80", bind))?;
    write("README", "text\n")?;
    write("certs/a.pem", CERTIFICATE)?;
    apply().assert_exit(0, &["skipping site/README", "add /etc/haproxy/certs/a.pem"]);

    write("certs/b.pem", CERTIFICATE)?;
    apply().assert_exit(0, &["add /etc/haproxy/certs/b.pem", "reloaded the proxy"]);
    assert_eq!(site.node(1).read("/etc/haproxy/certs/b.pem"), CERTIFICATE);

    write("other/c.pem", CERTIFICATE)?;
    apply().assert_exit(1, &["site/other/c.pem: ", "nothing was changed"]);
    assert_eq!(installed().split_whitespace().collect::<Vec<_>>(), ["a.pem", "b.pem"]);
    Ok(())
}
