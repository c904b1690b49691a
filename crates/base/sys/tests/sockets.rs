//! Tests the raw sockets over veth pairs in a private network namespace.
//!
//! It has its own harness, because a process can enter a user namespace (to avoid needing root) only while it has a
//! single thread.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::process::{Command, ExitCode};
use std::time::{Duration, Instant};

use libtest_mimic::{Arguments, Trial};
use nix::poll::{PollFd, PollFlags, poll};
use nix::sched::{CloneFlags, unshare};
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, socket};
use standfast_sys as sys;
use sys::arp::{Frame, FrameSocket};
use sys::link_state::{Method, has_large_receive_offload, has_link};
use sys::sysctl;
use sys::vrrp_socket::{Packet, Receiver, ReceiverConfig, RecvBatch, Sender};
use wire::Family;

const SOURCE: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 7);
const NEAR6: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

fn main() -> ExitCode {
    let mut arguments = Arguments::from_args();
    // Run the tests sequentially in this thread, each in its own namespace.
    arguments.test_threads = Some(1);
    if !arguments.list {
        testkit::enter_network_namespace();
    }
    let tests: [(&str, fn()); 16] = [
        ("v4_multicast_reaches_members_only", v4_multicast_reaches_members_only),
        (
            "v4_adverts_of_many_interfaces_leave_together",
            v4_adverts_of_many_interfaces_leave_together,
        ),
        ("v4_multicast_bypasses_gateway_routes", v4_multicast_bypasses_gateway_routes),
        ("adverts_on_a_macvlan_use_the_virtual_mac", adverts_on_a_macvlan_use_the_virtual_mac),
        ("v4_unicast_is_received_on_any_interface", v4_unicast_is_received_on_any_interface),
        ("ah_has_its_own_sockets", ah_has_its_own_sockets),
        ("v6_multicast_has_hop_limit_and_class", v6_multicast_has_hop_limit_and_class),
        ("v6_unicast_leaves_by_its_interface", v6_unicast_leaves_by_its_interface),
        ("v6_adverts_larger_than_the_mtu_arrive", v6_adverts_larger_than_the_mtu_arrive),
        ("failed_packet_does_not_block_the_others", failed_packet_does_not_block_the_others),
        ("invalid_memberships_are_rejected", invalid_memberships_are_rejected),
        ("a_thousand_frames_leave_in_order", a_thousand_frames_leave_in_order),
        ("bfd_burst_is_received", bfd_burst_is_received),
        (
            "dead_neighbours_do_not_fill_the_bfd_send_buffer",
            dead_neighbours_do_not_fill_the_bfd_send_buffer,
        ),
        ("address_holder_replies_to_arp_probe", address_holder_replies_to_arp_probe),
        ("driver_reports_link_state", driver_reports_link_state),
    ];
    let trials = tests
        .into_iter()
        .map(|(name, test)| {
            Trial::test(name, move || {
                unshare(CloneFlags::CLONE_NEWNET).map_err(|error| error.to_string())?;
                test();
                Ok(())
            })
        })
        .collect();
    libtest_mimic::run(&arguments, trials).exit_code()
}

fn driver_reports_link_state() {
    ip("link add near type veth peer name far");
    ip("link set near up");
    ip("link set far up");
    await_carrier("near");
    let methods = [None, Some(Method::Mii), Some(Method::Ethtool), Some(Method::Flags)];
    let all = || methods.map(|method| has_link("near", method).unwrap());
    assert_eq!(all(), [true; 4], "veth has no MII, so that method is skipped");
    ip("link set far down");
    let deadline = Instant::now() + Duration::from_secs(10);
    while all() != [false; 4] {
        assert!(Instant::now() < deadline, "{:?}", all());
        std::thread::sleep(Duration::from_millis(5));
    }
    assert_eq!(has_link("nowhere", None).unwrap_err().raw_os_error(), Some(libc::ENODEV));
    assert!(!has_large_receive_offload("near").unwrap());
    assert_eq!(
        has_large_receive_offload("nowhere").unwrap_err().raw_os_error(),
        Some(libc::ENODEV)
    );
}

fn ip(arguments: &str) {
    let status =
        Command::new("ip").args(arguments.split(' ')).status().expect("iproute2 is installed");
    assert!(status.success(), "ip {arguments}");
}

