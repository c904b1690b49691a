//! Encodes a [`Request`]: its command, flags and body.

use super::{address, link, route, rule};
use crate::codec::{NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, Writer};
use crate::{AddMode, KernelError, LinkFlags, Request, RouteMode};

/// Appends a request's message. If it cannot be encoded nothing is appended.
pub(crate) fn put(
    request: &Request,
    (flags, seq): (u16, u32),
    writer: &mut Writer,
) -> Result<(), KernelError> {
    let (kind, extra) = command(request);
    writer.begin(kind, flags | extra, seq);
    if let Err(error) = put_body(request, writer) {
        writer.abandon();
        return Err(error);
    }
    if writer.end() {
        Ok(())
    } else {
        Err(KernelError::Unsupported("more next hops than fit into one message"))
    }
}

fn command(request: &Request) -> (u16, u16) {
    match request {
        Request::AddAddress { mode: AddMode::Replace, .. } => {
            (address::RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE)
        }
        Request::AddAddress { mode: AddMode::Exclusive, .. } => {
            (address::RTM_NEWADDR, NLM_F_CREATE | NLM_F_EXCL)
        }
        Request::DelAddress(_) => (address::RTM_DELADDR, 0),
        Request::AddRoute(route) => {
            let mode_flag = match route.mode {
                RouteMode::Add => NLM_F_EXCL,
                RouteMode::Prepend => 0,
                RouteMode::Append => NLM_F_APPEND,
                RouteMode::Replace => NLM_F_REPLACE,
            };
            (route::RTM_NEWROUTE, NLM_F_CREATE | mode_flag)
        }
        Request::DelRoute(_) => (route::RTM_DELROUTE, 0),
        Request::AddRule(_) => (rule::RTM_NEWRULE, NLM_F_CREATE | NLM_F_EXCL),
        Request::DelRule(_) => (rule::RTM_DELRULE, 0),
        Request::CreateMacvlan { .. } | Request::CreateIpvlan { .. } => {
            (link::RTM_NEWLINK, NLM_F_CREATE | NLM_F_EXCL)
        }
        Request::SetLinkUp { .. }
        | Request::SetMaster { .. }
        | Request::SetIpv4 { .. }
        | Request::WithoutLinkLocal { .. } => (link::RTM_NEWLINK, 0),
        Request::DelLink { .. } => (link::RTM_DELLINK, 0),
    }
}

fn put_body(request: &Request, writer: &mut Writer) -> Result<(), KernelError> {
    match request {
        Request::AddAddress { address, .. } => address::put(address, false, writer),
        Request::DelAddress(address) => address::put(address, true, writer),
        Request::AddRoute(route) => route::put(route, false, writer),
        Request::DelRoute(route) => route::put(route, true, writer),
        Request::AddRule(rule) | Request::DelRule(rule) => rule::put(rule, writer),
        Request::CreateMacvlan { parent, name, mac, group } => {
            link::put_upper(*parent, name, Some(*mac), *group, link::UpperKind::Macvlan, writer)
        }
        Request::CreateIpvlan { parent, name, flags, group } => {
            link::put_upper(*parent, name, None, *group, link::UpperKind::Ipvlan(*flags), writer)
        }
        Request::SetLinkUp { ifindex } => {
            link::put_head(*ifindex, LinkFlags::UP, LinkFlags::UP, writer);
            Ok(())
        }
        Request::SetMaster { ifindex, master } => {
            link::put_master(*ifindex, *master, writer);
            Ok(())
        }
        Request::WithoutLinkLocal { ifindex } => {
            link::put_without_link_local(*ifindex, writer);
            Ok(())
        }
        Request::SetIpv4 { name, setting, value } => link::put_ipv4(name, setting, *value, writer),
        Request::DelLink { ifindex } => {
            link::put_head(*ifindex, LinkFlags::empty(), LinkFlags::empty(), writer);
            Ok(())
        }
    }
}
