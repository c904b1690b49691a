//! Load balancers in front of three web servers, and their clients.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread;

use e2e::Outcome;
use lab::cluster::{Cluster, LIMIT};
use lab::daemon::Daemon;
use lab::group;
use lab::visitor::Browser;

/// The addresses of `web1` to `web3`, which run on the client's machine.
pub(crate) const WEB: [&str; 3] = ["198.51.100.21", "198.51.100.22", "198.51.100.23"];
const RUNTIME_API: u16 = 9999;

/// A haproxy.cfg with `global` lines added. With root, the worker runs in a chroot as another user.
pub(crate) fn proxy_config(global: &str) -> String {
    let confinement = if lab::rootless() { "" } else { "chroot /var/lib/haproxy\n user haproxy" };
    let [one, two, three] = WEB;
    format!(
        "global\n stats socket ipv4@0.0.0.0:{RUNTIME_API} level admin\n {confinement}\n {global}\n\
         defaults\n mode http\n timeout client 5m\n timeout server 5m\n timeout connect 10s\n \
         load-server-state-from-file global\n\
         frontend web\n bind :80\n default_backend app\n\
         backend shop\n server one {one}:80\n server two {two}:80\n\
         backend app\n balance roundrobin\n cookie id insert\n server web1 {one}:80 cookie 1\n \
         server web2 {two}:80 cookie 2\n server web3 {three}:80 cookie 3\n"
    )
}

/// The machines and the web servers. Nothing runs on the nodes yet.
pub(crate) fn build(nodes: usize) -> Outcome<Cluster> {
    let site = Cluster::build(nodes, &[&e2e::standfast()?], false)?;
    for (address, number) in WEB.into_iter().zip(1..) {
        let client = site.lab().client();
        client.command(&format!("ip addr add {address}/24 dev eth0"))?;
        let listener = client.run(move || TcpListener::bind((address, 80)))?;
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || serve(&stream, &format!("web{number}")));
            }
        });
    }
    Ok(site)
}

/// One node with only a proxy.
pub(crate) fn proxy_alone(global: &str) -> Outcome<Cluster> {
    let mut site = build(1)?;
    site.start(1, &e2e::standfast()?.proxy()?, &proxy_config(global))?;
    Ok(site)
}

/// A group, whose first node is the master.
pub(crate) fn start_group(nodes: usize) -> Outcome<Cluster> {
    let mut site = build(nodes)?;
    (1..=nodes).try_for_each(|number| start_member(&mut site, number, group::TOKEN))?;
    wait_master(&site, 1)?;
    Ok(site)
}

pub(crate) fn start_member(site: &mut Cluster, number: usize, token: &str) -> Outcome {
    group::write_token(site.node(number), token)?;
    let config = group::config(number, site.lab().nodes().len());
    Ok(site.start_node(number, &e2e::standfast()?, &config, &proxy_config(""))?)
}

pub(crate) fn wait_master(site: &Cluster, number: usize) -> Outcome {
    let address = group::ADDRESS.parse()?;
    Ok(site.until("the virtual IP arrives", || site.lab().holds(number, address))?)
}

/// Runs `action`, and waits until the proxy of node 1 has loaded its configuration again.
pub(crate) fn load_after(site: &Cluster, action: impl FnOnce(&Daemon)) -> Outcome {
    let since = site.now();
    action(site.program(1, "haproxy")?);
    Ok(site.wait_line(1, "haproxy", "Loading success", since)?)
}

/// Sends a command to the runtime API of node 1.
pub(crate) fn runtime(site: &Cluster, command: &str) -> Outcome<String> {
    let mut stream = connect(site, node_address(1, RUNTIME_API))?;
    writeln!(stream, "{command}")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

/// The web servers that twelve new clients of a node reach, as `web1 web3`.
pub(crate) fn serving(site: &Cluster, number: usize) -> String {
    let page = move |_| Browser::new(node_address(number, 80)).page().unwrap_or_else(|it| it);
    let pages: BTreeSet<String> = site.lab().client().run(move || (0..12).map(page).collect());
    Vec::from_iter(pages).join(" ")
}

/// Requests `path` from `webSERVER` through a node, as a returning client, and reads the head of the response.
pub(crate) fn open(site: &Cluster, number: usize, server: usize, path: &str) -> Outcome<TcpStream> {
    let mut stream = connect(site, node_address(number, 80))?;
    let upgrade = match path {
        "/upgrade" => format!("Connection: upgrade\r\nUpgrade: web{server}\r\n"),
        _ => String::new(),
    };
    write!(stream, "GET {path} HTTP/1.1\r\nHost: site\r\nCookie: id={server}\r\n{upgrade}\r\n")?;
    let head = read_head(&stream).ok_or("no response")?;
    assert!(head.contains(&format!("web{server}")), "{head}");
    Ok(stream)
}

fn connect(site: &Cluster, to: SocketAddr) -> Outcome<TcpStream> {
    let stream = site.lab().client().run(move || TcpStream::connect_timeout(&to, LIMIT))?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

fn node_address(number: usize, port: u16) -> SocketAddr {
    ([198, 51, 100, number as u8], port).into()
}

fn read_head(stream: &TcpStream) -> Option<String> {
    let lines = BufReader::with_capacity(1, stream).lines().map_while(Result::ok);
    lines.take_while(|line| !line.is_empty()).reduce(|head, line| head + "\n" + &line)
}

/// A web server with keep-alive that responds with its name. For `/upgrade` it keeps a tunnel open instead.
fn serve(mut stream: &TcpStream, name: &str) {
    while let Some(head) = read_head(stream) {
        let response = match head.starts_with("GET /upgrade") {
            true => format!("HTTP/1.1 101 OK\r\nconnection: upgrade\r\nupgrade: {name}\r\n\r\n"),
            false => {
                format!("HTTP/1.1 200 OK\r\nserver: {name}\r\ncontent-length: 4\r\n\r\n{name}")
            }
        };
        if stream.write_all(response.as_bytes()).is_err() {
            return;
        }
    }
}
