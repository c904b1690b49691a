//! Recent failed and slow requests of a pair: on the command line, in the API and on the page.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use e2e::Outcome;
use lab::cluster::{Cluster, LIMIT};
use lab::journal::{eventually, satisfies};
use lab::subject::HAPROXY_CFG;
use serde_json::{Value, json};

use crate::page::browser::Browser;
use crate::page::{CHANGE_TOKEN, TOKEN, build, config, enter_token};

/// Nothing listens on port 9.
const PROXY: &str = "defaults
    mode http
    timeout connect 10s
    timeout client 30s
    timeout server 30s
    retries 0
frontend www
    bind :80
    use_backend gone if { path /gone }
    default_backend app
backend app
    server web1 198.51.100.3:80
backend gone
    server old 127.0.0.1:9
listen db
    mode tcp
    bind :81
    server pg 127.0.0.1:9
";

const WEB: &str = "defaults
    mode http
    timeout client 30s
frontend web
    bind :80
    tcp-request inspect-delay 1200ms
    tcp-request content accept if { path /slow } WAIT_END
    http-request return status 200 if { path /ok /slow }
    http-request return status 500
";

pub(crate) fn recent_requests() -> Outcome {
    let (mut site, daemon) = (build(3)?, e2e::standfast()?);
    site.start(3, &daemon.proxy()?, WEB)?;
    for number in [1, 2] {
        site.start_node(number, &daemon, &config(number), PROXY)?;
    }
    let markup = format!("/<img/src=x>{}", "w".repeat(300));
    for (number, target) in [
        (1, "/cart?token=secret"),
        (1, "/cart;jsessionid=secret"),
        (2, "/cart"),
        (1, &markup),
        (1, "/ok"),
        (2, "/gone"),
        (2, "/slow"),
    ] {
        send(&site, number, 80, &get(target, "Cookie: secret\r\n"));
    }
    send(&site, 1, 81, "");
    wait_for_totals(&site, 2, 6, 1);

    // A reload keeps the records, also those of a server that it removes.
    site.node(2).write(HAPROXY_CFG, &PROXY.replace("server old", "server new"))?;
    site.program(2, "haproxy")?.reload();
    site.until("the proxy has reloaded", || standfast(&site, 2, "explain gone/new"))?;
    assert_eq!(report(&site, 2, "--server old --local")["failed"], 1);

    command_line(&site);
    access(&site);
    let browser = &mut Browser::start(site.node(2));
    page(browser);

    site.program(1, "keepalived")?.kill_tree();
    let text = standfast(&site, 2, "tail --since 15m").expect("a report");
    assert!(text.starts_with("2 failed and ") && text.contains("! lb1 is missing"), "{text}");
    browser.wait(&format!("{SECTION}.includes('lb1 is missing')"));
    Ok(())
}

