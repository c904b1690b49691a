//! The smaller sections (`resolvers`, `mailers`, `ring`, `http-errors`), and the list of section types.

use std::time::Duration;

use crate::files::inputs;
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault, unenforced};
use crate::keyword::context::Context;
use crate::keyword::value::{
    AMOUNT, CHOICE, COUNT, LIMIT, SIZE, SWITCH, TIME, TIMEOUT, put, range, set,
};
use crate::keyword::{Keyword, SectionInfo, address, apply, done, field, ignored, key};
use crate::model::Config;
use crate::model::bind::Endpoint;
use crate::model::log::Sink;
use crate::model::section::{
    Hold, LogForward, Mailers, NameServer, Program, Resolvers, Ring, RingServer, SenderAsHost,
};
use crate::model::server::Server;
use crate::proxy::{bind, server};
use crate::rule::{ErrorPage, reply};
use crate::sections::global::socket;
use crate::sections::log;
use crate::syntax::lexer::Word;
use crate::syntax::reader::{Prefix, Section};

/// The keywords that start a section.
pub(crate) const KINDS: &[&str] = &[
    "global",
    "defaults",
    "frontend",
    "backend",
    "listen",
    "userlist",
    "resolvers",
    "peers",
    "mailers",
    "ring",
    "http-errors",
    "cache",
    "program",
    "fcgi-app",
    "log-forward",
    "log-profile",
    "crt-store",
    "traces",
    "acme",
    "healthcheck",
];

/// `option httplog`
pub(crate) const HTTP_LOG: &str = "%ci:%cp [%tr] %ft %b/%s %TR/%Tw/%Tc/%Tr/%Ta %ST %B %CC %CS %tsc \
                                   %ac/%fc/%bc/%sc/%rc %sq/%bq %hr %hs %{+Q}r";
/// `option httpslog`
pub(crate) const HTTPS_LOG: &str = "%ci:%cp [%tr] %ft %b/%s %TR/%Tw/%Tc/%Tr/%Ta %ST %B %CC %CS %tsc %ac/%fc/%bc/%sc/%rc %sq/%bq %hr %hs \
     %{+Q}r %[fc_err]/%[ssl_fc_err,hex]/%[ssl_c_err]/%[ssl_c_ca_err]/%[ssl_fc_is_resumed] \
     %[ssl_fc_sni]/%sslv/%sslc";
/// `option tcplog`
pub(crate) const TCP_LOG: &str =
    "%ci:%cp [%t] %ft %b/%s %Tw/%Tc/%Tt %B %ts %ac/%fc/%bc/%sc/%rc %sq/%bq";
/// `option httplog clf`
pub(crate) const HTTP_CLF_LOG: &str = "%{+Q}o %{-Q}ci - - [%trg] %r %ST %B \"\" \"\" %cp %ms %ft %b %s %TR %Tw %Tc \
                                       %Tr %Ta %tsc %ac %fc %bc %sc %rc %sq %bq %CC %CS %hrl %hsl";
/// `option tcplog clf`
pub(crate) const TCP_CLF_LOG: &str = "%{+Q}o %{-Q}ci - - [%T] \"TCP \" 000 %B \"\" \"\" %cp %ms %ft %b %s %Th %Tw %Tc \
                                      %Tt %U %ts-- %ac %fc %bc %sc %rc %sq %bq \"\" \"\" ";

/// The environment variables with the predefined log formats, which files can extend.
pub(crate) const LOG_FORMATS: &[(&str, &str)] = &[
    ("HAPROXY_HTTP_LOG_FMT", HTTP_LOG),
    ("HAPROXY_HTTPS_LOG_FMT", HTTPS_LOG),
    ("HAPROXY_TCP_LOG_FMT", TCP_LOG),
    ("HAPROXY_HTTP_CLF_LOG_FMT", HTTP_CLF_LOG),
    ("HAPROXY_TCP_CLF_LOG_FMT", TCP_CLF_LOG),
];

