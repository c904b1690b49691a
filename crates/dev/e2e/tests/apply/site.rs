//! Three nodes with both services and a real `sshd`, three web servers, and a client that the operator also uses.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use e2e::Outcome;
use lab::Namespace;
use lab::cluster::{Cluster, LIMIT};
use lab::command::CommandOutput;
use lab::journal::wait_for;
use lab::subject::HAPROXY_CFG;
use lab::visitor::Browser;

pub(crate) const NODES: [usize; 3] = [1, 2, 3];
/// The machine of the web servers.
const WEB: usize = 4;
pub(crate) const VIRTUAL_IP: &str = "198.51.100.200";

/// Without checks and retries, every request that goes to a stopped server fails at the client.
pub(crate) const PROXY: &str = "\
defaults
    mode http
    retries 0
    timeout connect 5s
    timeout client 30s
    timeout server 30s

frontend web
    bind :80
    http-request return status 200 content-type text/plain string old if { path /version }
    default_backend app

backend app
    balance roundrobin
    server web1 198.51.100.4:8081
    server web2 198.51.100.4:8082
    server web3 198.51.100.4:8083
";

const SSHD_CONFIG: &str = "\
HostKey /run/ssh/key
AuthorizedKeysFile /run/ssh/key.pub
PidFile /run/ssh/pid
StrictModes no
PermitUserRC no
SetEnv PATH=/run/bin:/usr/bin:/bin
";

const SSH_CONFIG: &str = "\
Host lb1
    HostName 198.51.100.1
Host lb2
    HostName 198.51.100.2
Host lb3
    HostName 198.51.100.3
Host *
    IdentityFile /run/ssh/key
    UserKnownHostsFile /run/ssh/known_hosts
    StrictHostKeyChecking yes
";

/// The users of every machine. Their home is private to it, so no key or setting of the real root is used.
const PASSWD: &str = "\
root:*:0:0::/run/home:/bin/sh
deploy:*:1000:1000::/run/home:/bin/sh
sshd:*:100:100::/run/sshd:/bin/false
nobody:*:65534:65534::/:/bin/false
";

pub(crate) fn keepalived_conf(node: usize) -> String {
    let priority = 200 - 10 * node;
    format!(
        "global_defs {{
    router_id lb{node}
    api_listen 198.51.100.{node} 9112
    api_node 198.51.100.1
    api_node 198.51.100.2
    api_node 198.51.100.3
    api_token /etc/keepalived/token
}}
vrrp_instance web {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    authentication {{
        auth_type PASS
        auth_pass secret
    }}
    virtual_ipaddress {{
        {VIRTUAL_IP}/24
    }}
}}
"
    )
}

/// Runs a shell command on a machine.
pub(crate) fn run(machine: &Namespace, command: &str) -> CommandOutput {
    let script = format!("PATH=/run/bin:$PATH; cd /tmp; {{ {command}\n}} 2>&1; printf '\\n%s' $?");
    let output = machine.output(&["sh", "-c", &script]).expect("a shell");
    let (text, status) = output.rsplit_once('\n').expect("a status");
    CommandOutput { status: status.parse().expect("a number"), text: text.to_owned() }
}

pub(crate) struct Site {
    pub(crate) servers: Vec<Option<WebServer>>,
    pub(crate) cluster: Cluster,
}

impl Site {
    /// Starts everything, and waits until lb1 is MASTER.
    pub(crate) fn start() -> Outcome<Self> {
        let mut site = Self::without_services()?;
        let (daemon, since) = (e2e::standfast()?, site.now());
        for node in NODES {
            site.node(node).write_secret("/etc/keepalived/token", &"0123456789abcdef".repeat(2))?;
            site.cluster.start_node(node, &daemon, &keepalived_conf(node), PROXY)?;
        }
        site.wait_holder(1, VIRTUAL_IP.parse()?, since)?;
        for node in [2, 3] {
            site.wait(node, "standfast status | grep -q 'BACKUP.*198.51.100.1 '")?;
        }
        Ok(site)
    }

