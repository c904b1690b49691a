//! Three nodes share a virtual IP, and each runs Apache and a proxy. A cookie keeps a browser on
//! one server until that server dies. The address moves when a proxy is stopped.

use std::time::Duration;

use nix::sys::signal::Signal;

use super::start_node;
use crate::cluster::{Cluster, LIMIT};
use crate::demo::VIP;
use crate::narrator::{Narrator, span};
use crate::subject::{Ready, Subject};
use crate::visitor::{Browser, Visitor};
use crate::{LabError, packages};

const PROXY: &str = include_str!("../../../../../examples/apache/haproxy.cfg");
const VRRP: &str = include_str!("../../../../../examples/apache/keepalived.conf");
const WEB: &str = include_str!("../../../../../examples/apache/apache2.conf");

/// The pause between the browser's requests.
const PAUSE: Duration = Duration::from_millis(20);
/// This many consecutive pages from one server show that the browser sticks to it.
const STICKY_PAGES: usize = 30;

pub(super) fn build(subjects: [&Subject; 2]) -> Result<Cluster, LabError> {
    let apache = Subject {
        arguments: ["-D", "FOREGROUND", "-f", "/etc/apache2/apache2.conf"].map(Into::into).to_vec(),
        config: "/etc/apache2/apache2.conf".to_owned(),
        ready: Ready::Listening(([127, 0, 0, 1], 8081).into()),
        reload: Signal::SIGUSR1,
        ..Subject::new("apache2", packages::program("usr/sbin/apache2")?)
    };
    let [first, second] = subjects;
    let proxies = [first.proxy()?, second.proxy()?];
    let mut cluster = Cluster::build(3, &[first, second, &proxies[0], &proxies[1], &apache], true)?;
    for (number, subject, state, priority) in [
        (1, first, "state MASTER", "priority 101"),
        (2, second, "state BACKUP", "priority 100"),
        (3, first, "state BACKUP", "priority 99"),
    ] {
        cluster.lab().write(number, "/run/www/index.html", &format!("n{number}\n"))?;
        cluster.start(number, &apache, &WEB.replace("n1", &format!("n{number}")))?;
        let vrrp = VRRP.replace("state MASTER", state).replace("priority 101", priority);
        start_node(&mut cluster, number, subject, PROXY, &vrrp)?;
    }
    Ok(cluster)
}

pub(super) fn play(cluster: &mut Cluster, narrator: &mut Narrator<'_>) -> Result<(), LabError> {
    narrator.step("A browser connects")?;
    let started = cluster.program(1, "keepalived")?.started();
    let held = cluster.wait_holder(1, VIP.into(), started)?;
    let mut browser = Browser::new((VIP, 80).into());
    let visitor =
        Visitor::start(cluster.lab(), cluster.lab().client(), PAUSE, move || browser.page());
    let server = sticky_server(cluster, &visitor, held)?;
    narrator.line(&format!(
        "{VIP} is on n1, which sends the browser to {server}. The cookie keeps it there:"
    ))?;
    narrator.line(&format!("{STICKY_PAGES} more pages came from {server}."))?;

    narrator.step(&format!("Apache on {server} is killed"))?;
    let number = number(&server)?;
    let killed = cluster.lab().now();
    cluster.program(number, "apache2")?.kill_tree();
    if visitor.wait(killed, LIMIT, |page| page != server).is_none() {
        return Err(cluster.timeout_error("the browser gets another server"));
    }
    let next = sticky_server(cluster, &visitor, cluster.lab().now())?;
    let impact = visitor.impact(killed);
    narrator.line(&format!(
        "After three failed checks the browser moves to {next} and stays there.",
    ))?;
    narrator.line(&format!("The outage lasted {}.", span(impact.longest)))?;
    cluster.restart(number, "apache2")?;

    narrator.step("The proxy on n1 is stopped")?;
    let stopped = cluster.lab().now();
    cluster.program(1, "haproxy")?.stop(LIMIT);
    let taken = cluster.wait_holder(2, VIP.into(), stopped)?;
    ensure_same_server(cluster, &next, &sticky_server(cluster, &visitor, taken)?)?;
    narrator
        .line(&format!("n2 (priority 100 + 3 for its proxy) now beats n1 (101): {VIP} is on",))?;
    narrator
        .line(&format!("n2 after {}. The browser is still on {next}.", span(taken - stopped)))?;

    narrator.step("The proxy on n1 is restarted")?;
    let restarted = cluster.lab().now();
    cluster.restart(1, "haproxy")?;
    let back = cluster.wait_holder(1, VIP.into(), restarted)?;
    ensure_same_server(cluster, &next, &sticky_server(cluster, &visitor, back)?)?;
    narrator.line(&format!("n1 takes the address back. The browser is still on {next}."))
}

/// Checks that all pages requested after `since` come from one server, and returns its name.
fn sticky_server(
    cluster: &Cluster,
    visitor: &Visitor,
    since: Duration,
) -> Result<String, LabError> {
    let Some(pages) = visitor.next(STICKY_PAGES, since, LIMIT) else {
        let error = visitor.last_error().unwrap_or_default();
        return Err(
            cluster.timeout_error(&format!("the browser gets {STICKY_PAGES} pages ({error})"))
        );
    };
    let first = pages.first().cloned().unwrap_or_default();
    pages.iter().try_for_each(|page| ensure_same_server(cluster, &first, page))?;
    Ok(first)
}

fn ensure_same_server(cluster: &Cluster, wanted: &str, page: &str) -> Result<(), LabError> {
    if wanted == page {
        return Ok(());
    }
    Err(cluster
        .timeout_error(&format!("the browser stays on {wanted} instead of moving to {page}")))
}

/// 2 for `n2`.
fn number(page: &str) -> Result<usize, LabError> {
    let number = page.strip_prefix('n').and_then(|it| it.parse().ok());
    number.ok_or_else(|| LabError::Missing(format!("a server in the page {page:?}")))
}