/// Parses the lines of a section with a table.
pub(crate) fn lines<T>(
    table: &'static [&'static [Keyword<T>]],
    section: &Section,
    context: &mut Context<'_>,
    target: &mut T,
) {
    let kind = section.head.words[0].text.clone();
    let name = section.head.words.get(1).map_or("", |word| word.text.as_str());
    for line in &section.lines {
        apply(table, SectionInfo { bit: ANY, section: &kind, name }, context, target, line);
    }
}

/// `resolvers`
pub(crate) static RESOLVERS: &[&[Keyword<Resolvers>]] = &[&[
    key("nameserver", "<id> <address>[:<port>] [<option>…]", ANY, name_server)
        .note("options need tcp@; only source and the TLS options apply"),
    key("parse-resolv-conf", "", ANY, |context, it, args| {
        let found = system_servers(context);
        it.servers.extend(found.ok_or_else(|| args.missing("/etc/resolv.conf to be readable"))?);
        Ok(())
    }),
    field("resolve_retries", AMOUNT, |it| &mut it.retries),
    field("timeout resolve", TIME, |it| &mut it.interval),
    field("timeout retry", TIME, |it| &mut it.timeout),
    field("hold valid", TIME, |it| &mut it.hold.valid),
    field("hold obsolete", TIME, |it| &mut it.hold.obsolete),
    field("hold nx", TIME, |it| &mut it.hold.nx),
    field("hold refused", TIME, |it| &mut it.hold.refused),
    field("hold timeout", TIME, |it| &mut it.hold.timeout),
    field("hold other", TIME, |it| &mut it.hold.other),
    field("accepted_payload_size", range(512, 65535), |it| &mut it.payload),
]];

/// Parses a `nameserver` line. One that uses TCP may have the options of a `server` line.
fn name_server(
    context: &mut Context<'_>,
    section: &mut Resolvers,
    args: &mut Args<'_>,
) -> Result<(), Fault> {
    let name = args.need("<id> and <addr>[:<port>] as arguments")?;
    let over_tcp = args.peek().is_some_and(address::is_stream);
    let address = socket(context, args, Some(53))?;
    let mut server = NameServer { over_tcp, ..NameServer::new(&name.text, address) };
    if over_tcp && args.peek().is_some() {
        let mut words = vec![name.clone(), name.with_text(address.to_string())];
        words.extend_from_slice(args.rest());
        context.start_section("resolvers", &section.name);
        let Server { tls, source, .. } = plain_server(context, args, &words, "a nameserver")?;
        server.tls = tls.map(Into::into);
        if let Some(source) = source {
            server.source = source.address.map(|from| from.ip());
            if source.usesrc.is_some() || source.interface.is_some() {
                context.warn_no_effect("usesrc or interface of a nameserver", args.span);
            }
        }
    }
    section.servers.push(server);
    Ok(())
}

/// The name servers in `/etc/resolv.conf`; `None` if it is unreadable.
fn system_servers(context: &Context<'_>) -> Option<Vec<NameServer>> {
    let _kind = context.overlay.reading(inputs::Kind::System);
    let text = context.environment.read(std::path::Path::new("/etc/resolv.conf")).ok()?;
    let text = String::from_utf8_lossy(&text);
    let servers = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let name = words.next().filter(|word| *word == "nameserver").and(words.next())?;
        let address: std::net::IpAddr = name.parse().ok()?;
        Some(NameServer::new(name, (address, 53).into()))
    });
    Some(servers.collect())
}

/// Adds a `resolvers default` section with the system's name servers, unless it exists or there are none.
pub(crate) fn add_default_resolvers(context: &Context<'_>, config: &mut Config) {
    if config.global.http_client_no_resolvers
        || config.resolvers.iter().any(|it| it.name == "default")
    {
        return;
    }
    if let Some(servers) = system_servers(context).filter(|it| !it.is_empty()) {
        config.resolvers.push(Resolvers { servers, ..resolvers("default") });
    }
}

