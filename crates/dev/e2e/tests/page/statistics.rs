//! The proxy's statistics page.

use e2e::Outcome;
use lab::journal::wait_until;
use serde_json::{Value, json};

use crate::page::browser::{Browser, LOAD_LIMIT};
use crate::page::build;

/// All proxies, at HAProxy's default URI, which has a query.
const ALL: &str = "http://127.0.0.1:8404/haproxy?stats";
/// Two backends, with the widest rows.
const FEW: &str = "http://127.0.0.1:8405/stats";
/// A page that refreshes every second.
const LIVE: &str = "http://127.0.0.1:8406/stats";

/// 200 backends. `app7` has a server that is down, and `app150` one in maintenance.
fn config() -> String {
    let mut text = "defaults
    mode http
    timeout connect 20s
    timeout client 30s
    timeout server 30s
frontend all
    bind 127.0.0.1:8404
    stats admin if TRUE
frontend few
    bind 127.0.0.1:8405
    stats uri /stats
    stats admin if TRUE
    stats show-legends
    stats show-modules
    stats scope app7
    stats scope app8
listen live
    bind 127.0.0.1:8406
    stats uri /stats
    stats admin if TRUE
    stats refresh 1s
    stats scope .
    stats scope app9
"
    .to_owned();
    for number in 1..=200 {
        let third = match number {
            7 => "web3-with-a-long-name.eu-central-1.internal.example.com 127.0.0.1:1 check",
            150 => "web3 127.0.0.1:1 disabled",
            _ => "web3 127.0.0.1:1",
        };
        text += &format!(
            "backend app{number}\n server web1 127.0.0.1:1\n server web2 127.0.0.1:1\n server {third}\n"
        );
    }
    text
}

pub(crate) fn page() -> Outcome {
    let mut site = build(1)?;
    site.start(1, &e2e::standfast()?.proxy()?, &config())?;
    let page = &mut Page(Browser::start(site.node(1)));
    page.open(FEW);
    site.until("the first check fails", || page.csv(FEW).contains(",DOWN,"))?;
    layout(page);
    overview(page);
    filter(page);
    action(page);
    refresh(page);
    assert_eq!(page.0.errors, Vec::<String>::new());
    without_scripts(page);
    Ok(())
}

/// A browser whose page may be loaded again at any time.
struct Page(Browser);

impl Page {
    /// The value of an expression, once the page is complete and the value is not null. `$` and `$$` find elements.
    #[track_caller]
    fn value(&mut self, expression: &str) -> Value {
        let guarded = format!(
            "{{ const $ = (it) => document.querySelector(it), $$ = (it) => [...document.querySelectorAll(it)];
                document.readyState === 'complete' && !window.isOld ? ({expression}) : null }}"
        );
        let parameters = json!({ "expression": guarded, "returnByValue": true });
        let mut last = Value::Null;
        let value = wait_until(LOAD_LIMIT, || {
            // This fails if the page is replaced meanwhile.
            last = self.0.try_call("Runtime.evaluate", parameters.clone());
            Some(last["result"]["result"]["value"].clone())
                .filter(|it| !it.is_null() && last["result"]["exceptionDetails"].is_null())
        });
        value.unwrap_or_else(|| panic!("no value: {expression}: {last}"))
    }

    /// Runs statements after which the page is replaced, and waits for the next one.
    #[track_caller]
    fn leave(&mut self, statements: &str) {
        self.value(&format!("window.isOld = true, setTimeout(() => {{ {statements} }})"));
        self.value("true");
    }

    fn open(&mut self, address: &str) {
        self.0.try_call("Runtime.evaluate", json!({ "expression": "window.isOld = true" }));
        self.0.try_call("Page.navigate", json!({ "url": address }));
        self.value("true");
    }

    #[track_caller]
    fn follow(&mut self, link: &str) {
        self.leave(&format!("$$('nav a').find((it) => it.text === '{link}').click()"));
    }

    #[track_caller]
    fn text(&mut self, expression: &str) -> String {
        self.value(expression).as_str().expect("text").replace('\u{a0}', " ")
    }

    /// The body at the address that an expression gives.
    fn get(&mut self, address: &str) -> String {
        let send = format!("it.open('GET', {address}, false), it.send(), it.responseText");
        self.text(&format!("((it) => ({send}))(new XMLHttpRequest())"))
    }

    fn csv(&mut self, address: &str) -> String {
        self.get(&format!("'{address};csv'"))
    }

    /// The ids of the sections that match a selector.
    fn sections(&mut self, selector: &str) -> String {
        self.text(&format!("$$('main > details{selector}').map((it) => it.id).join()"))
    }

    fn selected(&mut self) -> String {
        self.text("$$('[name=s]:checked').map((it) => `${it.form.b.value}/${it.value}`).join()")
    }
}

/// No table is cut off, not even with the numbers of a busy year.
fn layout(page: &mut Page) {
    let cut_off = "$$('[open] .wide').filter((it) => it.scrollWidth > it.clientWidth).length";
    page.0.check_layout("statistics-2");
    assert_eq!(page.value(cut_off), 0);
    let numbers = "['12 345 / 67 890', '100 000', '12 345 / 67 890', '12 345 678 901', '1 234 / 5 678', '123 TB', \
        '123 TB', '123 456 / 0', '– / 123 456 / 123 456', '123 456 / 12 345', '1 234 / 12 345 ms', '123× 12d23h']";
    page.value(&format!(
        "{numbers}.map((text, at) => $('tbody tr').cells[at + 4].textContent =
            text.replace(/(\\d) (?=\\d)/g, '$1\\u202f').replace(/ (?=[/A-Za-z])/g, '\\xa0'))"
    ));
    page.0.check_layout("statistics-busy");
    assert_eq!(page.value(cut_off), 0);
}

