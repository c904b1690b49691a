//! Sends adverts, through one socket per family. A send failure makes a master invisible to its peers, so it is logged
//! once, and again on recovery.

mod receivers;

use std::collections::HashSet;
use std::io;

use control::Severity;
use role::Frame;
use sys::vrrp_socket::{Packet, Sender};
use vrrp::{RouterId, Transmit};
use wire::Family;
use wire::vrrp::PROTOCOL;

pub(crate) use self::receivers::{FIRST_TOKEN, Receivers};
use crate::plan::{Ids, Routers};
use crate::view::View;

const SEND_HINT: &str = "the other nodes receive no adverts from it; check the routes to unicast peers and \
                         the firewall's output rules";

#[derive(Default)]
pub(crate) struct Senders {
    /// For IPv4 and IPv6, opened on first use.
    sockets: [Option<Sender>; 2],
    /// The routers whose send failure was logged.
    failing: HashSet<RouterId>,
}

impl Senders {
    /// Sends adverts. Returns whether a router has started to fail.
    pub(crate) fn send(
        &mut self,
        transmits: &[Transmit],
        view: View<'_>,
        ids: &Ids,
        frame: &mut Frame,
    ) -> bool {
        let interface = |transmit: &Transmit| ids.interface_name(transmit.interface?);
        let failures = self.send_batch(transmits, |transmit| {
            let own = view.router(transmit.router).and_then(|router| router.transmit.as_deref());
            view.kernel.index_of(own.or_else(|| interface(transmit))?)
        });
        if failures.is_empty() && self.failing.is_empty() {
            return false;
        }
        let failed: HashSet<RouterId> =
            failures.iter().map(|(index, _)| transmits[*index].router).collect();
        for router in transmits.iter().map(|transmit| transmit.router) {
            if !failed.contains(&router) && self.failing.remove(&router) {
                let name = view.router_name(router);
                let text = format!("({name}) adverts can be sent again");
                frame.record_event(Severity::Info, Some(&name), "adverts-sent", text, None);
            }
        }
        let failing_before = self.failing.len();
        for (index, error) in failures {
            let transmit = &transmits[index];
            // Failures are expected while the interface is down.
            if interface(transmit).is_some_and(|name| !view.kernel.is_running(name)) {
                continue;
            }
            let reason = format!("advert to {} not sent: {error}", transmit.dst);
            if self.failing.insert(transmit.router) {
                let name = view.router_name(transmit.router);
                let (text, hint) = (format!("({name}) {reason}"), Some(SEND_HINT.to_owned()));
                frame.record_event(Severity::Error, Some(&name), "adverts-not-sent", text, hint);
            } else {
                log::debug!("{reason}");
            }
        }
        self.failing.len() > failing_before
    }

    /// Sends adverts with as few system calls as possible. Returns the failures by index.
    fn send_batch(
        &mut self,
        packets: &[Transmit],
        ifindex_of: impl Fn(&Transmit) -> Option<u32>,
    ) -> Vec<(usize, io::Error)> {
        let mut failures = Vec::new();
        for (family, slot) in [Family::V4, Family::V6].into_iter().zip(&mut self.sockets) {
            let indexes: Vec<usize> =
                (0..packets.len()).filter(|&i| packets[i].family == family).collect();
            if indexes.is_empty() {
                continue;
            }
            let sender = match slot {
                Some(sender) => sender,
                None => match Sender::open(family, PROTOCOL) {
                    Ok(sender) => slot.insert(sender),
                    Err(error) => {
                        failures.push((indexes[0], error));
                        continue;
                    }
                },
            };
            let list = indexes.iter().map(|&i| Packet {
                ifindex: ifindex_of(&packets[i]),
                source: packets[i].src,
                destination: packets[i].dst,
                hop_limit: packets[i].ttl,
                bytes: &packets[i].bytes,
            });
            let failed = sender.send(&list.collect::<Vec<_>>());
            failures.extend(failed.into_iter().map(|it| (indexes[it.index], it.error)));
        }
        failures
    }

    /// Forgets routers that a reload has removed.
    pub(crate) fn retain(&mut self, routers: &Routers) {
        self.failing.retain(|router| routers.index(*router).is_some());
    }
}
