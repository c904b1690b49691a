//! The demo: failovers with real daemons, addresses and packets, and a proxy with web servers. It
//! prints each event and its impact on a client, and finishes in less than a minute.

use std::fs;
use std::io::Write;
use std::net::Ipv4Addr;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::cluster::{Cluster, LIMIT};
use crate::download::{self, Download};
use crate::meter::Meter;
use crate::narrator::{Narrator, span};
use crate::subject::Subject;
use crate::visitor::{Browser, Visitor};
use crate::{LabError, Namespace, group};

/// The keepalived.conf of n1 and n2, in `examples/`.
const CONFIGS: [&str; 2] = [
    include_str!("../../../../examples/n1/keepalived.conf"),
    include_str!("../../../../examples/n2/keepalived.conf"),
];

/// Replaces `track_proxy` in Keepalived's configuration.
const SCRIPT: [&str; 2] = [
    "vrrp_script chk_haproxy {\n    script \"/usr/bin/killall -0 haproxy\"\n}\n",
    "track_script { chk_haproxy }",
];

/// The haproxy.cfg of n1 and n2.
const PROXY: &str = include_str!("../../../../examples/n1/haproxy.cfg");

/// The haproxy.cfg of the web servers.
pub(crate) const WEB: &str = include_str!("../../../../examples/web/haproxy.cfg");

/// The virtual IP in these files.
pub const VIP: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 100);

/// The VRRP instance in these files.
pub const INSTANCE: &str = "WEB";

/// The interval between the client's pings.
const PING_INTERVAL: Duration = Duration::from_millis(1);

/// The pause between the client's HTTP requests.
const REQUEST_PAUSE: Duration = Duration::from_millis(10);

/// The impact of an event on the client.
#[derive(Debug, Clone, Copy)]
pub struct Impact {
    /// The longest time without a ping reply.
    pub ping_outage: Duration,
    /// The number of failed HTTP requests.
    pub failed: usize,
    /// The longest time without an HTTP response.
    pub http_outage: Duration,
}

/// The impact of each event on the client.
#[derive(Debug, Clone, Copy)]
pub struct Report {
    /// The master handed over during a download, and took the address back. Only in a group.
    pub handover: Option<Impact>,
    /// A web server was killed.
    pub server: Impact,
    /// The worker of the master's proxy was killed. HAProxy then exits, and Standfast starts a new worker.
    pub worker: Option<Impact>,
    /// The master's proxy was killed.
    pub proxy: Impact,
    /// The master's cable was pulled.
    pub cable: Impact,
    /// The old master took over again.
    pub failback: Impact,
    /// The proxy read a new file.
    pub reload: Impact,
    /// The master was stopped as planned.
    pub stop: Impact,
}

/// Runs the demo with `first` on n1 and `second` on n2, and describes it on `out` in lines of at most 80 columns. The
/// process must be in a sandbox ([`crate::enter`]).
pub fn run(first: &Subject, second: &Subject, out: &mut dyn Write) -> Result<Report, LabError> {
    let mut narrator = Narrator(out);
    introduce(first, second, &mut narrator)?;
    let mut cluster = build([first, second])?;
    let report = play(&mut cluster, &mut narrator)?;
    narrator.line("")?;
    narrator.line("Everything has been removed. `standfast lab` keeps this lab running")?;
    narrator.line("and gives you a shell on each node.")?;
    Ok(report)
}

fn introduce(
    first: &Subject,
    second: &Subject,
    narrator: &mut Narrator<'_>,
) -> Result<(), LabError> {
    narrator.line(&format!(
        "Four nodes, a client and a switch, each in a network namespace:\n\n\
         \x20     n1 198.51.100.1          n2 198.51.100.2       virtual IP and proxy\n\
         \x20          |                        |\n\
         \x20          +-------- switch --------+--- client 198.51.100.9\n\
         \x20          |                        |\n\
         \x20     n3 198.51.100.3          n4 198.51.100.4       web servers\n\n\
         n1 runs {first}, n2 runs {second}; their files are in examples/.\n\
         The virtual IP is {VIP}. n1 has the higher priority."
    ))
}

