//! `bfd_instance`.

use super::BlockId as B;
use super::Role::Bfd;
use super::Value::{Bool, Flag};
use super::{Block, Content, Field, IP, Keyword, Value, int};
use crate::model::BfdInstance;

const fn kw(name: &'static str, value: Value, default: &'static str, doc: &'static str) -> Keyword {
    Keyword::new(name, value, default, Bfd, doc)
}

/// A range from `min_ms` milliseconds to the largest interval that fits the packet's 32-bit microsecond field.
const fn millis_from(min_ms: u64) -> Value {
    Value::Millis { min: min_ms * 1000, max: (u32::MAX / 1000) as u64 * 1000 }
}

pub(super) const BLOCKS: &[Block] = &[Block {
    id: B::BfdInstance,
    title: "bfd_instance",
    doc: "A BFD session (RFC 5880). Its name has at most 31 bytes.",
    content: Content::Keywords(&[&[
        kw("neighbor_ip", IP, "", "Address of the neighbour. Required.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.neighbor))
            .lenient()
            .also(&["neighbour_ip"]),
        kw("source_ip", IP, "the kernel's choice", "Source address.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.source)),
        kw("min_rx", millis_from(1), "10", "Minimum receive interval.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.min_rx)),
        kw("min_tx", millis_from(1), "10", "Minimum transmit interval.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.min_tx)),
        kw("idle_tx", millis_from(1000), "1000", "Interval while the session is down.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.idle_tx)),
        kw("multiplier", int(1, 255), "5", "Packets missed before the session is down.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.multiplier)),
        kw("passive", Flag, "", "Wait for the neighbour to start the session.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.passive)),
        kw("ttl", int(1, 255), "255; 64 for IPv6", "TTL or hop limit of outgoing packets.")
            .exact()
            .fills(&Field(|b: &mut BfdInstance| &mut b.ttl))
            .also(&["hoplimit"]),
        kw("max_hops", int(-1, 255), "0", "Maximum hop count of received packets; −1: no limit.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.max_hops)),
        kw("multihop", Bool, "off", "Use port 4784 instead of 3784.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.multihop))
            .since("2.3"),
        kw("weight", Value::Weight { max: 253 }, "0", "−253 to 253, as for a script.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.weight)),
        kw(
            "vrrp",
            Flag,
            "",
            "Report the state to VRRP. With neither `vrrp` nor `checker`, both get it.",
        )
        .fills(&Field(|b: &mut BfdInstance| &mut b.to_vrrp)),
        kw("checker", Flag, "", "Report the state to health checks.")
            .fills(&Field(|b: &mut BfdInstance| &mut b.to_checkers)),
    ]]),
}];