/// Waits until the kernel's work queue has noticed the carrier. Until then, a device that is up drops outgoing packets.
fn await_carrier(name: &str) {
    let deadline = Instant::now() + Duration::from_secs(10);
    loop {
        let output = Command::new("ip").args(["-o", "link", "show", name]).output().unwrap();
        if String::from_utf8_lossy(&output.stdout).contains(" state UP ") {
            return;
        }
        assert!(Instant::now() < deadline, "{name} has no carrier");
        std::thread::yield_now();
    }
}

/// Creates a veth pair `near{n}` and `far{n}`, and returns their indices.
fn veth_pair(number: u32) -> (u32, u32) {
    let (near, far) = (format!("near{number}"), format!("far{number}"));
    ip(&format!("link add {near} type veth peer name {far}"));
    for name in [&near, &far] {
        ip(&format!("link set {name} addrgenmode none"));
        ip(&format!("link set {name} up"));
    }
    for (name, address) in [(&near, "fe80::1"), (&far, "fe80::2")] {
        await_carrier(name);
        ip(&format!("addr add {address}/64 dev {name} nodad"));
        sysctl::swap(&format!("net/ipv4/conf/{name}/rp_filter"), "0").unwrap();
    }
    sysctl::swap("net/ipv4/conf/all/rp_filter", "0").unwrap();
    // The kernel accepts no IPv4 packets on an interface without an address.
    ip(&format!("addr add 203.0.113.{}/32 dev {far}", number + 1));
    let index = |name: &str| nix::net::if_::if_nametoindex(name).unwrap();
    (index(&near), index(&far))
}

fn v4_packet(protocol: u8, destination: Ipv4Addr, mark: u32) -> Vec<u8> {
    let mut packet = vec![0x45, 0xc0, 0, 0, 0, 0, 0, 0, 255, protocol, 0, 0];
    packet.extend(SOURCE.octets());
    packet.extend(destination.octets());
    packet.extend([0x31, 1, 100, 0]);
    packet.extend(mark.to_be_bytes());
    packet
}

fn packet(ifindex: Option<u32>, source: IpAddr, destination: IpAddr, bytes: &[u8]) -> Packet<'_> {
    Packet { ifindex, source, destination, hop_limit: 255, bytes }
}

fn group4() -> Ipv4Addr {
    Ipv4Addr::new(224, 0, 0, 18)
}

fn receiver(family: Family, ifindex: u32) -> Receiver {
    let receiver = unjoined_receiver(family, ifindex);
    receiver.join(wire::vrrp::multicast(family), ifindex).unwrap();
    receiver
}

fn unjoined_receiver(family: Family, ifindex: u32) -> Receiver {
    Receiver::open(&ReceiverConfig {
        family,
        protocol: wire::vrrp::PROTOCOL,
        ifindex: Some(ifindex),
        buffer: Some(1 << 20),
    })
    .unwrap()
}

/// A received packet.
#[derive(Debug)]
struct ReceivedPacket {
    source: IpAddr,
    destination: IpAddr,
    ifindex: u32,
    hop_limit: Option<u8>,
    bytes: Vec<u8>,
}