/// A `resolvers` section with default settings.
pub(crate) fn resolvers(name: &str) -> Resolvers {
    let hold = Duration::from_secs(30);
    Resolvers {
        only_ipv4: None,
        ipv6_needs_route: false,
        name: name.to_owned(),
        servers: Vec::new(),
        retries: 3,
        interval: Duration::from_secs(1),
        timeout: Duration::from_secs(1),
        hold: Hold {
            valid: Duration::from_secs(10),
            obsolete: Duration::ZERO,
            nx: hold,
            refused: hold,
            timeout: hold,
            other: hold,
        },
        payload: 512,
    }
}

/// `program`
pub(crate) static PROGRAM: &[&[Keyword<Program>]] = &[&[
    key("command", "<command> [<argument>…]", ANY, |_, it, args| {
        it.command = vec![args.text("a command with its arguments")?];
        it.command.extend(args.rest().iter().map(|word| word.text.clone()));
        Ok(())
    }),
    key("user", "<name>", ANY, |context, it, args| set(&mut it.uid, context.user(args))),
    key("group", "<name>", ANY, |context, it, args| set(&mut it.gid, context.group(args))),
    key("option start-on-reload", "", ANY, |_, it: &mut Program, args| {
        put(&mut it.no_start_on_reload, !args.on())
    })
    .negatable(),
]];

/// `mailers`
pub(crate) static MAILERS: &[&[Keyword<Mailers>]] = &[&[
    key("mailer", "<name> <address>:<port>", ANY, |context, it, args| {
        let name = args.text("<name> and <addr>[:<port>] as arguments")?;
        it.mailers.push((name, socket(context, args, None)?));
        Ok(())
    }),
    field("timeout mail", TIME, |it| &mut it.timeout),
]];

/// `ring`
pub(crate) static RING: &[&[Keyword<Ring>]] = &[&[
    field("size", SIZE, |it| &mut it.size),
    field("format", CHOICE, |it| &mut it.format),
    field("maxlen", COUNT, |it| &mut it.length),
    key("server", "<name> <address> [log-proto legacy|octet-count] [<option>…]", ANY, ring_server)
        .note("only log-proto, source and the TLS options apply"),
    done(&["description"], ANY),
    ignored(&["backing-file"], ANY).because("rings are kept only in memory"),
    field("timeout connect", TIMEOUT, |it| &mut it.timeouts.connect),
    field("timeout server", TIMEOUT, |it| &mut it.timeouts.server),
    ignored(&["timeout client"], ANY).because("a ring has no clients"),
]];

/// A `server` of a `ring`.
fn ring_server(
    context: &mut Context<'_>,
    ring: &mut Ring,
    args: &mut Args<'_>,
) -> Result<(), Fault> {
    let name = args.need("<name> and <addr>[:<port>] as arguments")?;
    let host = args.peek().and_then(|text| address::parse(text, context.environment).ok());
    let (mut sink, address) = if let Some(path) = host.and_then(|it| it.host.path()) {
        (Sink::UnixStream(path, false), args.text("an address")?)
    } else {
        let address = socket(context, args, Some(514))?;
        (Sink::Tcp(address, false, None), address.to_string())
    };
    let mut words = vec![name.clone(), name.with_text(address)];
    let mut counted = false;
    while let Some(word) = args.word() {
        match word.text.as_str() {
            "log-proto" => counted = args.choice(&[("legacy", false), ("octet-count", true)])?,
            _ => words.push(word.clone()),
        }
    }
    if let Sink::Tcp(_, own, _) | Sink::UnixStream(_, own) = &mut sink {
        *own = counted;
    }
    context.start_section("ring", &ring.name);
    let Server { tls, source, .. } = plain_server(context, args, &words, "a ring's server")?;
    if source.as_ref().is_some_and(|it| it.usesrc.is_some()) {
        context.warn_no_effect("usesrc of a ring's server", args.span);
    }
    if let Sink::Tcp(.., own) = &mut sink {
        *own = source.map(Box::new);
    }
    ring.servers.push(RingServer { sink, tls });
    Ok(())
}