    /// Starts only `sshd` and the web servers.
    pub(crate) fn without_services() -> Outcome<Self> {
        let packages = lab::packages::in_target_directory("sshd-packages");
        let packages = packages.ok_or("sshd is missing: run `tools/deps sshd`")?;
        let cluster = Cluster::with_packages(WEB, &[&e2e::standfast()?], Some(packages))?;
        let mut site = Self { servers: Vec::new(), cluster };
        let client = site.client();
        run(client, "mkdir /run/ssh && ssh-keygen -q -t ed25519 -N '' -f /run/ssh/key")
            .assert_exit(0, &[]);
        let (private, public) = (client.read("/run/ssh/key"), client.read("/run/ssh/key.pub"));
        for machine in NODES.map(|it| site.node(it)).into_iter().chain([client]) {
            for (path, text) in [
                ("/etc/passwd", PASSWD),
                ("/etc/shadow", "root:*:::::::\ndeploy:*:::::::\n"),
                ("/run/home/.ssh/config", SSH_CONFIG),
                ("/run/ssh/sshd_config", SSHD_CONFIG),
                ("/run/ssh/key.pub", &public),
                ("/run/ssh/known_hosts", &format!("198.51.100.* {public}")),
            ] {
                machine.write(path, text)?;
            }
            machine.write_secret("/run/ssh/key", &private)?;
            machine.shell("mkdir /run/bin /run/sshd && ln -s /run/lab/standfast /run/bin/")?;
        }
        NODES.into_iter().try_for_each(|node| site.start_sshd(node))?;
        site.servers = NODES.map(|number| Some(site.web_server(number, "v1"))).into();
        Ok(site)
    }

    pub(crate) fn start_sshd(&self, node: usize) -> Outcome {
        let start = "rm -f /run/ssh/pid; /usr/sbin/sshd -f /run/ssh/sshd_config -E /run/ssh/log";
        self.on(node, start).assert_exit(0, &[]);
        self.wait(node, "test -s /run/ssh/pid")
    }

    pub(crate) fn client(&self) -> &Namespace {
        self.lab().client()
    }

    pub(crate) fn on(&self, node: usize, command: &str) -> CommandOutput {
        run(self.node(node), command)
    }

    /// Waits until a shell command succeeds.
    pub(crate) fn wait(&self, node: usize, command: &str) -> Outcome {
        let succeeds = || self.on(node, command).status == 0;
        Ok(wait_for(&format!("on n{node}: {command}"), 2 * LIMIT, succeeds)?)
    }

    /// What the proxy of a node returns for `/version`.
    pub(crate) fn version(&self, node: usize) -> String {
        let address = SocketAddr::from(([198, 51, 100, node as u8], 80));
        let page = self.client().run(move || Browser::new(address).at("/version").page());
        page.unwrap_or_else(|error| error)
    }

    /// Asserts that all nodes have this haproxy.cfg, and that their proxies return this version.
    #[track_caller]
    pub(crate) fn assert_all_run(&self, text: &str, version: &str) {
        for node in NODES {
            assert_eq!(self.node(node).read(HAPROXY_CFG), text, "lb{node}");
            assert_eq!(self.version(node), version, "lb{node}");
        }
    }

    pub(crate) fn reload_proxy(&self, node: usize) -> Outcome {
        self.program(node, "haproxy")?.reload();
        self.wait(node, &format!("standfast plan {HAPROXY_CFG}"))
    }

    /// How often the proxy of a node has reloaded.
    pub(crate) fn reloads(&self, node: usize) -> usize {
        let log = self.program(node, "haproxy").expect("a proxy").log();
        log.iter().filter(|line| line.text.contains("Reloading")).count()
    }

    pub(crate) fn web_server(&self, number: usize, version: &str) -> WebServer {
        let (body, stop) = (format!("web{number} {version}"), Arc::<AtomicBool>::default());
        let is_stopped = Arc::clone(&stop);
        let thread = self.node(WEB).run(move || {
            let listener =
                TcpListener::bind(("198.51.100.4", 8080 + number as u16)).expect("a port");
            listener.set_nonblocking(true).expect("a socket");
            thread::spawn(move || {
                while !is_stopped.load(Ordering::Relaxed) {
                    let Ok((client, _)) = listener.accept() else {
                        thread::sleep(Duration::from_millis(2));
                        continue;
                    };
                    let (body, is_stopped) = (body.clone(), Arc::clone(&is_stopped));
                    thread::spawn(move || respond(client, &body, &is_stopped));
                }
            })
        });
        WebServer { stop, thread: Some(thread) }
    }
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

/// A request takes a while, and fails if the server is stopped meanwhile.
fn respond(mut client: TcpStream, body: &str, is_stopped: &AtomicBool) {
    let _ = client.set_read_timeout(Some(LIMIT));
    let lines = BufReader::new(&client).lines().map_while(Result::ok);
    lines.take_while(|line| !line.is_empty()).for_each(drop);
    thread::sleep(Duration::from_millis(50));
    if !is_stopped.load(Ordering::Relaxed) {
        let head =
            format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}", body.len());
        let _ = client.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
    }
}

/// A web server. It stops when it is dropped.
pub(crate) struct WebServer {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for WebServer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}
