//! `source` of proxies and servers: the source address of server connections.

use crate::address::{self, Port};
use crate::arguments::{Args, Fault, bad};
use crate::context::Context;
use crate::model::server::{Source, UseSource};

/// `source <address>[:<port>[-<port>]] [usesrc …] [interface <name>]`
pub(crate) fn source(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Source, Fault> {
    let word = args
        .need("<addr>[:<port>[-<port>]], and optionally 'usesrc' <addr>, and 'interface' <name>")?;
    let address = address::parse(&word.text, context.environment)
        .map_err(|message| bad(word, format!("'source' : {message}")))?;
    let (port, last_port) = match address.port {
        Port::None => (0, None),
        Port::Range(first, last) => (first, (last > first).then_some(last)),
        Port::Offset(_) => return Err(bad(word, "'source' : a port cannot be an offset here")),
    };
    let ip = address.host.ip(context.environment);
    let ip = ip.ok_or_else(|| bad(word, format!("'source' : invalid address: '{}'", word.text)))?;
    let mut source = Source {
        // As in HAProxy, ports apply only together with an address.
        address: (!ip.is_unspecified()).then_some((ip, port).into()),
        last_port,
        as_client: None,
        interface: None,
    };
    loop {
        if args.flag("usesrc") {
            context.needs_net_admin = true;
            let word =
                args.need("'client', 'clientip', 'hdr_ip(<name>)' or an address after 'usesrc'")?;
            source.as_client = Some(match word.text.as_str() {
                "client" => UseSource::Client,
                "clientip" => UseSource::ClientIp,
                text => match text.strip_prefix("hdr_ip(").and_then(|it| it.strip_suffix(')')) {
                    Some(header) => {
                        let (name, number) = header.split_once(',').unwrap_or((header, "-1"));
                        let number = number.parse().map_err(|_| {
                            bad(word, "'usesrc' : expected the occurrence number of a header value")
                        })?;
                        UseSource::Header(name.to_lowercase(), number)
                    }
                    None => UseSource::Address(
                        address::socket(text, Some(0), context.environment)
                            .map_err(|message| bad(word, format!("'usesrc' : {message}")))?,
                    ),
                },
            });
        } else if args.flag("interface") {
            source.interface = Some(args.text("an interface name")?);
        } else {
            return Ok(source);
        }
    }
}
