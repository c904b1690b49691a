//! TLS on the API's ports, authentication between nodes, and tokens that are limited to backends.

use lab::journal::satisfies;

use crate::Test;
use crate::api::{call_api, start_proxy_with};
use crate::stage::{CONFIG, CONFIG_PATH, Stage, text, until, until_has};

pub(crate) const TESTS: &[Test] = &[
    ("a_certificate_replaces_plain_http_and_is_renewed_by_a_reload", certificate),
    ("an_unusable_certificate_opens_no_plain_port", unusable_certificate),
    ("nodes_need_the_same_token_and_no_certificate", nodes),
    ("a_backend_token_reaches_only_its_backends", backend_token),
];

const TLS: &str = "api_tls_certificate /run/api.crt\n api_tls_key /run/api.key";

fn shell(stage: &Stage, node: usize, script: &str) -> String {
    stage.lab.node(node).run_with_input(&["sh", "-e"], script).expect("the script succeeds")
}

/// The response body and status, or curl's exit status.
fn curl(stage: &Stage, arguments: &str) -> String {
    shell(stage, 1, &format!("curl -s -m 20 -w '%{{http_code}}' {arguments} || echo \" exit $?\""))
}

/// Writes `/run/NAME.crt` and `/run/NAME.key`.
fn issue(stage: &Stage, name: &str, key: &str) {
    let script = format!(
        "umask 077; openssl req -x509 -newkey {key} -nodes -subj /CN={name} \
         -addext subjectAltName=IP:127.0.0.1 -keyout /run/{name}.key -out /run/{name}.crt"
    );
    shell(stage, 1, &script);
}

/// Writes `/run/NAME`, with a token that consists of one character.
fn token(stage: &Stage, node: usize, name: &str, character: &str) -> String {
    let token = character.repeat(32);
    shell(stage, node, &format!("umask 077; echo {token} >/run/{name}"));
    token
}

fn config(lines: &str) -> String {
    format!("global_defs {{\n {lines}\n}}\n{CONFIG}")
}

fn reload(stage: &Stage) -> String {
    let (status, body) = call_api(stage, "POST", "/v1/reload", "");
    assert_eq!(status, 200, "{body}");
    body
}

fn certificate(stage: &mut Stage) {
    issue(stage, "old", "rsa:2048");
    issue(stage, "new", "ec -pkeyopt ec_paramgen_curve:P-256");
    shell(stage, 1, "cd /run; cp old.crt api.crt; cp old.key api.key");
    let write = format!("-H 'Authorization: Bearer {}'", token(stage, 1, "token", "w"));
    stage.start(&config("api_listen 9112\n api_token /run/token"));
    let https = |stage: &Stage, ca: &str, more: &str, path: &str| {
        curl(stage, &format!("--cacert /run/{ca}.crt {more} https://127.0.0.1:9112{path}"))
    };
    assert_eq!(https(stage, "old", "", "/v1/status"), "000 exit 35\n");

    stage.write(CONFIG_PATH, &config(&format!("api_listen 9112\n api_token /run/token\n {TLS}")));
    reload(stage);
    assert!(https(stage, "old", "", "/v1/status").ends_with("}\n200"));
    assert!(https(stage, "old", "--tls-max 1.2", "/v1/openapi.json").ends_with("}\n200"));
    assert!(https(stage, "old", "-m 2", "/v1/events").starts_with(":\n\n"));
    for (origin, status) in [("https://127.0.0.1:9112", "200"), ("https://a.example", "403")] {
        let more = format!("-X POST {write} -H 'Origin: {origin}'");
        assert!(https(stage, "old", &more, "/v1/instances/A/reclaim").ends_with(status));
    }
    for path in ["/v1/health", "/v1/status", "/"] {
        assert_eq!(
            curl(stage, &format!("{write} http://127.0.0.1:9112{path}")),
            "{\"error\":\"this port requires TLS\",\"hint\":\"use https://\"}\n400"
        );
    }

    // Half of a renewal changes nothing.
    shell(stage, 1, "cp /run/new.crt /run/api.crt");
    assert!(reload(stage).contains("no key that matches the certificate"));
    assert!(https(stage, "old", "", "/v1/status").ends_with("200"));
    shell(stage, 1, "cp /run/new.key /run/api.key");
    reload(stage);
    assert!(https(stage, "new", "", "/v1/status").ends_with("200"));
    assert_eq!(https(stage, "old", "", "/v1/status"), "000 exit 60\n");

    shell(stage, 1, "cd /run; cp old.crt api.crt; cp old.key api.key");
    let preview = text(&stage.run("standfast", &["reload", "--dry-run"]).stdout);
    assert!(
        preview.contains("/run/api.key: the key, token or certificate is replaced"),
        "{preview}"
    );
    assert!(https(stage, "new", "", "/v1/status").ends_with("200"));

    let key = stage.lab.read(1, "/run/api.key");
    let line = key.lines().nth(2).expect("a key");
    for path in ["/v1/configuration", "/v1/status/private", "/v1/journal"] {
        assert!(!call_api(stage, "GET", path, "").1.contains(line), "{path}");
    }
    assert_eq!(stage.lines(line), 0);
}

