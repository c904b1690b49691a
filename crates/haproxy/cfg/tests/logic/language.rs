//! Parsing and findings of haproxy.cfg.

mod addresses;
mod no_effect;
mod numbers;
mod order;
mod overdue;
mod state_file;
mod templates;
mod unset;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use haproxy_cfg::model::Proxy;
use haproxy_cfg::model::bind::Endpoint;
use haproxy_cfg::model::check::{CheckKind, StepAction};
use haproxy_cfg::model::proxy::Mode;
use haproxy_cfg::{Loaded, Memory, Options, Verdict, load};

fn read(text: &str) -> Loaded {
    read_verbatim(&format!("{text}\n"))
}

fn read_verbatim(text: &str) -> Loaded {
    let environment =
        Memory::new().with("a.cfg", text).with_variable("PORT", "8080").with_user("www", 33);
    load(&[PathBuf::from("a.cfg")], &Options::default(), &environment)
}

/// The proxy that these lines define. They must be valid.
fn listen(lines: &str) -> Arc<Proxy> {
    let loaded = read(&format!("listen a\n mode http\n bind :80\n {lines}"));
    let config = loaded.config.as_ref().unwrap_or_else(|| panic!("{}", loaded.lines(1)));
    Arc::clone(&config.proxies[0])
}

#[test]
fn quic_cc_algo_accepts_a_window() {
    listen("bind :81 quic-cc-algo cubic(1m)");
    assert!(read("listen a\n bind :81 quic-cc-algo cubix(1m)").config.is_none());
}

#[test]
fn h1_case_adjust_cannot_rename_a_header() {
    for (to, is_valid) in [("Content-Length", true), ("Content-Length:", false)] {
        let pair = format!("content-length {to}");
        for line in [&format!("h1-case-adjust {pair}"), "h1-case-adjust-file names"] {
            let files = Memory::new().with("a.cfg", format!("global\n {line}\n"));
            let files = files.with("names", format!("# a b\n{pair}\n"));
            let loaded = load(&["a.cfg".into()], &Options::default(), &files);
            assert_eq!(loaded.config.is_some(), is_valid, "{line}: {to}");
        }
    }
}

#[test]
fn empty_compression_lists_are_rejected() {
    for rest in ["type", "type \"$UNSET\"", "algo", "algo \"$UNSET\""] {
        assert!(read(&format!("backend a\n compression {rest}")).config.is_none(), "{rest}");
    }
}

#[test]
fn setcap_list_ends_at_a_space() {
    let config = read("global\n setcap cap_net_raw, cap_sys_admin").config.unwrap();
    assert_eq!(config.global.capabilities.len(), 1);
}

#[test]
fn log_forward_accepts_maxconn_0_and_the_ocsp_proxy_needs_no_port() {
    let text = "global\n ocsp-update.httpproxy 192.0.2.1\nlog-forward a\n dgram-bind :514\n maxconn 0\n log stdout local0";
    let config = read(text).config.unwrap();
    assert_eq!(config.forwards[0].connections, 0);
    assert_eq!(config.global.tls.ocsp.proxy.unwrap().port(), 80);
}

#[test]
fn a_socket_type_prefix_needs_no_family() {
    use haproxy_cfg::model::log::Sink;
    let to = "192.0.2.1:514".parse().unwrap();
    for (address, sink) in [
        ("stream+192.0.2.1", Sink::Tcp(to, false, None)),
        ("stream+ipv4@192.0.2.1:514", Sink::Tcp(to, false, None)),
        ("dgram+192.0.2.1:514", Sink::Udp(to)),
        ("stream+/run/log", Sink::UnixStream("/run/log".into(), false)),
        ("dgram+/run/log", Sink::Unix("/run/log".into())),
        ("dgram+fd@1", Sink::Descriptor(1)),
    ] {
        let config = read(&format!("global\n log {address} local0")).config.unwrap();
        assert_eq!(config.global.logs[0].sink, sink);
    }
}