/// Parses a `server` line of which only the TLS options and possibly `source` apply. `subject` names
/// the server in warnings.
fn plain_server(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    words: &[Word],
    subject: &str,
) -> Result<Server, Fault> {
    let mut line = Args::new("server", args.span, words, Prefix::None);
    let mut server = server::line(&server::Draft::new(), context, &mut line)?;
    args.warnings.append(&mut line.warnings);
    server.tls.take_if(|tls| !tls.traffic);
    let sni = server.tls.as_ref().and_then(|tls| tls.sni.as_ref());
    let others = [
        ("sni without str()", sni.is_some_and(|sni| sni.constant().is_none())),
        ("check", server.check.enabled),
        ("disabled", server.disabled),
        ("namespace", server.namespace.is_some()),
        ("resolvers", server.resolvers.is_some()),
        ("send-proxy", server.send_proxy.is_some()),
        ("socks4", server.socks4.is_some()),
    ];
    for (what, _) in others.iter().filter(|(_, is_set)| *is_set) {
        context.warn_no_effect(&format!("{what} of {subject}"), args.span);
    }
    Ok(server)
}

/// A `log-forward` section being parsed.
pub(crate) struct Forward {
    pub(crate) section: LogForward,
    pub(crate) log_global: bool,
    /// `backlog`, for the `bind` lines that have none.
    pub(crate) backlog: Option<u32>,
}

/// `log-forward`
pub(crate) static LOG_FORWARD: &[&[Keyword<Forward>]] = &[&[
    key("bind", "<address>[,…] [<option>…]", ANY, |context, it, args| {
        it.section.binds.push(bind::line(context, args)?);
        Ok(())
    }),
    key("dgram-bind", "<address>[,…] [<option>…]", ANY, |context, it: &mut Forward, args| {
        let mut bind = bind::line(context, args)?;
        if bind.tls.is_some() {
            return Err(unenforced("ssl", bind.span, "TLS is not supported over UDP"));
        }
        for endpoint in &mut bind.endpoints {
            if let Endpoint::Ip(address) = endpoint {
                *endpoint = Endpoint::Datagram(*address);
            }
        }
        it.section.binds.push(bind);
        Ok(())
    })
    .note("ssl is an error; a unix socket has no effect"),
    key("log", log::ARGUMENTS, ANY, |context, it: &mut Forward, args| {
        log::line(context, args, &mut it.section.targets, &mut it.log_global)
    })
    .negatable(),
    field("maxconn", AMOUNT, |it| &mut it.section.connections),
    field("timeout client", TIMEOUT, |it| &mut it.section.timeout),
    field("option assume-rfc6587-ntf", SWITCH, |it| &mut it.section.no_octet_count),
    field("option dont-parse-log", SWITCH, |it| &mut it.section.unparsed),
    key("option host", "replace|fill|keep|append", ANY, |_, it, args| {
        use SenderAsHost::{Append, Fill, Keep, Replace};
        let modes = [("replace", Replace), ("fill", Fill), ("keep", Keep), ("append", Append)];
        put(&mut it.section.host, args.choice(&modes)?)
    }),
    field("backlog", LIMIT, |it| &mut it.backlog),
]];

/// `http-errors`
pub(crate) static HTTP_ERRORS: &[&[Keyword<Vec<ErrorPage>>]] =
    &[&[key("errorfile", "<status> <file>", ANY, |context, it, args| {
        let page = reply::errorfile(context, args)?;
        page.into_iter().for_each(|page| reply::put(it, page));
        Ok(())
    })]];
