//! Compares statistics with those of HAProxy 2.6.12 for the same configuration (`objects.cfg`).

use std::path::PathBuf;

use haproxy_cfg::{Memory, Options};
use proxy_core::state::Generation;
use proxy_core::state::control::Report as _;
use sample::base64;

use super::object::objects;
use super::*;

fn generation() -> Generation {
    let path = PathBuf::from("objects.cfg");
    let here = Memory::new().with(&path, include_str!("tests/objects.cfg"));
    let here = here.with_variable("STANDFAST_HAPROXY_VERSION", "2.6");
    let loaded = haproxy_cfg::load(&[path], &Options::default(), &here);
    let config = loaded.config.expect("a good configuration");
    let process = crate::new_process();
    process.set_hard_maxconn(100);
    Generation::new(Arc::new(config), Arc::new(process), None, 1)
}

fn all(generation: &Generation) -> Vec<object::Object<'_>> {
    objects(generation, &Selection { show_legends: true, ..Selection::default() }).collect()
}

fn body(generation: &Generation, response: Response) -> String {
    let Body::Report(report) = response.body else { panic!("no report") };
    proxy_io::runtime::runtime().unwrap().block_on(report.to_text(generation))
}

#[test]
fn every_cell_matches_haproxy() {
    let theirs = include_str!("tests/haproxy-2.6.12.csv");
    let generation = generation();
    let ours = output::objects(
        all(&generation).into_iter(),
        generation.config.global.version,
        OutputFormat::Plain,
        false,
    );
    let (mut theirs, mut ours) = (theirs.trim_end().lines(), ours.lines());
    let header = theirs.next().unwrap();
    assert_eq!(ours.next(), Some(header));
    let names: Vec<_> = header.trim_start_matches("# ").split(',').collect();
    for (theirs, ours) in theirs.by_ref().zip(ours.by_ref()) {
        let (theirs, ours): (Vec<_>, Vec<_>) =
            (theirs.split(',').collect(), ours.split(',').collect());
        assert_eq!(ours.len(), theirs.len());
        // Skip the module counters after the `-`, and `lastchg`, which may be off by a second.
        let columns =
            names.iter().zip(theirs.iter().zip(&ours)).take_while(|(name, _)| **name != "-");
        for (name, (theirs_value, ours_value)) in columns.filter(|(name, _)| **name != "lastchg") {
            assert_eq!(ours_value, theirs_value, "{name} of {}/{}", theirs[0], theirs[1]);
        }
    }
    assert_eq!((theirs.next(), ours.next()), (None, None));
}

#[test]
fn typed_lines_have_haproxys_tags() {
    let generation = generation();
    let ours = output::objects(
        all(&generation).into_iter(),
        generation.config.global.version,
        OutputFormat::Typed,
        false,
    );
    let counted = |line: &&str| {
        // Protocol modules have numbers from 103 on.
        let position = line.split('.').nth(3).and_then(|number| number.parse::<u32>().ok());
        position.is_some_and(|position| position < 103) && !line.contains(".lastchg.")
    };
    let theirs = include_str!("tests/haproxy-2.6.12.typed");
    let theirs: Vec<_> = theirs.lines().filter(counted).collect();
    assert_eq!(ours.lines().filter(counted).collect::<Vec<_>>(), theirs);
}

fn send_request(generation: &Generation, request: &Head, body: &str, admin: bool) -> Response {
    let mut proxy = (*generation.proxies[0].config).clone();
    proxy.stats = Some(Stats {
        drops_inherited_auth: false,
        uri: "/stats".to_owned(),
        realm: "HAProxy Statistics".to_owned(),
        users: Vec::new(),
        rules: Vec::new(),
        admin: Vec::new(),
        refresh: Some(std::time::Duration::from_secs(10)),
        hide_version: false,
        node: None,
        description: None,
        legends: false,
        modules: false,
        scope: Vec::new(),
    });
    respond(generation, &Arc::new(proxy), request, Some(body.as_bytes()), admin)
        .expect("statistics are on")
}

fn request(method: &str, target: &str) -> Head {
    Head::request(method.as_bytes(), target.as_bytes(), http::Version::Http11)
}

#[test]
fn page_refreshes_unless_norefresh_is_set() {
    let generation = generation();
    let page = send_request(&generation, &request("GET", "/stats"), "", false);
    assert_eq!(page.status, 200);
    assert!(page.headers.contains(&("refresh", "10".to_owned())));
    let text = body(&generation, page);
    assert!(text.contains("id=\"app\"") && !text.contains("method=\"post\""));
    let still = send_request(&generation, &request("GET", "/stats;norefresh"), "", false);
    assert!(still.headers.iter().all(|(name, _)| *name != "refresh"));
}

