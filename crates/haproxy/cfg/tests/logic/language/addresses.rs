//! Addresses whose lookup needs a system call are requested only by a configuration that reads them.

use sample::Needs;

use super::read;

fn needs(lines: &str) -> Needs {
    let loaded = read(&format!(
        "fcgi-app app\n docroot /\nlisten a\n mode http\n bind :80\n server s 192.0.2.1:80\n {lines}"
    ));
    let config = loaded.config.unwrap_or_else(|| panic!("'{lines}' is refused"));
    config.needs & (Needs::DESTINATION | Needs::SERVER_SOURCE)
}

#[test]
fn a_typical_proxy_needs_no_address_lookup() {
    let lines = "log stdout local0\n option httplog\n option forwardfor\n server u unix@/run/u\n \
                 http-request deny if { src 192.0.2.2 }";
    assert_eq!(needs(lines), Needs::empty());
}

#[test]
fn every_use_of_the_destination_address_is_detected() {
    for lines in [
        "http-request deny if { dst 192.0.2.2 }",
        "http-request set-header a %[dst_port]",
        "use_backend a if { fc_dst_is_local }",
        "log stdout local0\n log-format %fi",
        "unique-id-format %fp",
        "log stdout local0",
        "option originalto",
        "option forwarded by",
        "use-fcgi-app app\n server t 192.0.2.1:9000 proto fcgi",
        "server t 192.0.2.1:80 send-proxy-v2",
        "server t 192.0.2.1",
        "server t 192.0.2.1:+1",
        "server t 0.0.0.0:80",
        "server t *:80",
        "server-template t 2 192.0.2.1",
        "backend b\n option transparent",
    ] {
        assert_eq!(needs(lines), Needs::DESTINATION, "{lines}");
    }
}

#[test]
fn every_use_of_the_server_side_source_address_is_detected() {
    for format in ["%bi", "%bp", "%[bc_src]", "%[bc_src_port]"] {
        let lines = format!("log stdout local0\n log-format {format}");
        assert_eq!(needs(&lines), Needs::SERVER_SOURCE, "{format}");
    }
}