/// Receives `count` packets, within 10 s.
fn receive_packets(receiver: &Receiver, count: usize) -> Vec<ReceivedPacket> {
    let deadline = Instant::now() + Duration::from_secs(10);
    let (mut received, mut batch) = (Vec::new(), RecvBatch::default());
    while received.len() < count {
        assert!(Instant::now() < deadline, "received {} of {count}", received.len());
        let mut fds = [PollFd::new(receiver.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, 1000_u16).unwrap();
        receive_pending(receiver, &mut batch, &mut received);
    }
    received
}

/// Receives all pending packets.
fn receive_pending(receiver: &Receiver, batch: &mut RecvBatch, received: &mut Vec<ReceivedPacket>) {
    while receiver.receive(batch).unwrap() > 0 {
        for datagram in batch.iter() {
            assert!(!datagram.truncated);
            received.push(ReceivedPacket {
                source: datagram.source.unwrap(),
                destination: datagram.destination.unwrap(),
                ifindex: datagram.ifindex,
                hop_limit: datagram.hop_limit,
                bytes: datagram.bytes.to_vec(),
            });
        }
    }
}

fn assert_silent(receiver: &Receiver) {
    let (mut received, mut batch) = (Vec::new(), RecvBatch::default());
    receive_pending(receiver, &mut batch, &mut received);
    assert!(received.is_empty(), "{received:?}");
}

/// Captures every frame in the namespace, in both directions.
fn capture() -> OwnedFd {
    let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
    let all = SockProtocol::EthAll;
    let fd = socket(AddressFamily::Packet, SockType::Raw, flags, all).unwrap();
    let bytes = &(64 << 20);
    nix::sys::socket::setsockopt(&fd, nix::sys::socket::sockopt::RcvBuf, bytes).unwrap();
    fd
}

fn frames(capture: &OwnedFd, wanted: impl Fn(&[u8]) -> bool) -> Vec<Vec<u8>> {
    let (mut frames, mut buffer) = (Vec::new(), [0; 2048]);
    while let Ok(length) = recv(capture.as_raw_fd(), &mut buffer, MsgFlags::empty()) {
        if wanted(&buffer[..length]) {
            frames.push(buffer[..length].to_vec());
        }
    }
    frames
}

fn v4_multicast_reaches_members_only() {
    let (near, far) = veth_pair(0);
    let member = receiver(Family::V4, far);
    let non_member = unjoined_receiver(Family::V4, far);
    let ourselves = receiver(Family::V4, near);
    let capture = capture();
    let sender = Sender::open(Family::V4, wire::vrrp::PROTOCOL).unwrap();
    let bytes = v4_packet(wire::vrrp::PROTOCOL, group4(), 1);
    let failed = sender.send(&[packet(Some(near), SOURCE.into(), group4().into(), &bytes)]);
    assert!(failed.is_empty(), "{failed:?}");
    let received = receive_packets(&member, 1).remove(0);
    assert_eq!((received.source, received.destination), (SOURCE.into(), group4().into()));
    assert_eq!((received.ifindex, received.hop_limit), (far, None));
    // We set the class, TTL and payload; the kernel sets the length and checksum.
    assert_eq!((received.bytes[1], received.bytes[8]), (0xc0, 255));
    assert_eq!(received.bytes[2..4], 28_u16.to_be_bytes());
    assert_ne!(received.bytes[10..12], [0, 0]);
    assert_eq!(received.bytes[20..], bytes[20..]);
    assert_silent(&non_member);
    assert_silent(&ourselves);
    let seen =
        frames(&capture, |frame| frame[12..14] == [8, 0] && frame[23] == wire::vrrp::PROTOCOL);
    // The frame is captured at both ends.
    assert_eq!(seen.len(), 2);
    assert_eq!(seen[0][..6], [0x01, 0, 0x5e, 0, 0, 0x12]);
}

fn v4_multicast_bypasses_gateway_routes() {
    let (near, far) = veth_pair(0);
    ip("addr add 198.51.100.2/24 dev near0");
    ip("route add 224.0.0.0/4 via 198.51.100.1");
    let group = Ipv4Addr::new(239, 100, 100, 100);
    let member = unjoined_receiver(Family::V4, far);
    member.join(group.into(), far).unwrap();
    let sender = Sender::open(Family::V4, wire::vrrp::PROTOCOL).unwrap();
    let bytes = v4_packet(wire::vrrp::PROTOCOL, group, 1);
    let failed = sender.send(&[packet(Some(near), SOURCE.into(), group.into(), &bytes)]);
    assert!(failed.is_empty(), "{failed:?}");
    assert_eq!(receive_packets(&member, 1)[0].destination, group);
}

fn v4_adverts_of_many_interfaces_leave_together() {
    let pairs: Vec<_> = (0..3).map(veth_pair).collect();
    let receivers: Vec<_> = pairs.iter().map(|(_, far)| receiver(Family::V4, *far)).collect();
    let sender = Sender::open(Family::V4, wire::vrrp::PROTOCOL).unwrap();
    let bytes: Vec<_> =
        (0..600).map(|mark| v4_packet(wire::vrrp::PROTOCOL, group4(), mark)).collect();
    let packets: Vec<_> = bytes
        .iter()
        .enumerate()
        .map(|(number, bytes)| {
            let near = pairs[number % pairs.len()].0;
            packet(Some(near), SOURCE.into(), group4().into(), bytes)
        })
        .collect();
    let failed = sender.send(&packets);
    assert!(failed.is_empty(), "{failed:?}");
    for (number, receiver) in receivers.iter().enumerate() {
        let received = receive_packets(receiver, 200);
        let marks: Vec<_> = received.iter().map(|received| received.bytes[24..].to_vec()).collect();
        let expected: Vec<_> =
            (0..200_u32).map(|index| (index * 3 + number as u32).to_be_bytes().to_vec()).collect();
        assert_eq!(marks, expected);
        assert!(received.iter().all(|received| received.ifindex == pairs[number].1));
    }
}

fn adverts_on_a_macvlan_use_the_virtual_mac() {
    let (near, far) = veth_pair(0);
    let mac = [0, 0, 0x5e, 0, 1, 5];
    ip("link add vrrp.5 link near0 address 00:00:5e:00:01:05 type macvlan mode private");
    ip("link set vrrp.5 addrgenmode none");
    ip("link set vrrp.5 up");
    await_carrier("vrrp.5");
    // This command takes the RTNL lock, so the kernel's pending work is done when it returns.
    ip("link set vrrp.5 up");
    let ifindex = nix::net::if_::if_nametoindex("vrrp.5").unwrap();
    assert_ne!(ifindex, near);
    let member = receiver(Family::V4, far);
    let capture = capture();
    let sender = Sender::open(Family::V4, wire::vrrp::PROTOCOL).unwrap();
    let bytes = v4_packet(wire::vrrp::PROTOCOL, group4(), 1);
    // The device has no address, so the source is its parent's or any other.
    let failed = sender.send(&[packet(Some(ifindex), SOURCE.into(), group4().into(), &bytes)]);
    assert!(failed.is_empty(), "{failed:?}");
    assert_eq!(receive_packets(&member, 1)[0].source, IpAddr::V4(SOURCE));
    let seen =
        frames(&capture, |frame| frame[12..14] == [8, 0] && frame[23] == wire::vrrp::PROTOCOL);
    assert!(!seen.is_empty() && seen.iter().all(|frame| frame[6..12] == mac));
}

fn v4_unicast_is_received_on_any_interface() {
    ip("link set lo up");
    ip("addr add 198.51.100.2/32 dev lo");
    ip("addr add 198.51.100.3/32 dev lo");
    let config = ReceiverConfig {
        family: Family::V4,
        protocol: wire::vrrp::PROTOCOL,
        ifindex: None,
        // The minimum size still leaves room for a burst.
        buffer: Some(400),
    };
    let receiver = Receiver::open(&config).unwrap();
    let sender = Sender::open(Family::V4, wire::vrrp::PROTOCOL).unwrap();
    let destination = Ipv4Addr::new(198, 51, 100, 2);
    let source = Ipv4Addr::new(198, 51, 100, 3);
    let mut bytes = v4_packet(wire::vrrp::PROTOCOL, destination, 5);
    bytes[12..16].copy_from_slice(&source.octets());
    // More than the default socket buffer holds.
    let burst = vec![packet(None, source.into(), destination.into(), &bytes); 400];
    let failed = sender.send(&burst);
    assert!(failed.is_empty(), "{failed:?}");
    let received = receive_packets(&receiver, burst.len()).remove(0);
    assert_eq!((received.source, received.destination), (source.into(), destination.into()));
}

fn ah_has_its_own_sockets() {
    let (near, far) = veth_pair(0);
    let vrrp = receiver(Family::V4, far);
    let ah = Receiver::open(&ReceiverConfig {
        family: Family::V4,
        protocol: wire::ah::PROTOCOL,
        ifindex: Some(far),
        buffer: None,
    })
    .unwrap();
    ah.join(wire::vrrp::multicast(Family::V4), far).unwrap();
    // One sender serves both.
    let sender = Sender::open(Family::V4, wire::vrrp::PROTOCOL).unwrap();
    let bytes = v4_packet(wire::ah::PROTOCOL, group4(), 1);
    let failed = sender.send(&[packet(Some(near), SOURCE.into(), group4().into(), &bytes)]);
    assert!(failed.is_empty(), "{failed:?}");
    assert_eq!(receive_packets(&ah, 1)[0].bytes[9], wire::ah::PROTOCOL);
    assert_silent(&vrrp);
}

fn v6_multicast_has_hop_limit_and_class() {
    let (near, far) = veth_pair(0);
    let (member, ourselves) = (receiver(Family::V6, far), receiver(Family::V6, near));
    let capture = capture();
    let sender = Sender::open(Family::V6, wire::vrrp::PROTOCOL).unwrap();
    let bytes = [0x31, 9, 100, 1, 0, 100, 0xab, 0xcd];
    let group = wire::vrrp::multicast(Family::V6);
    let failed = sender.send(&[packet(Some(near), NEAR6.into(), group, &bytes)]);
    assert!(failed.is_empty(), "{failed:?}");
    let received = receive_packets(&member, 1).remove(0);
    assert_eq!((received.source, received.destination), (NEAR6.into(), group));
    assert_eq!((received.ifindex, received.hop_limit), (far, Some(255)));
    // The caller computes the checksum: the socket neither writes nor verifies it.
    assert_eq!(received.bytes, bytes);
    assert_silent(&ourselves);
    let seen = frames(&capture, |frame| {
        frame[12..14] == [0x86, 0xdd] && frame[20] == wire::vrrp::PROTOCOL
    });
    assert_eq!(seen.len(), 2);
    assert_eq!(seen[0][..6], [0x33, 0x33, 0, 0, 0, 0x12]);
    // Version and traffic class; the kernel's flow label follows.
    assert_eq!((seen[0][14], seen[0][15] & 0xf0), (0x6c, 0x00));
}

fn v6_unicast_leaves_by_its_interface() {
    let (near, _) = veth_pair(0);
    veth_pair(1);
    for (link, metric) in [(0, 2), (1, 1)] {
        ip(&format!("neigh add 2001:db8::2 lladdr 02:00:00:00:00:0{link} dev near{link}"));
        ip(&format!("route add 2001:db8::/64 dev near{link} metric {metric}"));
    }
    let capture = capture();
    let sender = Sender::open(Family::V6, wire::vrrp::PROTOCOL).unwrap();
    let link_taken = |ifindex: Option<u32>| {
        let (own, peer) = ("2001:db8::1".parse().unwrap(), "2001:db8::2".parse().unwrap());
        let failed = sender.send(&[packet(ifindex, own, peer, b"an advert")]);
        assert!(failed.is_empty(), "{failed:?}");
        frames(&capture, |frame| frame.ends_with(b"an advert")).last().unwrap()[5]
    };
    assert_eq!(link_taken(Some(near)), 0);
    assert_eq!(link_taken(None), 1);
    ip("route del 2001:db8::/64 dev near0");
    assert_eq!(link_taken(Some(near)), 1);
}

fn v6_adverts_larger_than_the_mtu_arrive() {
    let (near, far) = veth_pair(0);
    let member = receiver(Family::V6, far);
    let sender = Sender::open(Family::V6, wire::vrrp::PROTOCOL).unwrap();
    let bytes: Vec<_> = (0..8 + 255 * 16_u32).map(|index| index as u8).collect();
    let failed =
        sender.send(&[packet(Some(near), NEAR6.into(), wire::vrrp::multicast(Family::V6), &bytes)]);
    assert!(failed.is_empty(), "{failed:?}");
    assert_eq!(receive_packets(&member, 1)[0].bytes, bytes);
}

fn failed_packet_does_not_block_the_others() {
    let (near, far) = veth_pair(0);
    let member = receiver(Family::V4, far);
    let sender = Sender::open(Family::V4, wire::vrrp::PROTOCOL).unwrap();
    let bytes: Vec<_> =
        (0..5).map(|mark| v4_packet(wire::vrrp::PROTOCOL, group4(), mark)).collect();
    let packets: Vec<_> = bytes
        .iter()
        .enumerate()
        .map(|(number, bytes)| {
            let ifindex = if number % 2 == 1 { 9999 } else { near };
            packet(Some(ifindex), SOURCE.into(), group4().into(), bytes)
        })
        .collect();
    let failed = sender.send(&packets);
    assert_eq!(failed.iter().map(|failure| failure.index).collect::<Vec<_>>(), [1, 3]);
    let marks: Vec<_> =
        receive_packets(&member, 3).iter().map(|received| received.bytes[27]).collect();
    assert_eq!(marks, [0, 2, 4]);
    // An address of the other family is rejected, not silently dropped.
    let wrong = packet(Some(near), NEAR6.into(), wire::vrrp::multicast(Family::V6), &bytes[0]);
    assert_eq!(sender.send(&[wrong]).len(), 1);
}

fn invalid_memberships_are_rejected() {
    let (_, far) = veth_pair(0);
    for family in [Family::V4, Family::V6] {
        let member = receiver(family, far);
        member.join(wire::vrrp::multicast(family), far).unwrap();
        assert!(member.join(wire::vrrp::multicast(family), 9999).is_err());
        let wrong = if family == Family::V4 { Family::V6 } else { Family::V4 };
        assert!(member.join(wire::vrrp::multicast(wrong), far).is_err());
    }
}

fn a_thousand_frames_leave_in_order() {
    let pairs: Vec<_> = (0..4).map(veth_pair).collect();
    let capture = capture();
    let socket = FrameSocket::open().unwrap();
    let bytes: Vec<_> = (0..1000_u32)
        .map(|number| {
            let mut frame = vec![0xff; 6];
            frame.extend([2, 0, 0, 0, 0, 1, 8, 6]);
            frame.extend(number.to_be_bytes());
            frame.resize(60, 0);
            frame
        })
        .collect();
    let burst: Vec<_> = bytes
        .iter()
        .enumerate()
        .map(|(number, bytes)| Frame { ifindex: pairs[number % 4].0, bytes })
        .collect();
    let start = Instant::now();
    let failed = socket.send(&burst);
    let took = start.elapsed();
    assert!(failed.is_empty(), "{failed:?}");
    println!("1,000 frames over 4 interfaces: {took:?}");
    let is_ours = |frame: &[u8]| frame[6..14] == [2, 0, 0, 0, 0, 1, 8, 6];
    let mut seen = frames(&capture, is_ours);
    // Each frame is captured at both ends of its veth pair.
    seen.dedup();
    let numbers: Vec<_> = seen.iter().map(|frame| frame[14..18].to_vec()).collect();
    assert_eq!(seen.len(), 1000);
    assert!(numbers.is_sorted());
    ip("link set near1 down");
    let failed = socket.send(&burst[..8]);
    assert_eq!(failed.iter().map(|failure| failure.index).collect::<Vec<_>>(), [1, 5]);
    assert_eq!(failed[0].error.kind(), std::io::ErrorKind::NetworkDown);
    assert_eq!(frames(&capture, is_ours).len(), 12);
}

fn dead_neighbours_do_not_fill_the_bfd_send_buffer() {
    veth_pair(0);
    ip(&format!("addr add {SOURCE}/24 dev near0"));
    let to = |host| sys::bfd_socket::Packet {
        ifindex: None,
        source: SOURCE.into(),
        destination: ([198, 51, 100, host], 3784).into(),
        hop_limit: 255,
        bytes: &[0; 24],
    };
    // Three packets are queued for each neighbour until address resolution fails.
    let packets: Vec<_> = (100..230).flat_map(|host| [to(host); 3]).collect();
    let failed = sys::bfd_socket::Sender::open(Family::V4).unwrap().send(&packets);
    assert_eq!(failed.len(), 0);
}

fn bfd_burst_is_received() {
    ip("link set lo up");
    let receiver = sys::bfd_socket::Receiver::open(Family::V4, 3784).unwrap();
    let packet = sys::bfd_socket::Packet {
        ifindex: None,
        source: Ipv4Addr::LOCALHOST.into(),
        destination: (Ipv4Addr::LOCALHOST, 3784).into(),
        hop_limit: 255,
        bytes: &[0; 24],
    };
    // More than the default socket buffer holds.
    let burst = vec![packet; 400];
    assert_eq!(receiver.send(&burst).len(), 0);
    let (mut batch, mut received) = (RecvBatch::new(8, 64), 0);
    let until = Instant::now() + Duration::from_secs(10);
    while received < burst.len() && Instant::now() < until {
        received += receiver.receive(&mut batch).unwrap();
    }
    assert_eq!(received, burst.len());
}

fn address_holder_replies_to_arp_probe() {
    let (near, _) = veth_pair(0);
    let targets = [1, 200].map(|host| Ipv4Addr::new(203, 0, 113, host));
    let own = [2, 0, 0, 0, 0, 9];
    let probes = targets.map(sys::who_has::ArpRequest::probe);
    let replies = sys::who_has::who_has(near, own, &probes, Duration::from_millis(300)).unwrap();
    assert_eq!(replies.iter().map(|(address, _)| *address).collect::<Vec<_>>(), targets[..1]);
}
