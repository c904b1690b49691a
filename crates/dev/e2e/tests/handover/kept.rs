//! Planned moves in a group: open connections continue on the old master.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use e2e::Outcome;
use lab::cluster::LIMIT;
use lab::visitor::Visitor;
use nix::sys::signal::Signal;

use crate::handover::client::{Connection, Protocol, Response};
use crate::handover::site::{ADDRESSES, Setup, Site};

/// Checks a drain from start to end: `old` continues on node `from`, new connections reach node `to`, and nothing
/// is left when the clients are gone.
fn expect_drain(site: &Site, mut old: Vec<Connection>, from: usize, to: usize) -> Outcome {
    let mut new = site.open(Protocol::ALL, to)?;
    site.expect_served(&mut old, from)?;
    site.expect_one_owner(to, &mut old, from)?;
    drop(old);
    site.wait_released(from)?;
    site.wait_no_forwarding(to)?;
    site.expect_served(&mut new, to)
}

pub(crate) fn handover(setup: Setup) -> Outcome {
    let site = Site::start(setup)?;
    let old = site.open(Protocol::ALL, 1)?;
    site.hand_over(1, "", 2)?;
    expect_drain(&site, old, 1, 2)
}

pub(crate) fn preemption() -> Outcome {
    let (mut site, daemon) = (Site::build(Setup::PAIR)?, e2e::standfast()?);
    site.start_daemon(2, &daemon)?;
    site.wait_master(2, Duration::ZERO)?;
    let old = site.open(Protocol::ALL, 2)?;
    site.start_daemon(1, &daemon)?;
    site.wait_master(1, Duration::ZERO)?;
    expect_drain(&site, old, 2, 1)
}

pub(crate) fn priority_change() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let old = site.open(Protocol::ALL, 1)?;
    let lower = Setup::PAIR.keepalived_conf(1).replace("priority 200", "priority 100");
    let since = site.now();
    site.node(1).write("/etc/keepalived/keepalived.conf", &lower)?;
    site.run(1, "reload")?.assert_exit(0, &[]);
    site.wait_master(2, since)?;
    expect_drain(&site, old, 1, 2)
}

/// `program` is `haproxy` or `keepalived`.
pub(crate) fn stop(program: &str, signal: Signal) -> Outcome {
    let site = Site::start(Setup { instance: "track_proxy", ..Setup::PAIR })?;
    let old = site.open(Protocol::ALL, 1)?;
    let (program, since) = (site.program(1, program)?, site.now());
    program.signal(signal);
    site.wait_master(2, since)?;
    expect_drain(&site, old, 1, 2)?;
    program.wait_exit(LIMIT).ok_or("it does not exit after the drain")?;
    Ok(())
}

pub(crate) fn handing_back(setup: Setup) -> Outcome {
    let site = Site::start(setup)?;
    let mut first = site.open(Protocol::ALL, 1)?;
    site.hand_over(1, "", 2)?;
    let second = site.open(Protocol::ALL, 2)?;
    site.hand_over(1, "--undo", 1)?;
    site.expect_served(&mut first, 1)?;
    expect_drain(&site, second, 2, 1)?;
    site.expect_served(&mut first, 1)
}

pub(crate) fn three_nodes() -> Outcome {
    let site = Site::start(Setup { nodes: 3, ..Setup::PAIR })?;
    let mut first = site.open(Protocol::ALL, 1)?;
    site.hand_over(1, "", 2)?;
    let mut second = site.open(Protocol::ALL, 2)?;
    site.wait_backup(3, 2)?;
    site.hand_over(2, "", 3)?;
    site.expect_served(&mut first, 1)?;
    site.expect_one_owner(3, &mut second, 2)?;
    drop(second);
    site.wait_no_addresses(2)?;
    expect_drain(&site, first, 1, 3)
}