#[test]
fn a_typical_file_is_parsed_into_the_model() {
    let loaded = read(
        "global\n maxconn 4000\n user www\ndefaults base\n mode http\n timeout client 1m\n \
         timeout connect 5s\n timeout server 1m\n retries 2\ndefaults more from base\n retries 5\n\
         frontend web from base\n bind :80,\"127.0.0.1:${PORT}-8082\"\n \
         use_backend api if { path_beg /api/ }\n default_backend api\nbackend api\n \
         option httpchk GET /up\n http-check send hdr Host www\n default-server check inter 3s\n \
         server s1 198.51.100.1:80\n server s2 198.51.100.2:80 weight 5 backup\n",
    );
    assert_eq!(loaded.lines(1), "");
    assert_eq!(loaded.verdict(), Verdict::Valid);
    let config = loaded.config.unwrap();
    assert_eq!((config.global.maxconn, config.global.uid), (Some(4000), Some(33)));
    let (web, api) = (&config.proxies[0], &config.proxies[1]);
    let ports = web.binds[0].endpoints.iter().map(port);
    assert_eq!(ports.collect::<Vec<_>>(), [80, 8080, 8081, 8082]);
    assert_eq!((web.mode, web.retries, web.default_backend), (Mode::Http, 2, Some(1)));
    // Without `from`, the last `defaults` section applies.
    assert_eq!((api.retries, api.id, api.servers.len()), (5, 3, 2));
    assert_eq!(api.servers[0].check.interval, Duration::from_secs(3));
    assert_eq!((api.servers[1].weight, api.servers[1].id, api.servers[1].backup), (5, 2, true));
    let CheckKind::Http(steps) = &api.checks.kind else { panic!("{:?}", api.checks) };
    let StepAction::Request(request) = &steps[0].action else { panic!("{steps:?}") };
    assert_eq!((request.method.as_str(), request.headers.len()), ("GET", 1));
}

#[test]
fn addresses_expand_variables_that_the_file_sets() {
    let loaded = read(
        "global\n setenv DB 198.51.100.7\n presetenv PORT 9999\n presetenv OTHER 8081\n\
         defaults\n timeout client 1m\n timeout connect 5s\n timeout server 1m\n\
         listen a\n bind :$PORT\n bind :$OTHER\n server s $DB:3306\n",
    );
    let config = loaded.config.as_ref().unwrap_or_else(|| panic!("{}", loaded.lines(1)));
    let binds = config.proxies[0].binds.iter().flat_map(|bind| &bind.endpoints);
    let addresses: Vec<_> = binds.map(port).collect();
    assert_eq!(addresses, [8080, 8081], "presetenv does not override a set variable");
    let host = &config.proxies[0].servers[0].address.host;
    assert_eq!(format!("{host:?}"), "Ip(198.51.100.7)");
}

