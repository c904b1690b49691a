//! The ports of BFD: a receiving socket for each port and family that a session uses, and a sending
//! one for each family.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use bfd::{Hops, Key, Transmit};
use sys::bfd_socket::{Packet, Received, Receiver, RecvBatch, Sender};
use sys::event_loop::{EventLoop, Interest, Token};
use vrrp::Time;
use wire::Family;

use super::TOKENS;

/// The retry interval for a port that another program uses.
const RETRY: Duration = Duration::from_secs(1);
/// How many packets are read with one system call.
pub(super) const BATCH: usize = 8;

#[derive(Debug)]
pub(super) struct Sockets {
    receivers: BTreeMap<u64, Receiver>,
    senders: [Option<Sender>; 2],
    batch: RecvBatch,
    /// Ports that could not be opened, with the error, which was logged.
    refused: BTreeMap<u64, io::ErrorKind>,
    retry_at: Option<Time>,
    /// The receivers are not registered with the event loop.
    is_polled: bool,
    /// Sessions whose send error was logged.
    unsent: HashSet<Key>,
}

impl Default for Sockets {
    fn default() -> Self {
        Self {
            receivers: BTreeMap::new(),
            senders: [None, None],
            // Bytes after a control packet are padding.
            batch: RecvBatch::new(BATCH, 64),
            refused: BTreeMap::new(),
            retry_at: None,
            is_polled: false,
            unsent: HashSet::new(),
        }
    }
}

impl Sockets {
    /// When a port is tried again.
    pub(super) fn poll_timeout(&self) -> Option<Time> {
        self.retry_at
    }