/// Web servers on n3 and n4; proxies and VRRP daemons on n1 and n2.
pub(crate) fn build(subjects: [&Subject; 2]) -> Result<Cluster, LabError> {
    let proxies = [subjects[0].proxy()?, subjects[1].proxy()?];
    let all = [subjects[0], subjects[1], &proxies[0], &proxies[1]];
    let mut cluster = Cluster::build(4, &all, false)?;
    for number in [3, 4] {
        cluster.start(number, &proxies[0], WEB)?;
    }
    download::serve(cluster.lab().node(3))?;
    let is_group = subjects.iter().all(|it| it.is_standfast());
    for (number, (subject, proxy)) in (1..).zip(subjects.into_iter().zip(&proxies)) {
        let daemon = subject.with_standard_config();
        let mut config = configuration(number, &daemon);
        if is_group {
            group::write_token(cluster.lab().node(number), group::TOKEN)?;
            config = group::join(&config, number, 2);
        }
        // The proxy reads this file to find the virtual IPs that it may bind before they exist.
        cluster.lab().write(number, &daemon.config, &config)?;
        if !proxy.is_standfast() {
            bind_early(cluster.lab().node(number))?;
        }
        cluster.start(number, proxy, PROXY)?;
        cluster.start(number, &daemon, &config)?;
    }
    Ok(cluster)
}

fn configuration(number: usize, subject: &Subject) -> String {
    let ours = CONFIGS[number - 1];
    if subject.is_standfast() {
        return ours.to_owned();
    }
    let [definition, line] = SCRIPT;
    let common = ours.split_inclusive('\n').filter(|it| !it.contains("fast_takeover"));
    definition.to_owned() + &common.collect::<String>().replace("track_proxy", line)
}

/// Sets `ip_nonlocal_bind`, which HAProxy needs on a node that does not have the virtual IP yet.
pub(crate) fn bind_early(machine: &Namespace) -> Result<(), LabError> {
    machine
        .run(|| fs::write("/proc/sys/net/ipv4/ip_nonlocal_bind", "1"))
        .map_err(|source| LabError::Io { what: "set ip_nonlocal_bind".into(), source })
}

/// A client that sends both pings and HTTP requests.
struct Client {
    meter: Meter,
    visitor: Visitor,
}

impl Client {
    fn start(cluster: &Cluster) -> Result<Self, LabError> {
        let lab = cluster.lab();
        let mut browser = Browser::new((VIP, 80).into());
        Ok(Self {
            meter: lab.meter(VIP.into(), PING_INTERVAL)?,
            visitor: Visitor::start(lab, lab.client(), REQUEST_PAUSE, move || browser.page()),
        })
    }

    /// Waits until the client gets responses again, and a little longer, to include a second gap caused by the same
    /// event. Returns the impact since `event`.
    fn wait_for_recovery(
        &self,
        cluster: &Cluster,
        event: Duration,
        since: Duration,
    ) -> Result<Impact, LabError> {
        let after = since + Duration::from_millis(300);
        let has_recovered = self.meter.wait_reply(after, LIMIT).is_some()
            && self.visitor.wait(after, LIMIT, |_| true).is_some();
        if !has_recovered {
            let error = self.visitor.last_error().unwrap_or_default();
            return Err(cluster.timeout_error(&format!("the client gets a page ({error})")));
        }
        let pages = self.visitor.impact(event);
        let ping_outage = self.meter.outage_since(event).longest;
        Ok(Impact { ping_outage, failed: pages.failed, http_outage: pages.longest })
    }
}

/// Runs the demo on a newly built cluster.
pub(crate) fn play(cluster: &mut Cluster, narrator: &mut Narrator<'_>) -> Result<Report, LabError> {
    narrator.step("Everything starts")?;
    let started = cluster.program(1, "keepalived")?.started();
    let held = cluster.wait_holder(1, VIP.into(), started)?;
    let client = Client::start(cluster)?;
    client.wait_for_recovery(cluster, held, held)?;
    narrator
        .line(&format!("n1 received no adverts for {} and became master.", span(held - started)))?;
    narrator.line(&format!("{VIP} is on n1. From now on the client pings it 1,000 times"))?;
    narrator.line("per second to measure outages. It also requests a page from the proxy")?;
    narrator.line("in a loop.")?;

    let mut handover = None;
    if group::runs_on(cluster, 2) {
        narrator.step("n1 hands over during a download")?;
        handover = Some(hand_over(cluster, &client, narrator)?);
    }
    narrator.step("The web server on n4 is killed")?;
    let server = kill_server(cluster, &client, narrator)?;
    let mut worker = None;
    if cluster.program(1, "haproxy")?.subject().is_standfast() {
        narrator.step("The proxy's worker on n1 is killed")?;
        worker = Some(kill_worker(cluster, &client, narrator)?);
    }
    narrator.step("The whole proxy on n1 is killed")?;
    let proxy = kill_proxy(cluster, &client, narrator)?;
    narrator.step("The cable of n1 is pulled")?;
    let cable = pull_cable(cluster, &client, narrator)?;
    narrator.step("The cable is plugged back in")?;
    let failback = plug_cable(cluster, &client, narrator)?;
    narrator.step("The proxy reloads a new configuration")?;
    let reload = reload(cluster, &client, narrator)?;
    narrator.step("n1 is stopped as planned (SIGTERM)")?;
    let stop = stop(cluster, &client, narrator)?;
    narrator.step("Who is master now, and why?")?;
    explain(cluster, narrator)?;

    let report = Report { handover, server, worker, proxy, cable, failback, reload, stop };
    narrator.line("")?;
    narrator.line("Client impact             ping outage      HTTP outage      failed requests")?;
    let rows = [
        ("n1 handed over", handover),
        ("a web server was killed", Some(server)),
        ("the worker was killed", worker),
        ("the proxy was killed", Some(proxy)),
        ("the cable was pulled", Some(cable)),
        ("n1 came back", Some(failback)),
        ("the proxy was reloaded", Some(reload)),
        ("n1 was stopped", Some(stop)),
    ];
    for (event, it) in rows.into_iter().filter_map(|(event, it)| Some((event, it?))) {
        let (ping_outage, http_outage) = (span(it.ping_outage), span(it.http_outage));
        narrator.line(&format!("{event:<25} {ping_outage:<16} {http_outage:<16} {}", it.failed))?;
    }
    Ok(report)
}

