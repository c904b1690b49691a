//! What an on-call engineer sees on the backup of a busy pair: traffic, a pulled cable, drained servers, planned work.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use e2e::Outcome;
use lab::cluster::{Cluster, LIMIT};
use lab::subject::HAPROXY_CFG;
use lab::visitor::{self, Visitor};

use crate::page::browser::{Browser, PHONE};
use crate::page::servers::{OK, reply};
use crate::page::{CHANGE_TOKEN, TOKEN, build, config, enter_token};

const PAGE: &str = "http://127.0.0.1:9112/";
const SOCKET: &str = "/run/admin.sock";

const DEFAULTS: &str = "defaults
    mode http
    timeout connect 30s
    timeout client 30s
    timeout server 30s
";

/// The texts of the cards, also of those that a phone hides.
const CARDS: &str = "[...document.querySelectorAll('#problems li')].map((it) => it.textContent)";

/// Makes the page refresh every second instead of every three.
const FAST_REFRESH: &str = "setInterval(() => events.onmessage(), 100)";

pub(crate) fn incident() -> Outcome {
    let mut pair = start()?;
    let mut client = visitor::Browser::new("198.51.100.100:80".parse()?);
    let pause = Duration::from_millis(20);
    let _visitor = Visitor::start(pair.lab(), pair.lab().client(), pause, move || client.page());
    let browser = &mut Browser::start(pair.node(2));

    // The page is first opened after the failure.
    pull(&pair)?;
    first_view(browser);
    browser.value(FAST_REFRESH);
    one_cable_is_one_card(browser);
    browser.check_layout("cable");
    plug(&pair)?;
    traffic_of_the_group(browser);
    enter_token(browser, CHANGE_TOKEN);
    rejoining_with_nopreempt(browser);

    pull(&pair)?;
    one_cable_is_one_card(browser);
    plug(&pair)?;
    browser.wait(&card("eth0 the interface is flapping.*it has been up for"));

    drained_servers(&pair, browser, 2)?;
    drained_servers(&pair, browser, 200)?;
    assert_eq!(browser.errors, Vec::<String>::new());
    replaced_token(&pair, browser)?;
    clean_restarts(&mut pair, browser)
}

/// lb1 and lb2, and a web server on the third machine.
fn start() -> Outcome<Cluster> {
    let (mut pair, daemon) = (build(3)?, e2e::standfast()?);
    let web = format!("{DEFAULTS}frontend site\n bind :80\n http-request return status 200\n");
    pair.start(3, &daemon.proxy()?, &web)?;
    for number in [2, 1] {
        pair.start_node(number, &daemon, &daemon_config(number), &proxy_config(2))?;
    }
    wait_for_web(&pair, 1)?;
    // The nodes have learned each other's names once this has succeeded.
    pair.run(2, "server list")?.assert_exit(0, &[]);
    Ok(pair)
}

fn pull(pair: &Cluster) -> Outcome {
    pair.lab().pull(1, 0)?;
    wait_for_web(pair, 2)
}

fn plug(pair: &Cluster) -> Outcome {
    pair.lab().plug(1, 0)?;
    wait_for_web(pair, 1)
}

fn wait_for_web(pair: &Cluster, number: usize) -> Outcome {
    let holds = |node| pair.lab().holds(node, [198, 51, 100, 100].into());
    Ok(pair.until(&format!("only lb{number} has WEB"), || holds(number) && !holds(3 - number))?)
}

/// `WEB` prefers lb1. `DB` prefers lb2, and stays where it is.
fn daemon_config(number: usize) -> String {
    let web = config(number).replace("version 3", "version 3\n track_proxy");
    format!(
        "{web}vrrp_instance DB {{
            interface eth0
            virtual_router_id 52
            priority {}
            nopreempt
            track_proxy
            virtual_ipaddress {{
                198.51.100.101/24
            }}
        }}
        ",
        100 * number
    )
}

