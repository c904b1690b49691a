//! Server commands on the page, on a pair with a proxy on each node.

use e2e::Outcome;

use crate::page::browser::Browser;
use crate::page::{CHANGE_TOKEN, build, config, enter_token};

const PROXY: &str = "defaults
    mode http
    timeout connect 1s
    timeout client 5s
    timeout server 5s
listen app
    bind :80
    server web1 198.51.100.21:80
    server web2 198.51.100.22:80
";

/// Without IPVS in the kernel, the balancer still keeps its overrides.
const IPVS: &str = "virtual_server 198.51.100.100 53 {
    protocol UDP
    real_server 198.51.100.21 53 {
    }
    real_server 198.51.100.22 53 {
    }
}
";

pub(crate) fn commands() -> Outcome {
    let mut site = build(2)?;
    for number in [1, 2] {
        site.start_node(number, &e2e::standfast()?, &(config(number) + IPVS), PROXY)?;
    }
    let browser = &mut Browser::start(site.node(2));
    browser.open("http://127.0.0.1:9112/");
    browser.wait("document.getElementById('s-app') !== null");
    assert_eq!(browser.value("document.querySelectorAll('[data-verb]').length"), 0);
    enter_token(browser, CHANGE_TOKEN);
    browser.wait("document.querySelectorAll('[data-verb]').length === 4");
    browser
        .value("document.querySelectorAll('#services details').forEach((it) => (it.open = true))");
    let (web1, web2) = ("[data-server='app/web1']", "[data-server='app/web2']");
    let both = "✓ lb2 confirmed\\n✓ lb1 confirmed";

    command(browser, web1, &[("minutes", "90")]);
    reply(browser, both, OK);
    row_has(browser, web1, "drained by an API client at 127.0.0.1 with the token change on lb2");
    browser.wait(&format!("/ends in (8.|90) min/.test({})", row(web1)));
    row_has(browser, web1, "DRAIN");

    // The last server stays until the operator confirms.
    for button in [CANCEL, OK] {
        assert_eq!(browser.value(&format!("{}.includes('MAINT')", row(web2))), false);
        command(browser, web2, &[("verb", "disable")]);
        reply(
            browser,
            "app/web2 is the last usable server of app on lb2. Take it out anyway?",
            button,
        );
    }
    reply(browser, both, OK);
    row_has(browser, web2, "MAINT");
    command(browser, web2, &[]);
    reply(browser, both, OK);
    browser.wait(&format!("!{}.includes('disabled')", row(web2)));

    let real = "[data-real='[198.51.100.21]:udp:53']";
    command(browser, real, &[("verb", "weight"), ("weight", "7"), ("nodes", "local")]);
    browser.wait("document.querySelector('dialog[open] p')?.textContent.endsWith('✓ lb2 confirmed') === true");
    reply(browser, "✓ lb2 confirmed", OK);
    row_has(browser, real, "weight 7 set by");
    row_has(browser, real, "on that node only");

    site.program(1, "keepalived")?.kill_tree();
    command(browser, web1, &[]);
    reply(browser, "✓ lb2 confirmed\\n✕ lb1 was missed: ", OK);
    browser.wait(&format!("!{}.includes('drained')", row(web1)));
    Ok(())
}

pub(crate) const OK: &str = "yes";
const CANCEL: &str = "";

/// Opens the form of a server, fills it in and submits it.
fn command(browser: &mut Browser, button: &str, fields: &[(&str, &str)]) {
    browser.value(&format!("document.querySelector(\"{button}\").click()"));
    for (name, value) in fields {
        let field = format!("document.querySelector('#command [name={name}]')");
        browser.value(&format!(
            "{field}.value = '{value}', {field}.dispatchEvent(new Event('change'))"
        ));
    }
    browser.value("document.querySelector('#command button').click()");
}

/// Waits for a dialog with this text, and closes it.
pub(crate) fn reply(browser: &mut Browser, text: &str, button: &str) {
    browser.wait(&format!(
        "!!document.querySelector('dialog[open] p')?.textContent.includes('{text}')"
    ));
    browser.value("window.isClosed = false, document.querySelector('dialog').addEventListener('close', () => (isClosed = true))");
    browser.value(&format!(
        "document.querySelector('dialog[open] button[value=\"{button}\"]').click()"
    ));
    browser.wait("isClosed");
}

fn row(button: &str) -> String {
    format!("document.querySelector(\"{button}\").closest('tr').textContent")
}

#[track_caller]
fn row_has(browser: &mut Browser, button: &str, text: &str) {
    browser.wait(&format!("{}.includes('{text}')", row(button)));
}