fn hand_over(
    cluster: &Cluster,
    client: &Client,
    narrator: &mut Narrator<'_>,
) -> Result<Impact, LabError> {
    let (lab, size) = (cluster.lab(), download::MEGABYTES);
    let download = Download::start(lab.client(), (VIP, 80).into())?;
    narrator.line(&format!(
        "The client starts to download {size} MB through n1. The nodes are a group"
    ))?;
    narrator.line("(`api_node` and `api_token`), so n2 will forward that connection to n1.")?;
    let started = lab.now();
    narrator.command(cluster, 1, &format!("handover {INSTANCE} --wait"))?;
    download.finish()?;
    narrator.line(&format!("All {size} MB have arrived, over the same connection."))?;
    let undone = lab.now();
    narrator.command(cluster, 1, &format!("handover {INSTANCE} --undo"))?;
    let back = cluster.wait_holder(1, VIP.into(), undone)?;
    let impact = client.wait_for_recovery(cluster, started, back)?;
    narrator.line(&format!("n1 has the address again. {}", describe_failures(impact)))?;
    Ok(impact)
}

fn kill_server(
    cluster: &mut Cluster,
    client: &Client,
    narrator: &mut Narrator<'_>,
) -> Result<Impact, LabError> {
    let killed = cluster.lab().now();
    cluster.program(4, "haproxy")?.kill_tree();
    let down = cluster
        .program(1, "haproxy")?
        .wait_line("web4 is DOWN", killed, LIMIT)
        .ok_or_else(|| cluster.timeout_error("the proxy marks the server down"))?
        .at;
    let impact = client.wait_for_recovery(cluster, killed, down)?;
    narrator
        .line("The proxy retries refused connections on the other server. Two failed checks")?;
    narrator.line(&format!(
        "mark n4 down after {}. {}",
        span(down.saturating_sub(killed)),
        describe_failures(impact)
    ))?;
    cluster.restart(4, "haproxy")?;
    Ok(impact)
}

fn kill_worker(
    cluster: &Cluster,
    client: &Client,
    narrator: &mut Narrator<'_>,
) -> Result<Impact, LabError> {
    let killed = cluster.lab().now();
    let proxy = cluster.program(1, "haproxy")?;
    for worker in proxy.roles() {
        let _ = kill(Pid::from_raw(worker), Signal::SIGKILL);
    }
    let ready = proxy
        .wait_line("Loading success", killed, LIMIT)
        .ok_or_else(|| cluster.timeout_error("a new worker starts"))?
        .at;
    let impact = client.wait_for_recovery(cluster, killed, ready)?;
    narrator.line(&format!(
        "The master process started a new worker with the same sockets after {}.",
        span(ready.saturating_sub(killed))
    ))?;
    narrator.line(&describe_failures(impact))?;
    Ok(impact)
}

fn kill_proxy(
    cluster: &mut Cluster,
    client: &Client,
    narrator: &mut Narrator<'_>,
) -> Result<Impact, LabError> {
    let killed = cluster.lab().now();
    cluster.program(1, "haproxy")?.kill_tree();
    let taken = cluster.wait_holder(2, VIP.into(), killed)?;
    let impact = client.wait_for_recovery(cluster, killed, taken)?;
    narrator.line("n1 released the address because its proxy died (`track_proxy`, or a script")?;
    let after = span(taken - killed);
    narrator.line(&format!("with Keepalived). n2 took over {after} after the kill."))?;
    narrator.line(&describe_failures(impact))?;
    let started = cluster.lab().now();
    cluster.restart(1, "haproxy")?;
    let back = cluster.wait_holder(1, VIP.into(), started)?;
    client.wait_for_recovery(cluster, started, back)?;
    narrator.line("The proxy is restarted, and n1 takes the address back.")?;
    Ok(impact)
}