/// Only `app` has checks. They run at the start only, so a pulled cable fails none.
fn proxy_config(backends: usize) -> String {
    let mut text = format!(
        "global\n max-spread-checks 1\n stats socket {SOCKET} level admin\n{DEFAULTS}frontend www\n bind :80\n default_backend app
backend app\n option httpchk\n default-server check inter 1h
 server web1 198.51.100.3:80\n server web2 198.51.100.3:80\n server spare 198.51.100.3:80 disabled\n"
    );
    for number in 1..backends {
        let _ = writeln!(text, "backend customer_portal_production_eu_central_{number}");
        text.push_str(" server a 198.51.100.3:80\n server b 198.51.100.3:80\n");
    }
    text
}

/// Whether exactly one card matches a regular expression.
fn card(pattern: &str) -> String {
    format!("{CARDS}.filter((it) => new RegExp('{pattern}').test(it)).length === 1")
}

fn text(selector: &str) -> String {
    format!("(document.querySelector(\"{selector}\")?.textContent ?? '')")
}

fn first_view(browser: &mut Browser) {
    let figures = text("#traffic figcaption b");
    browser
        .before_load(&format!("addEventListener('DOMContentLoaded', () => (first = {figures}))"));
    browser.open(&format!("{PAGE}?utm_source=pager&span=0"));
    assert_eq!(browser.value("first"), "–");
    browser.wait(&format!("parseFloat({figures}) > 0"));
}

fn one_cable_is_one_card(browser: &mut Browser) {
    browser
        .wait(&card("^!lb1 the node has failed.*198.51.100.1 have stopped, so lb2 took over WEB"));
    browser.wait(&card("lb1 the node|198.51.100.1(?![0-9])"));
    let lane = "[...document.querySelectorAll('#t-lb1-WEB rect')].map((it) => it.classList[0])";
    browser.wait(&format!("{lane}.includes('master') && {lane}.at(-1) === 'unknown'"));
}

fn traffic_of_the_group(browser: &mut Browser) {
    let rate = |row| text(&format!("#by-node tr:nth-child({row}) td:nth-child(3)"));
    let total = text("#traffic figcaption b");
    browser.wait(&format!(
        "{} === '0/s' && parseFloat({}) > 0 && {total} === {} && {} === 'app'",
        rate(1),
        rate(2),
        rate(2),
        text("#by-service th")
    ));
    // The prefix is set with its unit.
    let data = "#traffic figure:last-child b";
    browser.wait(&format!(
        "/^[0-9.]+ k?B.s$/.test({}) && /^ k?B.s$/.test({})",
        text(data),
        text(&format!("{data} small"))
    ));
    browser.wait("document.querySelector('#traffic path') !== null");
}

fn rejoining_with_nopreempt(browser: &mut Browser) {
    let has_cancel = "document.querySelector('dialog[open] [formnovalidate]').checkVisibility()";
    let mut press = |action: &str, question: &str, result: &str| {
        let button = format!("document.querySelector('#r-DB [data-post$={action}]')");
        browser
            .wait(&format!("{button} !== null && /lb1: (BACKUP|MASTER)/.test({})", text("#r-DB")));
        browser.value(&format!("{button}.click()"));
        for (words, is_question) in [(question, true), (result, false)] {
            browser.wait(&format!("{}.includes('{words}')", text("dialog[open] p")));
            assert_eq!(browser.value(has_cancel), is_question, "{words}");
            reply(browser, words, OK);
        }
    };
    press("handover", "will move to another node", "198.51.100.1 took over");
    press("reclaim", "the address stays on the current master", "address stays on 198.51.100.1");
}

