//! The addresses that servers get from a state file.

use std::net::IpAddr;

use haproxy_cfg::model::server::{Host, Server};

use super::*;

/// Name servers may be unreachable when the proxy restarts.
#[test]
fn servers_start_with_their_saved_addresses() {
    let state = "1\n# header\n\
        2 b 1 one 198.51.100.1 2 0 1 1 9 1 0 2 0 0 0 0 one.invalid 80 - 0 0 - - 0\n\
        2 b 2 two 198.51.100.2 2 0 1 1 9 1 0 2 0 0 0 0 old.invalid 80 - 0 0 - - 0\n\
        2 b 3 s1 198.51.100.3 2 0 1 1 9 1 0 2 0 0 0 0 s.invalid 80 - 0 0 - - 0\n\
        2 b 4 s3 198.51.100.4 2 0 1 1 9 1 0 2 0 0 0 0 s.invalid 80 - 0 0 - - 0\n\
        2 b 5 v1 198.51.100.5 2 0 1 1 9 1 0 2 0 0 0 0 c.invalid 80 _http._tcp.invalid 0 0 - - 0\n";
    let text = "global\n server-state-file state\nresolvers r\n nameserver n 198.51.100.53:53\n\
        defaults\n mode http\n timeout connect 1s\n timeout server 1s\n load-server-state-from-file global\n\
        backend b\n server one one.invalid:80\n server two two.invalid:80 resolvers r\n\
         server-template s 1-3 s.invalid:80 resolvers r\n server-template v 2 _http._tcp.invalid resolvers r\n\
         server late one.invalid:80 resolvers r init-addr none\n";
    let files = Memory::new().with("a.cfg", text).with("state", state);
    let loaded = load(&[PathBuf::from("a.cfg")], &Options::default(), &files);
    let config = loaded.config.as_ref().unwrap_or_else(|| panic!("{}", loaded.lines(1)));
    let addresses: Vec<_> = config.proxies[0].servers.iter().map(last_octet).collect();
    assert_eq!(addresses, [1, 0, 3, 0, 4, 5, 0, 0]);
}

#[test]
fn servers_missing_from_the_state_file_are_resolved() {
    let state = "1\n2 b 1 t1 198.51.100.1 2 0 1 1 9 1 0 2 0 0 0 0 t.invalid 80 - 0 0 - - 0\n";
    let backend = "load-server-state-from-file global\n\
        server-template t 1-3 t.invalid:80 init-addr last,198.51.100.9\n";
    assert_eq!(last_octets(backend, state), [1, 9, 9]);
}

#[test]
fn the_state_file_may_be_named_below_the_servers() {
    let state = "1\n2 b 1 s 198.51.100.1 2 0 1 1 9 1 0 2 0 0 0 0 s.invalid 80 - 0 0 - - 0\n";
    for scope in ["global", "local\nserver-state-file-name state"] {
        let backend = format!("server s s.invalid:80\nload-server-state-from-file {scope}\n");
        assert_eq!(last_octets(&backend, state), [1], "{scope}");
    }
}

/// The last octet of each server's address, in a backend with these lines.
fn last_octets(backend: &str, state: &str) -> Vec<u8> {
    let text = format!("global\n server-state-file state\nbackend b\n{backend}");
    let files = Memory::new().with("a.cfg", text).with("state", state);
    let loaded = load(&[PathBuf::from("a.cfg")], &Options::default(), &files);
    let config = loaded.config.as_ref().unwrap_or_else(|| panic!("{}", loaded.lines(1)));
    config.proxies[0].servers.iter().map(last_octet).collect()
}

/// The last octet of a server's resolved address; 0 if it is unresolved.
fn last_octet(server: &Arc<Server>) -> u8 {
    match &server.address.host {
        Host::Name(_, Some(IpAddr::V4(ip))) => ip.octets()[3],
        _ => 0,
    }
}
