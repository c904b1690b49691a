//! Actions that change settings of a connection or request.

use std::net::{Ipv4Addr, SocketAddr};

use sample::Expression;
use sample::inputs::Overrides;

use super::edit::{Message, edit};
use super::{Action, Row, action};
use crate::keyword::arguments::{Args, Fault};
use crate::keyword::context::Context;
use crate::rule::list::{
    ALL, ALL_EXCEPT_AFTER, CONNECTION, CONTENT, HTTP, REQUEST, RESPONSE, SESSION, TCP,
};
use crate::rule::{hexadecimal, time};

const EXPRESSION: &str = "<expression>";
const NUMBER: &str = "<number or expression>";

pub(super) static ROWS: &[Row] = &[
    action!("set-src", EXPRESSION, REQUEST | TCP, |context, args| ip(context, args, 0)),
    action!("set-src-port", EXPRESSION, REQUEST | TCP, |context, args| port(context, args, 0)),
    action!("set-dst", EXPRESSION, REQUEST | TCP, |context, args| ip(context, args, 1)),
    action!("set-dst-port", EXPRESSION, REQUEST | TCP, |context, args| port(context, args, 1)),
    action!("set-log-level", "<level>", ALL & !(CONNECTION | SESSION), |_, args| {
        let level =
            if args.flag("silent") { None } else { Some(crate::sections::log::level(args)?) };
        edit(move |message| {
            message.overrides().log_level = Some(level);
            Ok(())
        })
    }),
    action!("set-tos", "<0..255 or expression>", ALL_EXCEPT_AFTER, |context, args| {
        let tos = hexadecimal(context, args, 255)?;
        edit(move |message| {
            if let Some(tos) = message.number(&tos) {
                message.marks().0 = Some(tos as u8);
            }
            Ok(())
        })
    })
    .also(&["set-fc-tos"]),
    action!("set-mark", NUMBER, ALL_EXCEPT_AFTER, |context, args| {
        context.needs_net_admin = true;
        let mark = hexadecimal(context, args, u32::MAX)?;
        edit(move |message| {
            if let Some(mark) = message.number(&mark) {
                message.marks().1 = Some(mark as u32);
            }
            Ok(())
        })
    })
    .also(&["set-fc-mark"]),
    action!("set-bc-tos", "<0..255 or expression>", REQUEST | CONTENT, |context, args| {
        set(hexadecimal(context, args, 255)?, |it, tos| it.server_marks.0 = Some(tos as u8))
    }),
    action!("set-bc-mark", NUMBER, REQUEST | CONTENT, |context, args| {
        context.needs_net_admin = true;
        let mark = hexadecimal(context, args, u32::MAX)?;
        set(mark, |it, mark| it.server_marks.1 = Some(mark as u32))
    }),
    action!("set-retries", NUMBER, REQUEST | CONTENT, |context, args| {
        let retries = context.number(args.need("a number or an expression")?)?;
        set(retries, |it, number| it.retries = number.try_into().ok())
    }),
    action!(
        "set-nice",
        "<-1024..1024>",
        ALL_EXCEPT_AFTER & !(CONNECTION | SESSION),
        |context, args| {
            args.number(i32::MIN..=i32::MAX)?;
            context.warn_no_effect("set-nice", args.span);
            edit(|_| Ok(()))
        }
    )
    .because("requests have no scheduling priority"),
    action!("set-priority-class", EXPRESSION, REQUEST | CONTENT, |context, args| {
        set(context.next_expression(args)?, |it, number| {
            it.priority.0 = number.clamp(-2047, 2047) as i32;
        })
    }),
    action!("set-priority-offset", EXPRESSION, REQUEST | CONTENT, |context, args| {
        set(context.next_expression(args)?, |it, number| {
            it.priority.1 = number.clamp(-524_287, 524_287) as i32;
        })
    }),
    action!(
        "set-timeout",
        "client|connect|queue|server|tarpit|tunnel <time or expression>",
        REQUEST | RESPONSE,
        |context, args| {
            let which: [(_, Setter); 6] = [
                ("client", |it, number| it.client_timeout = milliseconds(number)),
                ("connect", |it, number| it.connect_timeout = milliseconds(number)),
                ("queue", |it, number| it.queue_timeout = milliseconds(number)),
                ("tarpit", |it, number| it.tarpit_timeout = milliseconds(number)),
                ("server", |it, number| it.timeouts.0 = milliseconds(number)),
                ("tunnel", |it, number| it.timeouts.1 = milliseconds(number)),
            ];
            let which = args.choice(&which)?;
            set(time(context, args)?, which)
        }
    ),
    action!("disable-l7-retry", "", REQUEST, |_, _| {
        edit(|message| {
            message.overrides().no_retry = true;
            Ok(())
        })
    }),
    action!("strict-mode", "on|off", HTTP, |_, args| {
        let strict = args.choice(&[("on", true), ("off", false)])?;
        edit(move |message| {
            message.set_strict(strict);
            Ok(())
        })
    }),
    // The handshake is always complete before rules run.
    action!("wait-for-handshake", "", REQUEST, |_, _| edit(|_| Ok(()))),
];

/// Stores a number in one field of the overrides.
type Setter = fn(&mut Overrides, i64);

/// An action that overrides a numeric setting. If the expression has no value, the earlier setting stays.
fn set(value: Expression, set: Setter) -> Result<Action, Fault> {
    edit(move |message| {
        if let Some(number) = message.number(&value) {
            set(message.overrides(), number);
        }
        Ok(())
    })
}

/// A timeout override. 0, which maps use for "no override", gives `None`, so the configured timeout applies.
fn milliseconds(number: i64) -> Option<u64> {
    u64::try_from(number).ok().filter(|time| *time > 0)
}

/// `set-src` (`end` is 0) and `set-dst` (`end` is 1).
fn ip(context: &mut Context<'_>, args: &mut Args<'_>, end: usize) -> Result<Action, Fault> {
    let value = context.next_expression(args)?;
    edit(move |message| {
        let ip = value.eval(&message.inputs()).value().and_then(|value| value.to_address());
        if let Some(ip) = ip {
            let mut ends = ends(message);
            ends[end] = Some(SocketAddr::new(ip, ends[end].map_or(0, |end| end.port())));
            message.set_addresses(ends);
        }
        Ok(())
    })
}

/// `set-src-port` and `set-dst-port`
fn port(context: &mut Context<'_>, args: &mut Args<'_>, end: usize) -> Result<Action, Fault> {
    let value = context.next_expression(args)?;
    edit(move |message| {
        if let Some(port) = message.number(&value) {
            let mut ends = ends(message);
            // A unix socket client has no address, and the rule that sets one may come later.
            let unspecified = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
            ends[end].get_or_insert(unspecified).set_port(port as u16);
            message.set_addresses(ends);
        }
        Ok(())
    })
}

fn ends(message: &dyn Message) -> [Option<SocketAddr>; 2] {
    let client = message.inputs().client;
    [client.source, client.destination]
}