fn unusable_certificate(stage: &mut Stage) {
    issue(stage, "api", "ed25519");
    shell(stage, 1, "chmod 644 /run/api.key");
    stage.start(&config(&format!("api_listen 9112\n {TLS}")));
    stage.wait_line("Entering MASTER STATE");
    let output = stage.run("standfast", &["check", CONFIG_PATH]);
    let report = text(&output.stdout) + &text(&output.stderr);
    for part in ["SF0914", "keepalived.conf:4", "other users can access it"] {
        assert!(report.contains(part), "{report}");
    }
    assert!(curl(stage, "http://127.0.0.1:9112/v1/health").contains("certificate cannot be used"));
    stage.wait_line("chmod 600 /run/api.key");
    shell(stage, 1, "chmod 600 /run/api.key");
    reload(stage);
    assert!(curl(stage, "--cacert /run/api.crt https://127.0.0.1:9112/v1/status").ends_with("200"));
}

fn nodes(stage: &mut Stage) {
    let lines = |name: &str| {
        format!(
            "router_id {name}\n api_listen 0.0.0.0 9112\n api_read_token /run/read\n \
             api_node 198.51.100.1\n api_node 198.51.100.2"
        )
    };
    token(stage, 1, "read", "r");
    token(stage, 2, "read", "r");
    issue(stage, "api", "ed25519");
    // The first node has no VRRP instance whose source address would identify it in the list.
    let address = "static_ipaddress {\n 203.0.113.1/32 dev eth0\n}\n";
    stage.launch(&format!("global_defs {{\n {}\n {TLS}\n}}\n{address}", lines("lb1")), &[]);
    stage.wait_line("Startup complete");
    stage.start_second(&config(&lines("lb2")));
    let wait_for = |node: usize, expected: &str| {
        let script = "curl -s --unix-socket /run/standfast/api.sock http://localhost/v1/nodes | \
                      jq -j '[.nodes[] | .silent // .name] | join(\", \")'";
        until(expected, || satisfies(shell(stage, node, script), |it| it == expected));
    };
    wait_for(1, "lb1, lb2");
    wait_for(2, "lb2, lb1");
    token(stage, 1, "read", "x");
    reload(stage);
    wait_for(1, "lb1, authentication failed: the node has a different token");
    wait_for(2, "lb2, authentication failed: the node has a different token");
}

fn backend_token(stage: &mut Stage) {
    let bearer = format!("-H 'Authorization: Bearer {}'", token(stage, 1, "deploy.token", "d"));
    let ipvs = "virtual_server 198.51.100.100 80 {\n real_server 198.51.100.23 80 {\n }\n}\n";
    stage.start(&(config("api_listen 9112\n api_backend_token /run/deploy.token app") + ipvs));
    let servers = " server web1 198.51.100.21:80\n server web2 198.51.100.22:80\n\
                   backend billing\n server db1 198.51.100.21:81\n server db2 198.51.100.22:81\n";
    let _proxy = start_proxy_with(stage, "app", 80, servers);
    let get = |path: &str| curl(stage, &format!("{bearer} 'http://127.0.0.1:9112{path}'"));
    let post = |path: &str, body: &str| {
        let json = "-H 'Content-Type: application/json'";
        curl(stage, &format!("{bearer} {json} -d '{body}' http://127.0.0.1:9112{path}"))
    };
    for verb in ["drain", "disable", "weight", "enable"] {
        let path = format!("/v1/servers/{verb}");
        let response = post(&path, r#"{"server":"app/web1"}"#);
        assert!(response.ends_with("\n200"), "{response}");
        for body in [
            r#"{"server":"billing/db1"}"#,
            r#"{"server":"unknown/db1"}"#,
            r#"{"server":"198.51.100.21"}"#,
            r#"{"server":"198.51.100.21:80"}"#,
            r#"{"virtual_server":"all","real_server":"all"}"#,
        ] {
            assert!(post(&path, body).ends_with("\n403"), "{verb} {body}");
        }
    }
    for path in ["/v1/servers", "/v1/group/servers", "/v1/group/servers?server=app/web1"] {
        let list = get(path);
        assert!(list.ends_with("\n200") && list.contains("\"connections\":0"), "{list}");
        assert!(
            list.contains("web1") && !list.contains("billing") && !list.contains("100.23"),
            "{list}"
        );
    }
    let unknown = post("/v1/servers/drain", r#"{"server":"app/db1"}"#);
    assert!(unknown.ends_with("\n404") && !unknown.contains("billing"), "{unknown}");
    for path in [
        "/",
        "/metrics",
        "/v1/status",
        "/v1/requests",
        "/v1/requests/recent",
        "/v1/node",
        "/v1/journal",
        "/v1/servers?virtual_server=all",
        "/v1/group/servers?server=billing/db1",
    ] {
        assert!(get(path).ends_with("\n403"), "{path}");
    }
    for path in [
        "/v1/reload",
        "/v1/instances/A/handover",
        "/v1/ipvs/retry",
        "/v1/group/exchange",
        "/v1/group/forward",
    ] {
        assert!(post(path, "{}").ends_with("\n403"), "{path}");
    }
    let timeline = || call_api(stage, "GET", "/v1/timeline", "").1;
    until_has("with the token deploy.token", timeline);
}
