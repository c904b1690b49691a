//! The old master's own traffic to the addresses that it drains: what is new goes to the new master.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use e2e::Outcome;
use socket2::{Domain, Socket, Type};

use crate::handover::client::Protocol;
use crate::handover::origin::LOCAL_PORT;
use crate::handover::site::{ADDRESSES, Setup, Site};

const TIMEOUT: Duration = Duration::from_secs(20);
const CLOSED_PORT: u16 = 7001;

/// Programs on the old master connect to the addresses, before and during the drain.
pub(crate) fn from_the_old_master(setup: Setup) -> Outcome {
    let site = Site::start(setup)?;
    let mut old = Vec::new();
    for (address, own) in ADDRESSES.into_iter().zip(own_addresses()?) {
        for source in [None, Some(address), Some(own)] {
            old.push(connect(&site, 1, source, (address, LOCAL_PORT))?);
        }
    }
    expect_served(&old, 1)?;
    hand_over(&site)?;
    let mut new = Vec::new();
    for level in 0..=2 {
        reset_network(&site, level)?;
        for address in ADDRESSES {
            new.push(connect(&site, 1, None, (address, LOCAL_PORT))?);
            exchange_datagrams(&site, address)?;
        }
        expect_served(&new, 2)?;
        expect_served(&old, 1)?;
    }
    site.run(1, "upgrade")?.assert_exit(0, &[]);
    site.until("the drain is resumed", || {
        let routes = site.node(1).command("ip -6 route show table local");
        routes.is_ok_and(|it| it.contains(&ADDRESSES[1].to_string()))
    })?;
    expect_served(&new, 2)?;
    expect_served(&old, 1)?;
    drop(old);
    site.wait_released(1)?;
    expect_served(&new, 2)
}

/// The new master connects to the old one, with the addresses as its source.
pub(crate) fn from_the_new_master(setup: Setup) -> Outcome {
    let site = Site::start(setup)?;
    let mut old = site.open(&[Protocol::Local], 1)?;
    hand_over(&site)?;
    let mut new = Vec::new();
    for level in 0..=2 {
        for (address, own) in ADDRESSES.into_iter().zip(own_addresses()?) {
            reset_network(&site, level)?;
            new.push(connect(&site, 2, Some(address), (own, LOCAL_PORT))?);
            let refused = connect(&site, 2, Some(address), (own, CLOSED_PORT));
            assert_eq!(refused.err().map(|it| it.kind()), Some(ErrorKind::ConnectionRefused));
        }
        expect_served(&new, 1)?;
    }
    site.expect_one_owner(2, &mut old, 1)?;
    drop(old);
    site.wait_released(1)?;
    expect_served(&new, 1)
}

/// Hands over to lb2, and waits until the addresses have left lb1's interface.
fn hand_over(site: &Site) -> Outcome {
    site.hand_over(1, "", 2)?;
    Ok(site.until("the addresses leave lb1", || {
        let listed = site.node(1).command("ip address");
        listed.is_ok_and(|text| !ADDRESSES.iter().any(|it| text.contains(&format!("{it}/"))))
    })?)
}

/// The addresses of lb1, in the order of [`ADDRESSES`].
fn own_addresses() -> Outcome<[IpAddr; 2]> {
    Ok(["198.51.100.1".parse()?, "2001:db8::1".parse()?])
}

/// Sets `rp_filter` on lb1, and makes both nodes resolve their neighbours again.
fn reset_network(site: &Site, rp_filter: u8) -> Outcome {
    let key = "/proc/sys/net/ipv4/conf/eth0/rp_filter";
    site.node(1).run(move || std::fs::write(key, rp_filter.to_string()))?;
    for number in [1, 2] {
        site.node(number).command("ip neigh flush all")?;
    }
    Ok(())
}

fn connect(
    site: &Site,
    number: usize,
    source: Option<IpAddr>,
    destination: (IpAddr, u16),
) -> io::Result<TcpStream> {
    let destination = SocketAddr::from(destination);
    let domain = Domain::for_address(destination);
    let socket = site.node(number).run(move || Socket::new(domain, Type::STREAM, None))?;
    if let Some(source) = source {
        socket.bind(&SocketAddr::new(source, 0).into())?;
    }
    socket.connect_timeout(&destination.into(), TIMEOUT).map_err(|error| {
        io::Error::new(error.kind(), format!("lb{number} to {destination}: {error}"))
    })?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    Ok(socket.into())
}

/// Checks that node `number` serves all connections, with requests that are larger than the MTU of `lo`.
fn expect_served(connections: &[TcpStream], number: u8) -> Outcome {
    let request = [vec![b'.'; 1 << 18], vec![b'?']].concat();
    connections.iter().try_for_each(|mut stream| {
        let mut digit = [0];
        match stream.write_all(&request).and_then(|()| stream.read_exact(&mut digit)) {
            Ok(()) if digit == [b'0' + number] => Ok(()),
            other => Err(format!("{stream:?}: {other:?} {digit:?}, not lb{number}").into()),
        }
    })
}

/// Sends a datagram that needs fragments from lb1 to the address on lb2, and back.
fn exchange_datagrams(site: &Site, address: IpAddr) -> Outcome {
    let any = if address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let client = site.node(1).run(move || UdpSocket::bind(any))?;
    let server = site.node(2).run(move || UdpSocket::bind((address, 0)))?;
    let (mut datagram, mut destination) = ([0; 4000], server.local_addr()?);
    for (sender, receiver) in [(&client, &server), (&server, &client)] {
        sender.send_to(&datagram, destination)?;
        receiver.set_read_timeout(Some(TIMEOUT))?;
        let received = receiver.recv_from(&mut datagram);
        (_, destination) = received.map_err(|error| format!("UDP to {destination}: {error}"))?;
    }
    Ok(())
}