fn overview(page: &mut Page) {
    page.open(ALL);
    page.0.check_layout("statistics-200");
    let text = page.text("$('.overview').innerText");
    assert!(text.starts_with("2 proxies have a problem: app7, app150\n"), "{text}");
    assert!(text.contains("Servers: 598 without checks, 1 in maintenance, 1 down"), "{text}");
    assert_eq!(page.sections("[open]"), "app7,app150");
    assert_eq!(page.value("document.documentElement.scrollHeight < 8000"), true);
    page.follow("Problems only");
    assert_eq!(page.sections(""), "app7,app150");
}

fn filter(page: &mut Page) {
    page.leave("$('[name=scope]').value = ' APP15'; $('.filter button').click()");
    assert_eq!(page.sections(""), "app150");
    page.follow("Show all proxies");
    let found = "app15,app150,app151,app152,app153,app154,app155,app156,app157,app158,app159";
    assert_eq!(page.sections(""), found);
    page.follow("Problems only");
    let link = |text| format!("$$('nav a').find((it) => it.text === '{text}').href");
    let csv = page.get(&link("CSV"));
    let names: Vec<_> = csv.lines().skip(1).filter_map(|it| it.split(',').next()).collect();
    assert_eq!(names, ["app150"; 4]);
    let objects: Vec<Value> = serde_json::from_str(&page.get(&link("JSON"))).expect("JSON");
    assert_eq!(objects.len(), 4);

    // What is typed stays text, also in links.
    page.leave("$('[name=scope]').value = '\"><i>a;csv&b'; $('.filter button').click()");
    page.follow("Refresh now");
    assert_eq!(
        page.value("[$('[name=scope]').value, $$('i').length]"),
        json!(["\"><i>a;csv&b", 0])
    );
    page.follow("Clear filter");
    assert_eq!(page.sections(""), "app7,app150");
}

fn action(page: &mut Page) {
    page.open(&format!("{ALL};scope=0"));
    page.value("$('#app120 summary').click(), $('#app120 .all input').click(), true");
    assert_eq!(page.selected(), "app120/web1,app120/web2,app120/web3");
    page.value("$('#app120 [value=web2]').click(), scrollBy(0, $('#app120').getBoundingClientRect().top - 300), true");
    assert_eq!(page.value("$('#app120 .all input').indeterminate"), true);
    page.leave("$('#app120 select').value = 'drain'; $('#app120 button').click()");
    assert_eq!(
        page.text("$('.outcome').innerText"),
        "Applied “drain: no new clients (DRAIN)” to web1, web3 in app120. Dismiss"
    );
    assert_eq!(page.value("$('.outcome').getBoundingClientRect().bottom <= innerHeight"), true);
    assert_eq!(page.value("Math.abs($('#app120').getBoundingClientRect().top - 300) < 2"), true);
    assert_eq!(page.value("$$('#app120 tr.drain').length"), 2);
    assert_eq!(page.selected(), "");
    page.0.check_layout("statistics-action");
    page.value("$('.outcome a').click(), true");
    page.leave("location.reload()");
    assert_eq!(page.value("$$('.outcome').length"), 0);
}

fn refresh(page: &mut Page) {
    page.open(&format!("{LIVE}#app9"));
    page.value("$('#app9 [value=web2]').checked = true, $('#app9 select').value = 'maint'");
    page.value("$('[name=scope]').value = 'half a wo'");
    for _ in 0..2 {
        page.value("window.isOld = true");
    }
    assert_eq!(page.selected(), "app9/web2");
    let entered = "[$('#app9 select').value, $('[name=scope]').value]";
    assert_eq!(page.value(entered), json!(["maint", "half a wo"]));
    page.follow("Refresh now");
    page.value("window.isOld = true");
    page.follow("Disable auto-refresh");
    page.follow("Refresh now");
    assert_eq!(page.selected(), "app9/web2");

    // The browser has requested nothing but the page: anything else gets a 503 here.
    let csv = page.csv(LIVE);
    let column = csv.split(',').position(|it| it == "hrsp_5xx").expect("a column");
    let rows = csv.lines().filter(|it| it.starts_with("live,"));
    assert_eq!(Vec::from_iter(rows.filter_map(|it| it.split(',').nth(column))), ["0", "0"]);
}

/// The filter and the actions work, and the browser returns to the backend.
fn without_scripts(page: &mut Page) {
    page.0.try_call("Emulation.setScriptExecutionDisabled", json!({ "value": true }));
    // No timer runs now, so `leave` would do nothing.
    let click = |page: &mut Page, selector: &str| {
        let expression =
            format!("window.isOld = true, document.querySelector('{selector}').click()");
        page.0.try_call("Runtime.evaluate", json!({ "expression": expression }));
    };
    page.open(&format!("{ALL};scope=none"));
    page.value("$('[name=scope]').value = '0'");
    click(page, ".filter button");
    assert_eq!(page.value("[$$('main > details').length, $('.all').hidden]"), json!([29, true]));
    page.value("$('#app170').open = $('#app170 [value=web1]').checked = true");
    page.value("$('#app170 select').value = 'ready'");
    click(page, "#app170 button");
    let text = page.text("$('.outcome').innerText");
    assert!(text.starts_with("Applied “put in service (READY)” to web1 in app170."), "{text}");
    assert_eq!(page.value("[$$('main > details').length, $('#app170').open]"), json!([29, true]));
    page.value("Math.abs($('#app170').getBoundingClientRect().top - innerHeight / 2) < innerHeight / 2 || null");
}