fn port(endpoint: &Endpoint) -> u16 {
    match endpoint {
        Endpoint::Ip(address) => address.port(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn messages_have_the_format_that_tools_parse() {
    let loaded = read(
        "global\n chrot /x\n 51degrees-data-file x\nfrontend a\n bind :80\n mode http\n timeout client 1s\n http-request deny if foo\n default_backend b\n",
    );
    let lines = loaded.lines(42);
    for part in [
        "[ALERT]    (42) : config : parsing [a.cfg:2] : unknown keyword 'chrot' in 'global' section; did you mean 'chroot' maybe ?\n",
        "parsing [a.cfg:8] : error detected while parsing an 'http-request deny' condition : no such ACL : 'foo'",
        "parsing [a.cfg:9] : Proxy 'a': unable to find required default_backend: 'b'",
        "[WARNING]  (42) : config : parsing [a.cfg:3] : '51degrees-data-file' has no effect here\n",
    ] {
        assert!(lines.contains(part), "{part}\nis not in\n{lines}");
    }
    assert_eq!(loaded.verdict().exit_code(), 1);
}

#[test]
fn no_listener_has_its_own_verdict() {
    let text = "backend b\n option httplog\n timeout connect 1s\n timeout server 1s\n server s 198.51.100.1:80";
    let loaded = read(text);
    assert_eq!(loaded.verdict().exit_code(), 2);
    assert!(
        loaded.lines(1).contains("backend 'b' : 'option httplog' directive is ignored in backends")
    );
}

/// A `balance` line disables `dispatch`, even if it is inherited.
#[test]
fn an_inherited_balance_overrides_dispatch() {
    let dispatches = |defaults: &str| {
        let text = format!("defaults\n {defaults}\nlisten a\n bind :81\n dispatch 198.51.100.1:80");
        read(&text).config.expect("a configuration").proxies[0].dispatch.is_some()
    };
    assert_eq!((dispatches(""), dispatches("balance roundrobin")), (true, false));
}

#[test]
fn servers_inherit_no_tls_tickets_from_global() {
    let loaded = read(
        "global\n ssl-default-server-options no-tls-tickets\nlisten a\n bind :81\n default-server ssl verify none\n \
         server s 198.51.100.1:443\n server t 198.51.100.2:443 tls-tickets",
    );
    let config = loaded.config.expect("a configuration");
    let servers = config.proxies[0].servers.iter();
    let refuse: Vec<_> = servers.map(|it| it.tls.as_ref().expect("TLS").no_tickets).collect();
    assert_eq!(refuse, [true, false]);
}

#[test]
fn servers_with_the_same_name_are_renamed_by_id() {
    let proxy = listen(
        "server s 198.51.100.1:80\n server s 198.51.100.2:80 id 5\n server s 198.51.100.3:80 id 7\n \
         server s.7 198.51.100.4:80",
    );
    let names: Vec<_> = proxy.servers.iter().map(|it| &*it.name).collect();
    assert_eq!(names, ["s", "s.5", "s.7.7", "s.7"]);
    let twice = read("listen a\n bind :80\n server s 198.51.100.1:80\n server s 198.51.100.2:80");
    assert!(twice.config.is_none());
}

#[test]
fn the_prometheus_service_requires_http() {
    listen("http-request use-service prometheus-exporter");
    let loaded = read("listen a\n bind :80\n tcp-request content use-service prometheus-exporter");
    assert!(loaded.config.is_none());
    assert!(loaded.lines(1).contains("use 'http-request use-service'"), "{}", loaded.lines(1));
}

#[test]
fn buffer_size_0_means_the_system_default() {
    let loaded = read(
        "global\n tune.rcvbuf.client 0\n tune.sndbuf.client 0\n tune.rcvbuf.server 0\n tune.sndbuf.server 0\n \
         max-spread-checks 0\nlisten a\n bind :81\n",
    );
    let config = loaded.config.expect("a configuration");
    let tune = &config.global.tune;
    let sizes = [tune.client_receive, tune.client_send, tune.server_receive, tune.server_send];
    assert_eq!((sizes, config.global.max_spread_checks), ([None; 4], None));
}

#[test]
fn unusual_arguments_that_haproxy_accepts_are_valid() {
    for line in [
        "capture request header Host len 0",
        "capture response header Server len 0",
        "capture cookie id len 0",
        "balance random()",
        "option redispatch yes",
        "email-alert myhostname a b",
        "option httpchk\n http-check expect status 200,",
        "option tcp-check\n tcp-check comment two words",
        "option smtpchk ehlo a",
        "clitcpka-idle 5 s",
        "global\n tune.http.logurilen 0\n tune.http.cookielen 0",
        "server s 198.51.100.1:80 init-addr \"\" resolve-opts allow-dup-ip,",
        "resolvers r\n resolve_retries 0\n hold valid 10 s\n nameserver a tcp@198.51.100.1:53 maxconn 5",
    ] {
        let loaded = read(&format!("listen a\n mode http\n bind :81\n {line}"));
        assert!(loaded.config.is_some(), "{}", loaded.lines(1));
    }
}

#[test]
fn a_file_with_only_log_forward_or_peers_is_valid() {
    let peers =
        "peers p\n bind :1024\n server a\n server b 198.51.100.2:1024\n table t type ip size 9";
    let logs = "log-forward l\n dgram-bind :514\n log 198.51.100.9:514 local0";
    let options = Options { local_peer: Some("a".to_owned()), ..Options::default() };
    for text in [peers, logs] {
        let files = Memory::new().with("a.cfg", format!("{text}\n"));
        let loaded = load(&[PathBuf::from("a.cfg")], &options, &files);
        assert_eq!((loaded.lines(1).as_str(), loaded.verdict()), ("", Verdict::Valid));
    }
}

/// The same file may be on both nodes, and be checked on a third machine.
#[test]
fn peers_without_an_address_are_valid() {
    let loaded = read(
        "peers p\n bind :1024\n server a\n server b\nfrontend f\n mode http\n bind :80\n timeout client 1s",
    );
    assert_eq!(loaded.verdict(), Verdict::Valid);
    assert!(loaded.lines(1).contains("Removing incomplete section 'peers p'"));
}

#[test]
fn a_truncated_file_is_rejected() {
    let text = "defaults\n timeout connect 1s\n timeout client 1s\n timeout server 1s\n\
                listen a\n bind :80\n server s 198.51.100.1:80 maxconn 1";
    assert_eq!(read(text).verdict(), Verdict::Valid);
    for end in ["", "\n ", "\n# comment"] {
        let loaded = read_verbatim(&format!("{text}{end}"));
        assert_eq!(loaded.verdict().exit_code(), 1);
        assert!(
            loaded.lines(1).contains("Missing LF on last line, file might have been truncated")
        );
    }
}

#[test]
fn conditions_use_variables_that_the_file_sets() {
    let loaded = read(
        "global\n setenv NAME x\n.if defined(NAME) && !streq(\"$NAME\",y)\n node \"$NAME\"\n.else\n \
         nonsense\n.endif\nlisten l\n bind :1\n timeout client 1s\n no option dontlognull\n no option httplog\n",
    );
    let lines = loaded.lines(1);
    assert_eq!(lines.lines().count(), 2, "{lines}");
    assert!(lines.contains("negation/default is not supported for option 'httplog'"), "{lines}");
    let config = read("global\n setenv NAME x\nlisten l\n bind :1").config.unwrap();
    assert_eq!(config.environment.value("NAME", || None).as_deref(), Some("x"));
}

#[test]
fn removed_keywords_work_or_name_their_replacement() {
    let loaded = read("listen l :80\n mode http\n clitimeout 5000\n reqadd X-A:\\ b\n");
    assert_eq!(loaded.verdict(), Verdict::Valid, "{}", loaded.lines(1));
    let proxy = &loaded.config.as_ref().unwrap().proxies[0];
    assert_eq!((proxy.binds.len(), proxy.request_rules.len()), (1, 1));
    assert_eq!(proxy.timeouts.client, Some(Duration::from_secs(5)));
    let old = read("listen l\n bind :80\n reqrep a b\n").lines(1);
    assert!(old.contains("Use 'http-request replace-path'"), "{old}");
}

/// The runtime API numbers the lists, so each must appear once.
#[test]
fn each_pattern_list_appears_once() {
    let loaded = read(
        "listen l\n bind :80\n mode http\n timeout client 1s\n acl a path /x\n http-request deny if a { src 192.0.2.1 }\n",
    );
    assert_eq!(loaded.config.unwrap().lists.len(), 2);
}

/// Loading terminates for every prefix of a file full of unusual syntax.
#[test]
fn truncated_files_neither_crash_nor_hang() {
    let text = "global\n log stdout format raw local0\n.if version_atleast(2.6)\n.endif\nuserlist u\n user a password b groups c\n\
                defaults\n mode http\n option forwardfor except 127.0.0.0/8\nfrontend f\n bind unix@/x,:1-3 ssl crt \"a b\"\n \
                http-request set-var(txn.x) src,ipmask(24) if { src 1.2.3.4 } !TRUE\n stick-table type ip size 1m store gpc_rate(2,1m)\n\
                backend b\n balance hdr(x) use_domain_only\n cookie S insert maxidle 3m\n server-template s 1-3 [::1]:+5 track b/s1\n \
                http-check expect ! rstatus ^5 comment \"x\\x41\"\n";
    for end in 0..=text.len() {
        let loaded = read(&text[..end]);
        assert!(loaded.lines(1).len() < 10_000);
    }
}

#[test]
fn an_unused_acl_is_advice_and_not_in_haproxy_output() {
    let unused = |text: &str| {
        let text = format!(
            "defaults\n mode http\n timeout client 1s\n timeout connect 1s\n timeout server 1s\n\
             frontend f\n bind :80\n acl a path /a\n acl a path /b\n acl b path /c\n{text}\n"
        );
        let loaded = read(&text);
        assert_eq!(loaded.lines(1), "");
        let messages = loaded.findings.into_iter().map(|it| it.message);
        messages.collect::<Vec<_>>()
    };
    assert_eq!(unused(" http-request deny if a"), ["no rule uses the ACL 'b'"]);
    assert_eq!(unused(" http-request deny if a !b"), [""; 0]);
}

/// SRV records supply a port, so only a server with an IP address can lack one.
#[test]
fn a_checked_server_needs_a_port_if_it_is_an_address() {
    let lines = |server: &str| {
        let resolvers = "resolvers r\n nameserver n 192.0.2.1:53\n";
        let times = "timeout client 1s\n timeout connect 1s\n timeout server 1s\n";
        read(&format!("{resolvers}listen l\n bind :80\n {times} {server}\n")).lines(1)
    };
    assert!(lines("server s 198.51.100.1 check").contains("neither service port nor check port"));
    for named in ["server s _http._tcp.a.example", "server-template s 2 _http._tcp.a.example"] {
        assert_eq!(lines(&format!("{named} check resolvers r init-addr none")), "");
    }
}

#[test]
fn connection_and_session_rules_cannot_read_the_payload() {
    let rule = |rule: &str| {
        let start = "listen l\n mode http\n bind :1\n timeout client 1s\n timeout server 1s\n \
                     timeout connect 1s\n";
        read(&format!("{start} {rule}\n")).lines(1)
    };
    let never = "'if HTTP' never matches";
    assert!(rule("tcp-request connection reject if HTTP").contains(never));
    assert!(!rule("tcp-request content reject if HTTP").contains(never));
    assert_eq!(rule("tcp-request session reject if WAIT_END"), "");
    assert!(rule("http-response deny if { hdr(host) a }").contains("never matches"));
    assert!(rule("tcp-request session set-var(sess.a) req.len").contains("reads the payload"));
}

#[test]
fn a_match_method_that_a_converter_cancels_is_reported() {
    let is_reported = |acl: &str| {
        let loaded = read(&format!("listen l\n mode http\n http-request deny if {{ {acl} /a }}"));
        loaded.findings.iter().any(|it| it.message.contains("compares the whole string"))
    };
    assert!(is_reported("path_beg,url_dec"));
    assert!(
        !is_reported("path_beg")
            && !is_reported("path,url_dec")
            && !is_reported("path_beg,lower -m beg")
    );
}

#[test]
fn a_204_response_may_not_have_a_body() {
    let start = "frontend f\n mode http\n bind :1\n timeout client 1s\n http-request return status";
    let lines = read(&format!("{start} 204 content-type text/plain string x\n")).lines(1);
    assert!(lines.contains("no body expected for 204 responses"), "{lines}");
    assert_eq!(read(&format!("{start} 204\n")).lines(1), "");
}

#[test]
fn acme_certificates_need_no_file_yet() {
    let file = |body: &str| {
        read(&format!(
            "global\n expose-experimental-directives\n crt-base /c\ndefaults\n mode http\n \
             timeout client 1m\n timeout connect 5s\n timeout server 1m\n{body}"
        ))
    };
    let loaded = file(
        "acme LE\n directory https://ca.example/dir\n challenge HTTP-01\n keytype RSA\n bits 2048\n \
         map virt@acme\ncrt-store web\n load crt a.pem alias a acme LE domains \"a.example,b.example\"\n\
         frontend f\n bind :80\n http-request return status 200 if { path,map(virt@acme) -m found }\n \
         bind :443 ssl crt @web/a crt /c/a.pem crt b.pem acme LE ips 192.0.2.1\n",
    );
    assert_eq!(loaded.lines(1), "");
    let config = loaded.config.unwrap();
    let names = |at: usize| {
        let managed = &config.managed[at];
        (managed.name.to_str().unwrap(), managed.file.to_str().unwrap(), managed.subjects.len())
    };
    assert_eq!((names(0), names(1)), (("@web/a", "/c/a.pem", 2), ("/c/b.pem", "/c/b.pem", 1)));
    assert_eq!(config.acme_cas[0].account_file.to_str(), Some("/c/LE.account.key"));
    let tls = config.proxies[0].binds[1].tls.as_ref().unwrap();
    assert!(tls.certificates.iter().all(|it| it.pem.is_empty() && it.managed.is_some()));

    let bind = "frontend f\n bind :443 ssl crt a.pem acme LE domains";
    let section = "acme LE\n directory https://ca.example/dir\n";
    for (text, expected) in [
        (format!("{bind} a.example\n"), "no 'LE' section exists"),
        (format!("{section}{bind} *.a.example\n"), "needs 'challenge dns-01'"),
        (format!("{section}{bind} a.example crt a.pem acme LE domains b\n"), "has conflicting"),
        (format!("{section}{}", bind.replace("domains", "\n")), "no 'domains'"),
        ("acme LE\n contact a@b.example\n".to_owned(), "No directory defined"),
    ] {
        let lines = file(&text).lines(1);
        assert!(lines.contains(expected), "{text}{lines}");
    }
}

#[test]
fn quic_needs_mode_http_and_its_own_bind_line() {
    let check = |mode: &str, global: &str, bind: &str| {
        let text = format!(
            "global\n{global}\ndefaults\n mode {mode}\n timeout client 1m\n timeout connect 5s\n \
             timeout server 1m\nlisten a\n bind {bind}\n server s 198.51.100.1:80\n"
        );
        let pem = "-----BEGIN CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----\n";
        let environment = Memory::new().with("a.cfg", text.as_str()).with("site.pem", pem);
        let loaded = load(&[PathBuf::from("a.cfg")], &Options::default(), &environment);
        let binds = loaded.config.as_ref().map(|config| config.proxies[0].binds.len());
        (loaded.lines(1), binds)
    };
    let good = "quic4@:443 crt site.pem alpn h3 quic-cc-algo bbr quic-force-retry";
    if !cfg!(feature = "http3") {
        return assert!(check("http", "", good).0.contains("built without HTTP/3"));
    }
    assert_eq!(check("http", "", good), (String::new(), Some(1)));
    assert_eq!(check("http", " no-quic", good), (String::new(), Some(0)));
    for (mode, bind, part) in [
        ("http", ":443,quic4@:443 ssl crt site.pem", "need a 'bind' line of their own"),
        ("http", "quic4@:443 crt site.pem alpn h2", "use 'alpn h3'"),
        ("http", "quic4@:443 crt site.pem accept-proxy", "not supported with QUIC"),
        ("http", "quic4@:443", "no SSL certificate specified"),
        ("http", "quic4@:443 crt site.pem quic-cc-algo x", "quic-cc-algo"),
        ("tcp", good, "QUIC addresses need 'mode http'"),
    ] {
        let (lines, _) = check(mode, "", bind);
        assert!(lines.contains("[ALERT]") && lines.contains(part), "{bind}: {lines}");
    }
}

#[test]
fn storing_a_counter_and_its_alias_is_rejected() {
    let table = |store| {
        let loaded = read(&format!("backend b\n stick-table type ip size 1k store {store}\n"));
        loaded.lines(1)
    };
    let expected = "'gpc0' is an alias for an element of 'gpc'";
    for (store, is_rejected) in [("gpc(2),gpt0", false), ("gpc0,gpc(2)", true)] {
        let lines = table(store);
        assert_eq!(lines.contains(expected), is_rejected, "{lines}");
    }
}

#[test]
fn default_resolvers_and_packaged_error_pages_are_optional() {
    let text = "defaults\n mode http\n timeout client 1m\n timeout connect 5s\n timeout server 1m\n \
                errorfile 503 /etc/haproxy/errors/503.http\nlisten a\n bind :80\n \
                server s app.example.com:80 resolvers default init-addr none\n";
    let system = "search example.com\nnameserver 198.51.100.53\n";
    let read = |text: &str| {
        let environment = Memory::new().with("a.cfg", text).with("/etc/resolv.conf", system);
        load(&[PathBuf::from("a.cfg")], &Options::default(), &environment)
    };
    let loaded = read(text);
    assert!(loaded.lines(1).contains("the default page is sent"), "{}", loaded.lines(1));
    let config = loaded.config.unwrap();
    let [default] = &config.resolvers[..] else { panic!("{:?}", config.resolvers) };
    assert_eq!((default.name.as_str(), default.servers[0].address.port()), ("default", 53));
    let own = read(&format!("{text}resolvers default\n nameserver a 198.51.100.1:5353\n"));
    let ports = own
        .config
        .unwrap()
        .resolvers
        .iter()
        .map(|it| it.servers[0].address.port())
        .collect::<Vec<_>>();
    assert_eq!(ports, [5353]);
    let typo = read(&text.replace("503.http", "50x.http"));
    assert_eq!(typo.verdict(), Verdict::Invalid, "{}", typo.lines(1));
}

#[test]
fn a_capture_may_be_longer_than_any_message() {
    let proxy = listen(
        "declare capture request len 40000000\n capture request header a len 40000000\n \
         http-request capture req.body len 40000000",
    );
    assert_eq!(proxy.captured_request.len(), 3);
}

#[test]
fn legacy_and_short_spellings_are_accepted() {
    for line in [
        "tcp-request content accept if { req_rdp_cookie_cnt gt 0 } { req_rdp_cookie(mstshash) a }",
        "stick store src",
        "http-request sc-inc-gpc0",
        "http-request sc-set-gpt0 1",
    ] {
        listen(&format!("stick-table type ip size 1\n {line}"));
    }
}

#[test]
fn a_log_format_may_use_fetches_without_effect() {
    for fetch in ["ssl_fc_unique_id,hex", "ssl_bc_unique_id,hex"] {
        let loaded = read(&format!("listen a\n mode http\n bind :80\n log-format %[{fetch}]"));
        assert!(loaded.config.is_some(), "{}", loaded.lines(1));
        let name = fetch.split(',').next().expect("a name");
        assert!(no_effect::named(&loaded).iter().any(|(_, it)| it.starts_with(name)), "{name}");
    }
}

#[test]
fn unsupported_options_of_log_and_name_servers_are_reported() {
    for start in ["ring a\n server", "backend a\n mode log\n server", "resolvers a\n nameserver"] {
        for (name, value) in [("send-proxy", ""), ("socks4", "127.0.0.1:1080"), ("namespace", "n")]
        {
            let loaded = read(&format!("{start} s tcp@127.0.0.1:514 {name} {value}"));
            let is_named = no_effect::named(&loaded).iter().any(|(_, it)| it.starts_with(name));
            assert!(is_named, "{start} {name}");
        }
    }
}

#[test]
fn unsupported_options_of_peers_are_reported() {
    let loaded = read("peers a\n server s 127.0.0.1:1024 namespace n socks4 127.0.0.1:1080");
    let named: Vec<_> = no_effect::named(&loaded).into_iter().map(|(_, what)| what).collect();
    assert_eq!(named, ["namespace of a peer", "socks4 of a peer"]);
}

#[test]
fn mode_udp_rejects_settings_that_need_a_connection() {
    for line in [
        "bind :54 accept-netscaler-cip 1",
        "tcp-request connection expect-proxy layer4",
        "tcp-request connection expect-netscaler-cip layer4",
        "tcp-request content switch-mode http",
    ] {
        let loaded = read(&format!("listen a\n mode udp\n bind :53\n {line}"));
        assert!(loaded.config.is_none(), "{line}");
        assert!(loaded.lines(1).contains("is in 'mode udp', which does not support"), "{line}");
    }
}

#[test]
fn or_operator_needs_no_preceding_acl() {
    listen("http-request deny if or FALSE || || FALSE or");
    assert_eq!(read("backend a\n http-request deny if or or").verdict(), Verdict::Invalid);
}

#[test]
fn a_space_may_precede_a_converter_in_a_rule() {
    listen(
        "stick-table type ip size 1\n stick on src, ipmask(24) table a\n \
         http-request capture hdr(host), lower len 9 if TRUE",
    );
    listen("option tcp-check\n tcp-check set-var(check.a) str(A), lower");
}

#[test]
fn references_of_a_disabled_proxy_need_not_exist() {
    for line in [
        "server s gone.example.com:80",
        "server s 198.51.100.1:80 track gone/s",
        "server s 198.51.100.1 check",
        "server s 198.51.100.1:443 ssl",
        "option external-check",
        "use-server gone if TRUE",
        "http-request auth unless { http_auth(gone) }",
        "http-request cache-use gone",
        "stick on src table gone",
        "monitor fail if { nbsrv(gone) 0 }",
    ] {
        listen(&format!("{line}\n disabled"));
        let running = read(&format!("defaults\n disabled\nlisten a\nlisten b\n {line}\n enabled"));
        assert_eq!(running.verdict(), Verdict::Invalid, "{line}");
    }
}

#[test]
fn tcp_check_lines_are_inherited_only_with_their_option() {
    for (option, count) in [("option tcp-check", 1), ("option httpchk", 0), ("", 0)] {
        let text = format!("defaults\n {option}\n tcp-check send a\nbackend b\n option tcp-check");
        let config = read(&text).config.unwrap();
        let kind = &config.proxies[0].checks.kind;
        assert!(matches!(kind, CheckKind::Tcp(steps) if steps.len() == count), "{option}");
    }
}

#[test]
fn the_address_of_an_agent_has_no_port() {
    let proxy =
        listen("server s 198.51.100.1:80 agent-check agent-port 9 agent-addr 2001:db8::1:10");
    let agent = proxy.servers[0].check.agent.as_ref().unwrap();
    assert_eq!(agent.address, "2001:db8::1:10".parse().ok());
}

#[test]
fn the_status_of_a_check_may_be_in_lower_case() {
    let proxy = listen("option tcp-check\n tcp-check expect ok-status l7okc string a");
    let CheckKind::Tcp(steps) = &proxy.checks.kind else { panic!("not a TCP check") };
    let StepAction::Expect(expect) = &steps[0].action else { panic!("not an expect step") };
    assert_eq!(expect.statuses.0.as_deref(), Some("L7OKC"));
}

#[test]
fn a_stats_socket_may_have_several_addresses() {
    let config = read("global\n setenv A :9001\n stats socket :9000,$A").config.unwrap();
    assert_eq!(config.global.api[0].endpoints.iter().map(port).collect::<Vec<_>>(), [9000, 9001]);
}

#[test]
fn a_check_may_set_a_variable_of_its_session() {
    listen("option tcp-check\n tcp-check set-var(sess.a) int(1)");
}

#[test]
fn a_list_entry_ends_at_a_carriage_return() {
    let environment = Memory::new()
        .with("a.cfg", "backend a\n acl a path -f list\n")
        .with("list", "/a\r # note\n/b\r \n");
    let config = load(&["a.cfg".into()], &Options::default(), &environment).config.unwrap();
    let keys = config.lists[0].entries().map(|entry| entry.key.to_string());
    assert_eq!(keys.collect::<Vec<_>>(), ["/a", "/b"]);
}

#[test]
fn a_2_6_tcp_frontend_loses_stats_but_its_http_rules_are_not_reported_as_ignored() {
    let loaded = read(
        "global\n setenv STANDFAST_HAPROXY_VERSION 2.6\n\
         frontend a\n bind :81\n stats enable\n http-request deny\n default_backend b\nbackend b\n mode http",
    );
    let output = loaded.lines(1);
    assert!(
        output.contains("HAProxy 3.0 applies it") && !output.contains("rules ignored"),
        "{output}"
    );
    assert!(loaded.config.expect("a configuration").proxies[0].stats.is_none());
}

#[test]
fn use_server_needs_a_condition() {
    listen("server s 198.51.100.1:80\n use-server s if TRUE");
    let loaded = read("listen a\n bind :81\n server s 198.51.100.1:80\n use-server s");
    assert!(loaded.config.is_none());
}

#[test]
fn an_empty_word_does_not_drop_the_condition_of_a_rule() {
    for rule in ["use_backend a", "http-request allow"] {
        listen(&format!("{rule} if TRUE"));
        let loaded = read(&format!("listen a\n bind :81\n mode http\n {rule} '' if TRUE"));
        assert!(loaded.config.is_none(), "{rule}");
    }
}