/// Clients of each protocol connect without a pause, while the addresses move back and forth.
pub(crate) fn opened_during_the_switch(setup: Setup) -> Outcome {
    let site = Site::start(setup)?;
    let lab = site.lab();
    let mut visitors = Vec::new();
    for address in ADDRESSES {
        for protocol in [Protocol::Tcp, Protocol::Local, Protocol::Http2, Protocol::Quic] {
            let client = site.client.clone();
            visitors.push(Visitor::start(lab, lab.client(), Duration::from_millis(2), move || {
                let mut connection = client.open(protocol, address).map_err(|it| it.to_string())?;
                match [connection.exchange(), connection.exchange()] {
                    [Response::Node(node), Response::Node(_)] => Ok(node.to_string()),
                    other => Err(format!("{connection}: {other:?}")),
                }
            }));
        }
    }
    for (options, master) in [("", 2), ("--undo", 1)].repeat(3) {
        site.hand_over(1, options, master)?;
        let since = site.now();
        for visitor in &visitors {
            let served = visitor.wait(since, LIMIT, |node| node == master.to_string());
            if let Some(failure) = visitor.last_error() {
                return Err(format!("during the move to lb{master}: {failure}").into());
            }
            served.ok_or("no connection reaches the new master")?;
        }
    }
    Ok(())
}

/// An advert from the virtual MAC redirects the clients. A SYN that arrives before the address is added would be lost.
pub(crate) fn vmac_has_its_address_first() -> Outcome {
    let site = Site::start(Setup::VMAC)?;
    // `fib` can only look up an address of the packet, so the advert has the virtual IP as its destination meanwhile.
    let rules = "table ip watch {\n counter early {}\n counter sent {}\n chain output {\n \
                 type filter hook output priority 0\n ip protocol != vrrp return\n \
                 ip daddr set 198.51.100.100 fib daddr type != local counter name early\n \
                 ip daddr set 224.0.0.18 counter name sent\n }\n}\n";
    site.node(2).run_with_input(&["nft", "-f", "-"], rules)?;
    site.hand_over(1, "", 2)?;
    let is_zero = |name| {
        site.node(2)
            .command(&format!("nft list counter ip watch {name}"))
            .map(|it| it.contains("packets 0 "))
    };
    assert_eq!([is_zero("early")?, is_zero("sent")?], [true, false]);
    Ok(())
}

pub(crate) fn keep_alive() -> Outcome {
    let site = Site::start(Setup::PAIR)?;
    let stream = site.lab().client().run(|| TcpStream::connect((ADDRESSES[0], 80)))?;
    stream.set_read_timeout(Some(LIMIT))?;
    let mut reader = BufReader::new(&stream);
    // Returns whether the response has `Connection: close`.
    let mut request = || -> Outcome<bool> {
        (&stream).write_all(b"GET / HTTP/1.1\r\nhost: site\r\n\r\n")?;
        let lines = (&mut reader).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let mut body = [0];
        reader.read_exact(&mut body)?;
        assert_eq!((&*head[0], &body), ("HTTP/1.1 200 OK", b"1"));
        Ok(head.iter().any(|line| line.eq_ignore_ascii_case("connection: close")))
    };
    assert!(!request()?);
    site.hand_over(1, "", 2)?;
    site.until("a response has `Connection: close`", || request().expect("a response"))?;
    assert_eq!(reader.read(&mut [0])?, 0, "the proxy closes without a reset");
    drop(reader);
    drop(stream);
    site.wait_released(1)
}

pub(crate) fn notify_scripts() -> Outcome {
    let mut site = Site::build(Setup {
        global: "script_user root",
        sync_group: "notify /run/notify",
        ..Setup::PAIR
    })?;
    for number in [1, 2] {
        site.node(number).write("/run/notify", "#!/bin/sh\necho $3 >>/run/states\n")?;
    }
    site.start_daemons()?;
    let states = || [1, 2].map(|number| site.node(number).read("/run/states").replace('\n', " "));
    let mut old = site.open(Protocol::ALL, 1)?;
    site.hand_over(1, "", 2)?;
    let expected = ["BACKUP MASTER BACKUP ", "BACKUP MASTER "];
    site.until("the scripts run at the start of the drain", || states() == expected)?;
    site.expect_served(&mut old, 1)?;
    drop(old);
    site.wait_released(1)?;
    assert_eq!(states(), expected, "the end of a drain is no transition");
    Ok(())
}