/// Servers are taken out by an override and through the runtime API. Another is `disabled` in the file.
fn drained_servers(pair: &Cluster, browser: &mut Browser, backends: usize) -> Outcome {
    for number in (1..=2).filter(|_| backends > 2) {
        pair.node(number).write(HAPROXY_CFG, &proxy_config(backends))?;
        pair.program(number, "haproxy")?.reload();
    }
    let servers = 2 * backends + 1;
    browser.wait(&format!("document.getElementById('q').placeholder.includes(' {servers} ')"));
    let other = "customer_portal_production_eu_central_1";
    pair.run(2, &format!("server drain {other}/a --for 100s"))?.assert_exit(0, &[]);
    let mut socket = UnixStream::connect(pair.node(2).outer_path(SOCKET))?;
    socket.set_read_timeout(Some(LIMIT))?;
    socket.write_all(
        format!("set server app/web2 state drain; disable server {other}/b\n").as_bytes(),
    )?;
    socket.read_to_end(&mut Vec::new())?;

    browser.wait(&card(&format!("{other}/a drained by.*lb2, lb1")));
    browser.wait(&card("app/web2 drained through the runtime API"));
    browser.wait(&card(&format!("{other}/b in maintenance through the runtime API")));
    assert_eq!(browser.value(&card("spare")), false);
    let app = text("#s-app");
    browser.wait(&format!("/web2 [^ ]*drained through the runtime API/.test({app})"));
    assert_eq!(browser.value(&format!("{app}.includes('check passed')")), false);
    let shown = browser.value("document.querySelectorAll('#services details').length");
    assert_eq!(shown, 2, "only healthy backends are folded");

    browser.value("document.querySelectorAll('details').forEach((it) => (it.open = true))");
    browser.check_layout(&format!("{backends}-backends-open"));
    browser.value("document.querySelectorAll('details').forEach((it) => (it.open = false))");
    browser.check_layout(&format!("{backends}-backends"));
    browser.resize(PHONE);
    let order = "[...document.querySelectorAll('section')]
        .sort((a, b) => a.offsetTop - b.offsetTop).map((it) => it.id)
        .filter((it) => /problems|traffic|services|routers|timeline/.test(it)).join()";
    assert_eq!(browser.value(order), "problems,traffic,services,routers,timeline");
    let cards = "[...document.querySelectorAll('#problems li')].filter((it) => it.offsetHeight)";
    assert_eq!(browser.value(&format!("{cards}.length")), 3);
    Ok(())
}

fn replaced_token(pair: &Cluster, browser: &mut Browser) -> Outcome {
    pair.node(2).write_secret("/run/change", &CHANGE_TOKEN.replace('f', "e"))?;
    pair.program(2, "keepalived")?.reload();
    reply(browser, "The token is no longer valid", OK);
    browser.wait(&format!("{}.includes('Read-only')", text("#access")));
    Ok(())
}

fn clean_restarts(pair: &mut Cluster, browser: &mut Browser) -> Outcome {
    browser.open(&format!("http://wall:{TOKEN}@198.51.100.1:9112/?all=1"));
    browser.value(FAST_REFRESH);
    for _ in 0..2 {
        pair.program(1, "haproxy")?.stop(LIMIT).ok_or("the proxy does not stop")?;
        browser.wait(&card("(WEB, DB|DB, WEB) lb1 cannot take over.*it was stopped"));
        let since = pair.now();
        pair.restart(1, "haproxy")?;
        pair.wait_line(1, "keepalived", "it is ready for clients", since)?;
        browser.wait(&format!("!{CARDS}.some((it) => it.includes('cannot take over'))"));
    }
    assert_eq!(browser.value(&card("the proxy is flapping")), false);
    let events = |class| {
        let all = format!("[...document.querySelectorAll('.events li{class}')]");
        format!("{all}.map((it) => it.textContent).filter((it) => it.includes('proxy'))")
    };
    browser.wait(&format!("{}.filter((it) => it.includes('→ FAULT')).length >= 4", events("")));
    assert_eq!(browser.value(&format!("{}.join()", events(":is(.bad, .warn)"))), "");
    let status = pair.run(1, "status")?.text;
    assert!(status.contains("WEB") && !status.contains("proxy is flapping"), "{status}");
    Ok(())
}