fn command_line(site: &Cluster) {
    let all = report(site, 2, "");
    assert!(!all.to_string().contains("secret"), "{all}");
    let first = &all["groups"][0];
    assert_eq!((&first["kind"], &first["server"]), (&json!("server-error"), &json!("web1")));
    assert_eq!(first["nodes"], json!({ "lb1": 3, "lb2": 1 }));
    assert_eq!(first["paths"][0], json!({ "path": "/cart", "count": 3 }));
    for (filter, failed) in [("--local", 2), ("--status 503", 1), ("--path /cart", 3)] {
        assert_eq!(report(site, 2, filter)["failed"], failed, "{filter}");
    }
    let text = standfast(site, 1, "tail --since 15m").expect("a report");
    for part in [
        "! lb2 has records only since",
        "4  www → app/web1  500 from the server\n",
        "1  www → gone/old  503 from the proxy: ",
        "1  db/pg  no response: ",
        "  www → app/web1  slow, status 200\n",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
    for (filter, error) in [
        ("--backend ap", "there is no backend ap"),
        ("--client 198.51.100.1", "--client cannot be used with --since"),
    ] {
        let text = standfast(site, 1, &format!("tail --since 15m {filter}")).expect_err(filter);
        assert!(text.contains(error), "{text}");
    }
    let text = standfast(site, 2, "explain app/web1").expect("an explanation");
    assert!(text.contains("4 × 500 from the server") && text.contains("/cart"), "{text}");
    assert!(!text.contains("503 from"), "{text}");
    let text = standfast(site, 2, "explain app/web1 --json").expect("an explanation");
    assert_eq!(serde_json::from_str::<Value>(&text).expect("JSON")["recent"]["failed"], 4);

    // The web server is a proxy without a daemon.
    wait_for_totals(site, 3, 4, 0);
    let text = standfast(site, 3, "explain web").expect("an explanation");
    assert!(text.contains("4 × 500 from the proxy"), "{text}");
}

/// Read access shows counts, but neither paths nor clients.
fn access(site: &Cluster) {
    let fetch = |target: &str, token: &str| {
        send(site, 1, 9112, &get(target, &format!("Authorization: Bearer {token}\r\n")))
    };
    for target in ["/v1/requests/recent", "/v1/explain?name=app/web1", "/"] {
        let (read, change) = (fetch(target, TOKEN), fetch(target, CHANGE_TOKEN));
        assert!(read.starts_with("HTTP/1.1 200") && read.contains("failed"), "{read}");
        assert!(!read.contains("/cart") && !read.contains("\"client\""), "{read}");
        assert!(change.contains("/cart"), "{change}");
    }
    assert!(fetch("/v1/requests/recent?path=/c", TOKEN).starts_with("HTTP/1.1 403"));
}

const SECTION: &str = "document.getElementById('recent').textContent";

fn page(browser: &mut Browser) {
    browser.open("http://127.0.0.1:9112/");
    browser.wait(&format!("{SECTION}.includes('6 failed, ')"));
    let first = browser.value("document.querySelector('#recent summary').textContent");
    assert_eq!(first, "www → app/web1 500 from the server4");
    enter_token(browser, CHANGE_TOKEN);
    browser.wait(&format!("{SECTION}.includes('/cart') && {SECTION}.includes('/<img/src=x>')"));
    assert_eq!(browser.value("document.querySelector('#recent img')"), Value::Null);
    browser.value("document.querySelectorAll('#recent details').forEach((it) => (it.open = true))");
    browser.check_layout("recent");
}

fn get(target: &str, headers: &str) -> String {
    format!("GET {target} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}\r\n")
}

/// Sends a request to a port of a node, and returns the response.
fn send(site: &Cluster, number: usize, port: u16, request: &str) -> String {
    let address = (format!("198.51.100.{number}"), port);
    let mut stream = site.node(3).run(move || TcpStream::connect(address)).expect("a connection");
    stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
    stream.write_all(request.as_bytes()).expect("a request");
    let mut response = Vec::new();
    // A failed connection may end with a reset.
    let _ = stream.read_to_end(&mut response);
    String::from_utf8_lossy(&response).into_owned()
}

fn standfast(site: &Cluster, number: usize, arguments: &str) -> Result<String, String> {
    let output = site.node(number).command(&format!("/run/lab/standfast {arguments}"));
    output.map_err(|error| error.to_string())
}

fn report(site: &Cluster, number: usize, filters: &str) -> Value {
    let arguments = format!("tail --since 15m --json {filters}");
    serde_json::from_str(&standfast(site, number, &arguments).expect("a report")).expect("JSON")
}

/// A request is recorded just after its response was sent.
fn wait_for_totals(site: &Cluster, number: usize, failed: u64, slow: u64) {
    // On a busy machine any request can be slow.
    let has = |it: &Value| it["failed"] == failed && it["slow"].as_u64() >= Some(slow);
    let what = format!("{failed} failed and {slow} slow requests");
    eventually(&what, LIMIT, || satisfies(report(site, number, ""), has));
}