#[test]
fn the_page_accepts_commands_as_haproxy_does() {
    let generation = generation();
    let post = |body: &str, admin| {
        let response = send_request(&generation, &request("POST", "/stats"), body, admin);
        assert_eq!(response.status, 303);
        let location = response.headers.iter().find(|(name, _)| *name == "location");
        location.map(|(_, location)| location.clone()).unwrap()
    };
    assert_eq!(post("s=s1&action=maint&b=%233", false), "/stats;st=DENY");
    let page = body(&generation, send_request(&generation, &request("GET", "/stats"), "", true));
    assert!(page.contains(r#"name="b" value="app""#), "a reload may change its number");
    assert_eq!(post("s=s1&action=foo&b=app", true), "/stats;st=ERRP");
    assert_eq!(post("s=s1&action=ready", true), "/stats;st=NONE");
    assert_eq!(post("action=maint&b=app", true), "/stats;st=NONE");
    assert_eq!(post("s=s1&s=zz&action=drain&b=app", true), "/stats;st=PART");
    assert_eq!(post("s=s1&action=maint&b=%233", true), "/stats;st=DONE");
    let csv = send_request(&generation, &request("GET", "/stats;csv;up"), "", true);
    let csv = body(&generation, csv);
    assert!(!csv.contains("app,s1,") && csv.contains("app,s2,"), "{csv}");
}

#[test]
fn page_form_gets_the_details_of_the_outcome() {
    let generation = generation();
    let message = |target: &str| {
        let page = body(&generation, send_request(&generation, &request("GET", target), "", true));
        let (_, rest) = page.split_once("role=\"status\">").unwrap();
        rest.split_once(" <a").unwrap().0.to_owned()
    };
    let post = |form: &str| {
        let form = format!("{form}&b=app&details=");
        let response = send_request(&generation, &request("POST", "/stats;up"), &form, true);
        message(&response.headers.iter().find(|(name, _)| *name == "location").unwrap().1)
    };
    let applied = "Applied “put in service (READY)” to";
    assert_eq!(post("s=s1&s=s2&action=ready"), format!("{applied} s1, s2 in app."));
    assert_eq!(
        post("s=s1&s=zz&action=ready"),
        format!("{applied} s1 in app. Some of the selected servers do not exist.")
    );
    assert!(
        post(&format!("{}action=ready", "s=s1&".repeat(11))).ends_with("s1 and 3 more in app.")
    );
    assert_eq!(
        post("s=s1&action=arunn"),
        "Nothing was changed: “force agent UP” has no effect on 1 server in app."
    );
    // A link cannot inject text into the page.
    let forged = "/stats;st=DONE;action=ready;done=1;s=call+us;b=";
    assert_eq!(message(&format!("{forged}app")), format!("{applied} 1 server in app."));
    assert_eq!(message(&format!("{forged}call+us")), "The action was applied.");
}

/// Families and labels as HAProxy's exporter has them.
#[test]
fn metrics_have_haproxys_names() {
    let generation = generation();
    let text = body(&generation, prometheus(&request("GET", "/metrics")));
    for line in [
        "haproxy_frontend_limit_sessions{proxy=\"web\"} 50",
        "haproxy_frontend_status{proxy=\"web\",state=\"UP\"} 1",
        "haproxy_backend_active_servers{proxy=\"app\"} 1",
        "haproxy_backend_agg_server_status{proxy=\"app\",state=\"MAINT\"} 1",
        "haproxy_server_http_responses_total{proxy=\"app\",server=\"s1\",code=\"2xx\"} 0",
        "haproxy_server_status{proxy=\"app\",server=\"s3\",state=\"MAINT\"} 1",
        "haproxy_server_queue_limit{proxy=\"app\",server=\"s2\"} NaN",
        "haproxy_server_queue_time_average_seconds{proxy=\"db\",server=\"x\"} 0.000000",
        "haproxy_server_active{proxy=\"app\",server=\"s1\"} 1",
        "haproxy_server_backup{proxy=\"app\",server=\"s1\"} 0",
        "haproxy_server_http_requests_total{proxy=\"app\",server=\"s1\"} 0",
        "haproxy_frontend_current_session_rate{proxy=\"web\"} 0",
        "haproxy_process_max_connections 100",
        "# TYPE haproxy_backend_sessions_total counter",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}");
    }
    assert!(!text.contains("haproxy_frontend_http_requests_total{proxy=\"db\"}"));
    let some = prometheus(&request("GET", "/metrics?scope=server"));
    let some = body(&generation, some);
    assert!(some.contains("haproxy_server_") && !some.contains("haproxy_backend_"));
    assert_eq!(prometheus(&request("GET", "/metrics?scope=foo")).status, 400);
}

#[test]
fn forms_and_passwords_are_decoded() {
    assert_eq!(unescape(b"a+b%23%zz%4"), "a b#%zz%4");
    assert_eq!(base64(b"YTpi").as_deref(), Some(&b"a:b"[..]));
    assert_eq!(base64(b"YTpiYw==").as_deref(), Some(&b"a:bc"[..]));
    assert_eq!(base64(b"YT*i"), None);
}

#[test]
fn averages_include_sessions_that_bypassed_balancing() {
    let generation = generation();
    let all = all(&generation);
    let server = all.iter().find(|it| it.server.is_some() && !it.http()).unwrap();
    for _ in 0..10 {
        server.counters.start_session();
        server.counters.times.add([0, 20, -1, 20]);
    }
    assert_eq!(object::average(server, 1), Value::Number(20));
}

/// A report uses the configuration that it started with, which shares the pool with the next one.
#[test]
fn added_server_does_not_shift_the_reported_weights() {
    let generation = |servers: &str, old: Option<&Generation>| {
        let path = PathBuf::from("haproxy.cfg");
        let text = format!("listen a\n bind :80\n{servers} server s 127.0.0.1:80 weight 7\n");
        let here = Memory::new().with(&path, text.as_bytes());
        let config = haproxy_cfg::load(&[path], &Options::default(), &here).config.unwrap();
        Generation::new(Arc::new(config), Arc::new(crate::new_process()), old, 1)
    };
    let old = generation("", None);
    let new = generation(" server first 127.0.0.1:81 weight 9\n", Some(&old));
    assert!(Arc::ptr_eq(&old.proxies[0].pool, &new.proxies[0].pool));
    let text = body(&old, prometheus(&request("GET", "/metrics")));
    assert!(text.contains("haproxy_server_weight{proxy=\"a\",server=\"s\"} 7\n"));
}
