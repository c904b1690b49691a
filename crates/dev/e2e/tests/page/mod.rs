//! The page in a browser, while an address moves from one node to another and while servers are drained.

mod browser;
mod on_call;
mod recent;
mod servers;
mod statistics;

use std::process::{Command, ExitCode, Stdio};

use e2e::{Outcome, Test};
use lab::LabError;
use lab::cluster::Cluster;

use self::browser::Browser;

const TOKEN: &str = "0123456789abcdef0123456789abcdef";
const CHANGE_TOKEN: &str = "fedcba9876543210fedcba9876543210";

pub(crate) fn main() -> ExitCode {
    e2e::run(1, || {
        Ok(vec![
            Test::new("the_statistics_page_is_usable_with_200_backends", statistics::page),
            Test::new("the_backup_shows_what_an_on_call_engineer_needs", on_call::incident),
            Test::new("states_change_live_during_a_failover", failover),
            Test::new("servers_are_overridden_on_all_nodes", servers::commands),
            Test::new("recent_requests_of_all_nodes_are_shown", recent::recent_requests),
        ])
    })
}

/// lb1 has the priority 200, and lb2 100.
fn config(number: usize) -> String {
    let priority = 200 / number;
    format!(
        "global_defs {{
            router_id lb{number}
            api_listen 198.51.100.{number} 9112
            api_listen 127.0.0.1 9112
            api_node 198.51.100.1
            api_node 198.51.100.2
            api_read_token /run/token
            api_token /run/change
        }}
        vrrp_instance WEB {{
            interface eth0
            virtual_router_id 51
            priority {priority}
            advert_int 0.2
            version 3
            virtual_ipaddress {{
                198.51.100.100/24
            }}
        }}
        "
    )
}

/// Machines with both tokens, on which nothing runs yet.
fn build(nodes: usize) -> Outcome<Cluster> {
    let version = Command::new("chromium").arg("--version").stderr(Stdio::null()).output();
    if !version.is_ok_and(|output| output.status.success()) {
        return Err(LabError::NotInstalled("Chromium").into());
    }
    let site = Cluster::build(nodes, &[&e2e::standfast()?], false)?;
    for node in site.lab().nodes() {
        node.write_secret("/run/token", TOKEN)?;
        node.write_secret("/run/change", CHANGE_TOKEN)?;
    }
    Ok(site)
}

fn failover() -> Outcome {
    let mut site = build(2)?;
    for number in [1, 2] {
        site.start(number, &e2e::standfast()?, &config(number))?;
    }
    let mut browser = Browser::start(site.node(2));
    browser.open("http://127.0.0.1:9112/");
    // Both nodes are shown side by side, in the server-rendered text.
    let cell = |number: usize, state: &str| {
        let cells = "[...document.querySelectorAll('#r-WEB .cell')].map((it) => it.textContent)";
        format!("{cells}.some((it) => it.includes('lb{number}: {state}'))")
    };
    browser.wait(&cell(1, "MASTER"));
    browser.wait(&cell(2, "BACKUP"));
    browser.wait("document.getElementById('verdict').textContent === 'No problems'");
    // The page is never reloaded, and what the user has expanded stays open.
    browser.value("document.getElementById('r-WEB').open = window.isSame = true");

    // A text selection must not block updates.
    browser.value("getSelection().selectAllChildren(document.querySelector('h2'))");
    site.program(1, "keepalived")?.kill_tree();
    browser.wait(&cell(2, "MASTER"));
    browser.value("getSelection().empty()");
    browser.wait("document.body.textContent.includes('unreachable')");
    // A continuous stream of events, as from many flapping servers.
    browser.value("setInterval(() => events.onmessage(), 20)");
    site.restart(1, "keepalived")?;
    browser.wait(&cell(1, "MASTER"));
    browser.wait(&cell(2, "BACKUP"));
    browser.wait("document.getElementById('verdict').textContent === 'No problems'");
    assert_eq!(browser.value("window.isSame && document.getElementById('r-WEB').open"), true);
    browser.wait("document.querySelectorAll('#timeline rect.master').length > 1");
    browser.check_layout("failover");
    assert_eq!(browser.errors, Vec::<String>::new());

    equal_names(&mut browser);
    background(&mut browser);
    late_result(&mut browser);
    tokens(&mut browser);
    // A bookmark with the token in its URL.
    browser.open(&format!("http://wall:{TOKEN}@198.51.100.2:9112/"));
    browser.wait("!window.isSame && typeof shown === 'number' && shown > 0");

    // Without this node's daemon, the page shows that its data is stale.
    site.program(2, "keepalived")?.kill_tree();
    browser.wait("document.getElementById('verdict').textContent.startsWith('No response since')");
    Ok(())
}

/// After `-sf`, the old process's backend does not replace the new one of the same name.
fn equal_names(browser: &mut Browser) {
    let changed = "{
        const body = (text) => new DOMParser().parseFromString(text, 'text/html').body;
        const old = body('<p id=web>UP</p>');
        change(old, body('<p id=web>DOWN,</p><p id=web>UP</p>'));
        old.textContent
    }";
    assert_eq!(browser.value(changed), "DOWN,UP");
}

/// A hidden tab does not poll, so its title must not claim that all is well.
fn background(browser: &mut Browser) {
    let notify = "document.dispatchEvent(new Event('visibilitychange')), document.title";
    let hide = "Object.defineProperty(document, 'hidden', { value: true, configurable: true })";
    assert_eq!(browser.value(&format!("{hide}, {notify}")), "lb2");
    browser.value(&format!("delete document.hidden, {notify}"));
    browser.wait("document.title.includes('No problems')");
}

/// The result of an earlier command does not replace an open confirmation dialog.
fn late_result(browser: &mut Browser) {
    browser.value("ask('Sure?').then((it) => (window.given = it)), 0");
    browser.value("ask('Done.').then(() => (window.isRead = true)), 0");
    assert_eq!(browser.value("document.querySelector('dialog p').textContent"), "Sure?");
    browser.value("document.querySelector('dialog button').click()");
    browser.wait("window.given === 'yes' && document.querySelector('dialog[open] p')?.textContent === 'Done.'");
    browser.value("document.querySelector('dialog button').click()");
    browser.wait("window.isRead === true");
}

fn enter_token(browser: &mut Browser, token: &str) {
    browser.value("document.getElementById('token').click()");
    browser.value(&format!("document.querySelector('dialog input').value = '{token}'"));
    browser.value("document.querySelector('dialog button').click()");
}

/// Only the token that allows changes is stored. Others are rejected with a message.
fn tokens(browser: &mut Browser) {
    for wrong in [TOKEN, "cut off…"] {
        enter_token(browser, wrong);
        browser.wait("document.querySelector('dialog p').textContent.includes('not accepted')");
        browser.value("window.isClosed = false");
        browser.value("addEventListener('close', () => (isClosed = true), true)");
        browser.value("document.querySelector('dialog button').click()");
        browser.wait("isClosed");
    }
    enter_token(browser, CHANGE_TOKEN);
    browser.wait("document.body.textContent.includes('Read-write access')");
}
