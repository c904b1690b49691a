//! Applies the RFC requirements that strict mode enforces.

use std::time::Duration;

use findings::source::Span;

use super::context::Context;
use crate::diagnostic::{IntoDiagnostic, Language};
use crate::model::Instance;
use crate::model::vrrp::{OwnDevice, Version};

impl Context<'_> {
    pub(super) fn report_strict(
        &mut self,
        i: &Instance,
        at: Option<Span>,
        rule: &str,
        label: &str,
    ) {
        let mut diagnostic =
            Language::Strict.warning(format!("`vrrp_instance {}`: in strict mode {rule}", i.name));
        let strict = i.origin("strict_mode").span();
        if let Some(span) = at.or(strict) {
            diagnostic = diagnostic.at(span, label);
        }
        if let (Some(_), Some(span)) = (at, strict) {
            diagnostic = diagnostic.also(span, "strict mode");
        }
        diagnostic.report_to(self);
    }

    pub(super) fn strict(&mut self, i: &mut Instance) {
        let (true, Some(because)) = (i.strict, i.origin("strict_mode").span()) else { return };
        let own = |i: &Instance, keyword: &str| i.origin(keyword).span().filter(|s| *s != because);
        if i.no_vips {
            let at = i.origin("no_virtual_ipaddress").span();
            self.report_strict(i, at, "virtual addresses are required", "ignored");
            i.no_vips = false;
        }
        let owner = i.is_owner();
        if i.state_master != owner {
            let rule = "the address owner (priority 255) must have `state MASTER`, and other nodes must not";
            let label = if owner { "MASTER is used" } else { "BACKUP is used" };
            self.report_strict(i, own(i, "state"), rule, label);
            i.force("state", because).state_master = owner;
        }
        if !i.preempt_delay.is_zero() {
            self.report_strict(
                i,
                own(i, "preempt_delay"),
                "preempt_delay is not allowed",
                "dropped",
            );
            i.force("preempt_delay", because).preempt_delay = Duration::ZERO;
        }
        if i.down_timer_adverts != 3 {
            let at = own(i, "down_timer_adverts");
            self.report_strict(i, at, "a master is down after 3 adverts", "3 is used");
            i.force("down_timer_adverts", because).down_timer_adverts = 3;
        }
        let garp = i.garp;
        for (keyword, counts) in [
            ("garp_lower_prio_repeat", garp.lower_prio_repeat != 0),
            ("garp_lower_prio_delay", !garp.lower_prio_delay.is_zero()),
        ] {
            let at = i.origin(keyword).written_at();
            if counts && at.is_some() {
                self.report_strict(
                    i,
                    at,
                    "a lower-priority advert triggers no gratuitous ARP",
                    "0 is used",
                );
            }
        }
        i.force("garp_lower_prio_repeat", because).garp.lower_prio_repeat = 0;
        i.force("garp_lower_prio_delay", because).garp.lower_prio_delay = Duration::ZERO;
        if i.higher_prio_send_advert {
            let at = own(i, "higher_prio_send_advert");
            self.report_strict(
                i,
                at,
                "no advert is sent in response to a higher priority",
                "off is used",
            );
            i.force("higher_prio_send_advert", because).higher_prio_send_advert = false;
        }
        if !i.lower_prio_no_advert {
            if !i.origin("lower_prio_no_advert").is_default() {
                let at = own(i, "lower_prio_no_advert");
                self.report_strict(
                    i,
                    at,
                    "no advert is sent in response to a lower priority",
                    "on is used",
                );
            }
            i.force("lower_prio_no_advert", because).lower_prio_no_advert = true;
        }
        if i.vmac_xmit_base && !i.transport.is_unicast() {
            let at = own(i, "vmac_xmit_base");
            self.report_strict(i, at, "adverts must be sent from the VMAC", "dropped");
            i.force("vmac_xmit_base", because).vmac_xmit_base = false;
        }
        if let Some(OwnDevice::Vmac { mac: mac @ Some(_), .. }) = &mut i.own_device {
            *mac = None;
            let at = i.origin("use_vmac").span();
            self.report_strict(i, at, "the MAC must be the one that the RFC defines", "dropped");
        }
        if i.accept && !owner {
            let at = i.origin("accept").span();
            if at.is_none() {
                i.force("accept", because).accept = false;
            } else if i.version == Version::V2 {
                self.report_strict(i, at, "version 2 has no accept mode", "dropped");
                i.force("accept", because).accept = false;
            }
        }
    }
}
