//! Connections to servers whose responses go to a virtual IP: they are kept with their clients.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use e2e::Outcome;
use lab::cluster::LIMIT;

use crate::handover::client::Protocol;
use crate::handover::site::{ADDRESSES, Setup, Site};

fn connect(site: &Site, port: u16) -> Outcome<TcpStream> {
    let stream = site.lab().client().run(move || TcpStream::connect((ADDRESSES[0], port)))?;
    stream.set_read_timeout(Some(LIMIT))?;
    Ok(stream)
}

/// Returns the server's response.
fn exchange(mut stream: &TcpStream) -> Outcome<u8> {
    let mut response = [0];
    stream.write_all(b"?")?;
    stream.read_exact(&mut response)?;
    Ok(response[0] - b'0')
}

pub(crate) fn from_the_virtual_ip() -> Outcome {
    let proxy = "listen tcp\n bind :5002\n source 198.51.100.100\n server origin 198.51.100.9:8000\n\
                 listen http\n mode http\n bind :5003\n source 198.51.100.100\n \
                 option idle-close-on-response\n server origin 198.51.100.9:8080\n";
    let site = Site::start(Setup { proxy, ..Setup::PAIR })?;
    let (old, mut idle) = (connect(&site, 5002)?, connect(&site, 5003)?);
    assert_eq!(exchange(&old)?, 100);
    site.hand_over(1, "", 2)?;
    assert_eq!([exchange(&old)?, exchange(&connect(&site, 5002)?)?], [100, 100]);

    // The old master opens this connection to the server during the drain.
    idle.write_all(b"GET / HTTP/1.1\r\nhost: site\r\n\r\n")?;
    let mut status = [0; 12];
    idle.read_exact(&mut status)?;
    assert_eq!(&status, b"HTTP/1.1 200");
    assert_eq!(exchange(&old)?, 100);
    Ok(())
}

/// The third machine is the server, and the virtual IP is its gateway to the client.
pub(crate) fn from_the_address_of_the_client() -> Outcome {
    let proxy =
        "listen tcp\n bind :5002\n source 0.0.0.0 usesrc clientip\n server n3 198.51.100.3:7000\n";
    let (mut site, daemon) =
        (Site::build(Setup { nodes: 3, proxy, ..Setup::PAIR })?, e2e::standfast()?);
    site.node(3).command("ip route add 198.51.100.9 via 198.51.100.100")?;
    for number in [1, 2] {
        site.node(number).shell(
            "nft 'add table ip t; add chain ip t p { type filter hook prerouting priority -150; }; \
             add rule ip t p meta l4proto tcp socket transparent 1 meta mark set 1' && \
             ip rule add fwmark 1 lookup 100 && ip route add local 0.0.0.0/0 dev lo table 100",
        )?;
        site.start_daemon(number, &daemon)?;
    }
    site.wait_backup(2, 1)?;
    let old = connect(&site, 5002)?;
    assert_eq!(exchange(&old)?, 3);
    site.hand_over(1, "", 2)?;
    let new = connect(&site, 5002)?;
    assert_eq!([exchange(&old)?, exchange(&new)?], [3, 3]);
    site.wait_listed(2)?;
    assert_eq!([exchange(&old)?, exchange(&new)?], [3, 3]);
    drop(old);
    site.wait_released(1)
}

/// Linux prefers the IPv6 address that was added last as the source of new connections, unless it is deprecated.
pub(crate) fn not_from_an_address_that_is_leaving() -> Outcome {
    let (mut site, daemon) = (Site::build(Setup::PAIR)?, e2e::standfast()?);
    site.start_daemon(1, &daemon)?;
    site.wait_master(1, Default::default())?;
    let mut old = site.open(&[Protocol::Tcp], 1)?;
    // The handover finds no successor, so the address stays.
    let script = "ip -6 monitor address >/run/changes & \
                  for _ in 1 2 3 4 5; do /run/lab/standfast handover WEB --force >&2; \
                  grep -q deprecated /run/changes && break; done; kill $!; cat /run/changes";
    let changes = site.node(1).shell(script)?;
    assert!(changes.contains("2001:db8::100/64 scope global nodad deprecated"), "{changes}");
    assert!(!changes.contains("Deleted"), "{changes}");
    site.until("the address is a source again", || {
        site.node(1)
            .command("ip -6 route get 2001:db8::9")
            .is_ok_and(|it| it.contains("src 2001:db8::100"))
    })?;
    site.expect_served(&mut old, 1)
}