fn pull_cable(
    cluster: &Cluster,
    client: &Client,
    narrator: &mut Narrator<'_>,
) -> Result<Impact, LabError> {
    let pulled = cluster.lab().pull(1, 0)?;
    let taken = cluster.wait_holder(2, VIP.into(), pulled)?;
    let impact = client.wait_for_recovery(cluster, pulled, taken)?;
    narrator.line(&format!(
        "n2 stopped receiving adverts from n1 and took over after {}.",
        span(taken - pulled)
    ))?;
    narrator.line(&format!("The client saw an outage of {}.", span(impact.ping_outage)))?;
    Ok(impact)
}

fn plug_cable(
    cluster: &Cluster,
    client: &Client,
    narrator: &mut Narrator<'_>,
) -> Result<Impact, LabError> {
    let plugged = cluster.lab().plug(1, 0)?;
    let back = cluster.wait_holder(1, VIP.into(), plugged)?;
    cluster
        .lab()
        .wait_address(2, VIP.into(), false, plugged, LIMIT)
        .ok_or_else(|| cluster.timeout_error("n2 releases the address"))?;
    let impact = client.wait_for_recovery(cluster, plugged, back)?;
    narrator.line(&format!("n1 waited {}, then took the address back.", span(back - plugged)))?;
    narrator.line(&format!("The client saw an outage of {}.", span(impact.ping_outage)))?;
    Ok(impact)
}

fn reload(
    cluster: &Cluster,
    client: &Client,
    narrator: &mut Narrator<'_>,
) -> Result<Impact, LabError> {
    let proxy = cluster.program(1, "haproxy")?;
    let shorter: Vec<&str> = PROXY.lines().filter(|line| !line.contains("server web4")).collect();
    cluster.lab().write(1, &proxy.subject().config, &(shorter.join("\n") + "\n"))?;
    let reloaded = cluster.lab().now();
    proxy.reload();
    proxy
        .wait_line("Loading success", reloaded, LIMIT)
        .ok_or_else(|| cluster.timeout_error("the proxy reloads its configuration"))?;
    let read = cluster.lab().now();
    let impact = client.wait_for_recovery(cluster, reloaded, read)?;
    let all = client.visitor.next(10, read, LIMIT).unwrap_or_default();
    if all.iter().any(|page| page != "198.51.100.3") {
        return Err(cluster.timeout_error("all pages come from n3"));
    }
    narrator.line("n4 is removed from haproxy.cfg. After SIGUSR2, all pages come from n3.")?;
    narrator.line(&describe_failures(impact))?;
    Ok(impact)
}

fn stop(
    cluster: &Cluster,
    client: &Client,
    narrator: &mut Narrator<'_>,
) -> Result<Impact, LabError> {
    let stopping = cluster.lab().now();
    let stopped = cluster.program(1, "keepalived")?.stop(LIMIT);
    let taken = cluster.wait_holder(2, VIP.into(), stopping)?;
    let impact = client.wait_for_recovery(cluster, stopping, taken)?;
    stopped.ok_or_else(|| cluster.timeout_error("n1 ends"))?;
    narrator.line("n1 sent an advert with priority 0, so n2 did not wait for its timer.")?;
    narrator.line(&format!("n2 took over after {}.", span(taken - stopping)))?;
    narrator.line(&format!("The client saw an outage of {}.", span(impact.ping_outage)))?;
    if impact.failed > 0 {
        narrator.line("Requests that n1 was serving at that moment failed.")?;
    }
    Ok(impact)
}

/// Prints n2's own explanation of its state.
fn explain(cluster: &Cluster, narrator: &mut Narrator<'_>) -> Result<(), LabError> {
    if !cluster.program(2, "keepalived")?.subject().is_standfast() {
        return narrator.line("n2: n1 sent priority 0, and no other node has a higher priority.");
    }
    narrator.command(cluster, 2, &format!("explain {INSTANCE}"))
}

fn describe_failures(impact: Impact) -> String {
    match impact.failed {
        0 => "No request failed.".to_owned(),
        1 => "1 request failed.".to_owned(),
        many => format!("{many} requests failed within {}.", span(impact.http_outage)),
    }
}