    /// For `status`: the ports that other programs have now.
    pub(super) fn notices(&self) -> Vec<String> {
        let taken = self.refused.iter().filter(|(_, why)| **why == io::ErrorKind::AddrInUse);
        let notices = taken.filter_map(|(token, _)| hops_of(*token)).map(|hops| {
            let port = hops.port();
            let effect = match hops {
                Hops::Private => "`fast_takeover on` has no effect",
                Hops::Single | Hops::Multiple => "its BFD sessions stay down",
            };
            format!(
                "another program is using UDP port {port} (`ss -ulpn sport = {port}`): {effect}"
            )
        });
        // Once for both families.
        notices.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Opens the ports that sessions with these neighbours need, and closes the rest. Returns new errors.
    pub(super) fn open(
        &mut self,
        needed: impl Iterator<Item = (Hops, IpAddr)>,
        events: &EventLoop,
        now: Time,
    ) -> Vec<String> {
        let needed: BTreeMap<u64, (Hops, Family)> = needed
            .map(|(hops, remote)| (hops, Family::of(&remote)))
            .map(|it| (token(it), it))
            .collect();
        self.set_polled(false, events);
        // Closing a descriptor also deregisters it.
        self.receivers.retain(|token, _| needed.contains_key(token));
        self.refused.retain(|token, _| needed.contains_key(token));
        self.retry_at = None;
        let mut errors = Vec::new();
        for (token, (hops, family)) in needed {
            if self.receivers.contains_key(&token) {
                continue;
            }
            match open(token, family, hops, events) {
                Ok(receiver) => {
                    self.receivers.insert(token, receiver);
                    self.refused.remove(&token);
                }
                Err(error) => {
                    self.retry_at = Some(now + RETRY);
                    if self.refused.insert(token, error.kind()).is_none() {
                        let port = hops.port();
                        errors.push(format!("BFD is unavailable: UDP port {port}: {error}"));
                    }
                }
            }
        }
        errors
    }

    /// Sets whether packets wait for the next turn instead of waking the event loop.
    pub(super) fn set_polled(&mut self, polled: bool, events: &EventLoop) {
        if self.is_polled == polled {
            return;
        }
        for (token, receiver) in &self.receivers {
            let changed = match polled {
                true => events.deregister(receiver),
                false => events.register(receiver, Token(*token), Interest::Readable),
            };
            if let Err(error) = changed {
                log::error!("event loop: {error}");
            }
        }
        self.is_polled = polled;
    }

    /// The tokens of the sockets that must be polled, because they do not wake the event loop.
    pub(super) fn polled_tokens(&self) -> Vec<u64> {
        self.receivers.keys().copied().filter(|_| self.is_polled).collect()
    }

    /// Receives one batch, and passes each packet on. Returns whether more may be waiting.
    pub(super) fn receive(&mut self, token: u64, mut each: impl FnMut(Hops, Received<'_>)) -> bool {
        let Some(receiver) = self.receivers.get(&token) else { return false };
        let Ok(count) = receiver.receive(&mut self.batch) else { return false };
        let Some(hops) = hops_of(token) else { return false };
        self.batch.iter().for_each(|packet| each(hops, packet));
        count == self.batch.capacity()
    }

    /// Sends packets, with one system call for each socket. A send error is logged once for each session.
    ///
    /// [`Hops::Private`] packets use their destination port as the source port, so that a firewall sees one established
    /// connection. firewalld passes nothing else while it reloads, and a master would seem dead.
    pub(super) fn send(&mut self, packets: &[Transmit], index_of: impl Fn(&Key) -> Option<u32>) {
        for (family, is_private) in
            [(Family::V4, true), (Family::V6, true), (Family::V4, false), (Family::V6, false)]
        {
            let is_due = |key: &Key| {
                Family::of(&key.remote) == family && (key.hops == Hops::Private) == is_private
            };
            let due: Vec<&Transmit> = packets.iter().filter(|it| is_due(&it.key)).collect();
            // If another daemon has the port, the neighbour would mistake our packets for that daemon's.
            let is_foreign =
                is_private && self.refused.contains_key(&token((Hops::Private, family)));
            if due.is_empty() || is_foreign {
                continue;
            }
            let list = due.iter().map(|it| Packet {
                ifindex: index_of(&it.key),
                source: it.key.local,
                destination: (it.key.remote, it.key.hops.port()).into(),
                hop_limit: it.ttl,
                bytes: &it.payload,
            });
            let list: Vec<_> = list.collect();
            let own = self.receivers.get(&token((Hops::Private, family))).filter(|_| is_private);
            let failures = match (own, &mut self.senders[usize::from(family == Family::V6)]) {
                (Some(receiver), _) => receiver.send(&list),
                (None, Some(sender)) => sender.send(&list),
                (None, slot) => match Sender::open(family) {
                    Ok(sender) => slot.insert(sender).send(&list),
                    Err(error) => {
                        log::error!("cannot send BFD packets: {error}");
                        continue;
                    }
                },
            };
            if failures.is_empty() && self.unsent.is_empty() {
                continue;
            }
            let failed: HashSet<Key> = failures.iter().map(|it| due[it.index].key).collect();
            self.unsent.retain(|key| failed.contains(key) || due.iter().all(|it| it.key != *key));
            for failure in failures {
                let key = due[failure.index].key;
                if self.unsent.insert(key) {
                    log::warn!("BFD packets to {} cannot be sent: {}", key.remote, failure.error);
                }
            }
        }
    }
}

fn open(token: u64, family: Family, hops: Hops, events: &EventLoop) -> io::Result<Receiver> {
    let receiver = Receiver::open(family, hops.port())?;
    // A MASTER keeps sending adverts while its source address is briefly missing, and must not seem dead.
    if hops == Hops::Private
        && let Err(error) = receiver.allow_any_source(family)
    {
        log::debug!("cannot set the source address of BFD packets: {error}");
    }
    events.register(&receiver, Token(token), Interest::Readable)?;
    Ok(receiver)
}

/// Two tokens for each port: IPv4 and IPv6.
fn token((hops, family): (Hops, Family)) -> u64 {
    let index = Hops::ALL.iter().take_while(|it| **it != hops).count();
    TOKENS.start() + 2 * index as u64 + u64::from(family == Family::V6)
}

fn hops_of(token: u64) -> Option<Hops> {
    let index = token.checked_sub(*TOKENS.start())? / 2;
    Hops::ALL.get(usize::try_from(index).ok()?).copied()
}
