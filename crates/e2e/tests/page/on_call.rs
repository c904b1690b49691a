//! What an on-call engineer sees on the backup of a busy pair: traffic, a pulled cable, drained servers, planned work.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use e2e::Outcome;
use lab::daemon::Daemon;
use lab::journal::wait_until;
use lab::subject::Subject;
use lab::visitor::{self, Visitor};
use lab::{Clock, Lab, Namespace, Plan};

use crate::page::browser::{Browser, PHONE};
use crate::page::servers::{OK, reply};
use crate::page::{
    CHANGE_TOKEN, LIMIT, TOKEN, config, enter_token, require_chromium, write_tokens,
};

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
const HURRY: &str = "setInterval(() => events.onmessage(), 100)";

struct Pair {
    // Before the lab: they run on its machines.
    proxies: [Daemon; 2],
    _servers: Daemon,
    lab: Lab,
    proxy: Subject,
}

pub(crate) fn night() -> Outcome {
    require_chromium()?;
    let mut pair = Pair::start()?;
    let mut client = visitor::Browser::new("198.51.100.100:80".parse()?);
    let pause = Duration::from_millis(20);
    let _visitor = Visitor::start(&pair.lab, pair.lab.client(), pause, move || client.page());
    let browser = &mut Browser::start(pair.lab.node(2));

    // Nobody has looked at the page before the failure.
    pair.pull()?;
    first_view(browser);
    browser.value(HURRY);
    one_cable_is_one_card(browser);
    browser.check_layout("cable");
    pair.plug()?;
    traffic_of_the_group(browser);
    enter_token(browser, CHANGE_TOKEN);
    rejoining_with_nopreempt(browser);

    pair.pull()?;
    one_cable_is_one_card(browser);
    pair.plug()?;
    browser.wait(&card("eth0 the interface is flapping.*it has been up for"));

    drained_servers(&pair, browser, 2)?;
    drained_servers(&pair, browser, 200)?;
    assert_eq!(browser.complaints, Vec::<String>::new());
    replaced_token(&pair, browser)?;
    clean_restarts(&mut pair, browser)
}

impl Pair {
    fn start() -> Outcome<Self> {
        let daemon = e2e::standfast()?;
        let file = "/run/haproxy.cfg";
        let arguments = ["-W", "-db", "-f", file].map(str::to_owned).to_vec();
        let proxy = Subject { config: file.to_owned(), arguments, ..daemon.proxy()? };
        let mut lab = Lab::build_for(Plan { nodes: 3, links: 1 }, &[&daemon])?;
        let site = format!("{DEFAULTS}frontend site\n bind :80\n http-request return status 200\n");
        let servers = start_proxy(lab.node(3), &proxy, &site)?;
        let start = |number| start_proxy(lab.node(number), &proxy, &proxy_config(2));
        let proxies = [start(1)?, start(2)?];
        for (number, priority) in [(2, 100), (1, 200)] {
            write_tokens(&lab, number)?;
            lab.start(number, &daemon, &daemon_config(number, priority))?;
            lab.daemon(number).wait_ready(lab.node(number), LIMIT)?;
        }
        let pair = Self { proxies, _servers: servers, lab, proxy };
        pair.wait_for_web(1)?;
        // The nodes have learned each other's names once this has succeeded.
        pair.lab.node(2).command("/run/lab/standfast server list")?;
        Ok(pair)
    }

    fn pull(&self) -> Outcome {
        self.lab.pull(1, 0)?;
        self.wait_for_web(2)
    }

    fn plug(&self) -> Outcome {
        self.lab.plug(1, 0)?;
        self.wait_for_web(1)
    }

    /// Waits until only this node has the address of `WEB`.
    fn wait_for_web(&self, number: usize) -> Outcome {
        let holds = |node| self.lab.holds(node, [198, 51, 100, 100].into());
        let is_alone = || (holds(number) && !holds(3 - number)).then_some(());
        Ok(wait_until(LIMIT, is_alone).ok_or_else(|| self.lab.story())?)
    }

    fn wait_line(&self, number: usize, text: &str, since: Duration) -> Outcome {
        let daemon = self.lab.daemon(number);
        let missing = || format!("lb{number} has not logged `{text}`:\n{}", daemon.tail(30));
        Ok(daemon.wait_line(text, since, LIMIT).map(drop).ok_or_else(missing)?)
    }
}

fn start_proxy(machine: &Namespace, proxy: &Subject, config: &str) -> Outcome<Daemon> {
    let started = Daemon::start(machine, proxy, config, None, Clock::start())?;
    started.wait_ready(machine, LIMIT)?;
    Ok(started)
}

/// `WEB` prefers lb1. `DB` prefers lb2, and stays where it is.
fn daemon_config(number: usize, priority: u8) -> String {
    let web = config(number, priority).replace("version 3", "version 3\n track_proxy");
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
fn drained_servers(pair: &Pair, browser: &mut Browser, backends: usize) -> Outcome {
    for (number, proxy) in (1..).zip(&pair.proxies).filter(|_| backends > 2) {
        pair.lab.write(number, &pair.proxy.config, &proxy_config(backends))?;
        proxy.reload();
    }
    let servers = 2 * backends + 1;
    browser.wait(&format!("document.getElementById('q').placeholder.includes(' {servers} ')"));
    let other = "customer_portal_production_eu_central_1";
    let lb2 = pair.lab.node(2);
    lb2.command(&format!("/run/lab/standfast server drain {other}/a --for 100s"))?;
    let mut socket = lb2.run(|| UnixStream::connect(SOCKET))?;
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

fn replaced_token(pair: &Pair, browser: &mut Browser) -> Outcome {
    std::fs::write(pair.lab.node(2).outside("/run/change"), CHANGE_TOKEN.replace('f', "e"))?;
    pair.lab.daemon(2).reload();
    reply(browser, "The token is no longer valid", OK);
    browser.wait(&format!("{}.includes('Read-only')", text("#access")));
    Ok(())
}

fn clean_restarts(pair: &mut Pair, browser: &mut Browser) -> Outcome {
    browser.open(&format!("http://wall:{TOKEN}@198.51.100.1:9112/?all=1"));
    browser.value(HURRY);
    for _ in 0..2 {
        pair.proxies[0].stop(LIMIT).ok_or("the proxy does not stop")?;
        browser.wait(&card("(WEB, DB|DB, WEB) lb1 cannot take over.*it was stopped"));
        let since = pair.lab.now();
        pair.proxies[0] = start_proxy(pair.lab.node(1), &pair.proxy, &proxy_config(200))?;
        pair.wait_line(1, "it is ready for clients", since)?;
        browser.wait(&format!("!{CARDS}.some((it) => it.includes('cannot take over'))"));
    }
    assert_eq!(browser.value(&card("the proxy is flapping")), false);
    let events = |class| {
        let all = format!("[...document.querySelectorAll('.events li{class}')]");
        format!("{all}.map((it) => it.textContent).filter((it) => it.includes('proxy'))")
    };
    browser.wait(&format!("{}.filter((it) => it.includes('→ FAULT')).length >= 4", events("")));
    assert_eq!(browser.value(&format!("{}.join()", events(":is(.bad, .warn)"))), "");
    let status = pair.lab.node(1).told(&["/run/lab/standfast", "status"])?;
    assert!(status.contains("WEB") && !status.contains("proxy is flapping"), "{status}");
    Ok(())
}
