//! `server`, `default-server` and `server-template` lines.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use sample::{Format, FormatTarget};

use crate::diagnostics::{Consistency, Finding};
use crate::keyword::address::{Host, Port};
use crate::keyword::arguments::{Args, Fault, bad, bad_name, unsupported};
use crate::keyword::context::Context;
use crate::keyword::value::{
    ADDRESS, CHOICE, COUNT, DELAY, EXPRESSION, FILE, NAME, NUMBER, OFF, ON, PROTOCOLS, TIME,
    TIMEOUT, UNSIGNED, put, range, set, text, words,
};
use crate::keyword::{
    Keyword, Table, address, field, ignored_option, option, options, reason, similar,
};
use crate::model::bind::{Verify, Versions};
use crate::model::check::Agent;
use crate::model::server::{
    self as model, ClientTls, Origin, ProxyProtocol, Server, Source, UseSource, WebSocket,
};
use crate::syntax::lexer::Word;
use crate::tls::acme::AcmeOptions;
use crate::{Change, tls};

/// A `server` line being parsed, or the settings of `default-server`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Draft {
    server: Server,
    tls: ClientTls,
    /// `verify`
    verify: Option<Verify>,
    /// `no-tls-tickets` and `tls-tickets`
    no_tickets: Option<bool>,
    /// `sni-auto` and `no-sni-auto`
    auto_sni: Option<bool>,
    /// `check-sni-auto` and `no-check-sni-auto`
    check_auto_sni: Option<bool>,
    /// Whether `ca-file` is set, possibly to the system's CAs.
    has_ca_file: bool,
    /// The port in `addr`, which applies if `port` is not set.
    address_port: Option<u16>,
    /// `agent-check`
    agent: bool,
    agent_port: Option<u16>,
    agent_address: Option<IpAddr>,
    agent_interval: Option<Duration>,
    agent_send: Option<String>,
    /// `send-proxy` and `send-proxy-v2`; if both are set, version 2 wins.
    proxy_versions: [bool; 2],
    /// `proxy-v2-options`
    proxy_options: Vec<String>,
    /// `set-proxy-v2-tlv-fmt`
    proxy_values: Vec<(u8, Format)>,
    /// `init-addr`; empty if not set.
    init_addr: Vec<InitAddr>,
}

/// One method of `init-addr`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InitAddr {
    Last,
    System,
    None,
    Ip(IpAddr),
}

/// The valid values of `proxy-v2-options`.
const PROXY_OPTIONS: [&str; 8] =
    ["ssl", "cert-cn", "ssl-cipher", "cert-sig", "cert-key", "authority", "crc32c", "unique-id"];

/// A `send-proxy…` or `no-send-proxy…` row. Each sets or clears its own version and options, and leaves the others.
macro_rules! send_proxy {
    ($name:literal, $on:literal, $version:literal, $($more:literal),*) => {
        option($name, "", |_, it: &mut Draft, _| {
            let more: &[&str] = &[$($more),*];
            it.proxy_versions[$version - 1] = $on;
            it.proxy_options.retain(|option| !more.contains(&option.as_str()));
            it.proxy_options.extend(more.iter().filter(|_| $on).map(|it| (*it).to_owned()));
            Ok(())
        })
    };
}

pub(crate) static TABLES: Table<Draft> = &[OPTIONS, &tls::limits(), &tls::versions()];

impl tls::HasVersions for Draft {
    fn limits(&mut self) -> &mut Versions {
        &mut self.tls.versions
    }
}

static OPTIONS: &[Keyword<Draft>] = &[
    field("check", ON, |it| &mut it.server.check.enabled),
    field("no-check", OFF, |it| &mut it.server.check.enabled),
    option("healthcheck", "<section>", |context, it, args| {
        set(&mut it.server.check.section, crate::check::section::named(context, args))
    }),
    field("inter", DELAY, |it| &mut it.server.check.interval),
    field("fastinter", DELAY, |it| &mut it.server.check.fast),
    field("downinter", DELAY, |it| &mut it.server.check.down),
    field("rise", COUNT, |it| &mut it.server.check.rise),
    field("fall", COUNT, |it| &mut it.server.check.fall),
    field("port", NUMBER.or_none(), |it| &mut it.server.check.port),
    option("addr", "<address>", |context, it, args| {
        let address = crate::sections::global::socket(context, args, Some(0))?;
        it.server.check.address = Some(address.ip()).filter(|ip| !ip.is_unspecified());
        it.address_port = it.server.check.address.and(Some(address.port())).filter(|it| *it > 0);
        Ok(())
    }),
    field("check-ssl", ON, |it| &mut it.server.check.tls),
    field("no-check-ssl", OFF, |it| &mut it.server.check.tls),
    field("check-sni", NAME, |it| &mut it.server.check.sni),
    field("check-sni-auto", ON, |it| &mut it.check_auto_sni),
    field("no-check-sni-auto", OFF, |it| &mut it.check_auto_sni),
    field("check-proto", text("h1|h2|fcgi", "a protocol"), |it| &mut it.server.check.protocol),
    field("check-alpn", PROTOCOLS, |it| &mut it.server.check.alpn),
    field("check-send-proxy", ON, |it| &mut it.server.check.send_proxy),
    field("no-check-send-proxy", OFF, |it| &mut it.server.check.send_proxy),
    field("check-via-socks4", ON, |it| &mut it.server.check.via_socks4),
    field("agent-check", ON, |it| &mut it.agent),
    field("no-agent-check", OFF, |it| &mut it.agent),
    field("agent-port", NUMBER.or_none(), |it| &mut it.agent_port),
    field("agent-addr", ADDRESS, |it| &mut it.agent_address),
    field("agent-inter", DELAY, |it| &mut it.agent_interval),
    field("agent-send", text("<text>", "a string"), |it| &mut it.agent_send),
    option("weight", "<0..256>", |_, it, args| {
        if args.take_empty("0") {
            return put(&mut it.server.weight, 0);
        }
        let word = args.need("an integer argument")?;
        let name = &it.server.name;
        // `10%`, `10;` and `10.5` are 10.
        let whole = word.text.split('.').next().unwrap_or_default();
        match whole.trim_end_matches(|it: char| !it.is_ascii_digit()).parse::<i64>() {
            Ok(weight @ 0..=256) => it.server.weight = weight as u32,
            Ok(weight) => {
                let message = format!("weight of server {name} is not within 0 and 256 ({weight})");
                return Err(bad(word, message));
            }
            Err(_) => {
                return Err(bad(
                    word,
                    format!("'weight' expects an integer argument (got '{}')", word.text),
                ));
            }
        }
        Ok(())
    }),
    field("maxconn", UNSIGNED, |it| &mut it.server.maxconn),
    field("minconn", UNSIGNED, |it| &mut it.server.minconn),
    field("maxqueue", UNSIGNED, |it| &mut it.server.maxqueue),
    field("backup", ON, |it| &mut it.server.backup),
    field("no-backup", OFF, |it| &mut it.server.backup),
    field("disabled", ON, |it| &mut it.server.disabled),
    field("enabled", OFF, |it| &mut it.server.disabled),
    field("cookie", text("<value>", "a value"), |it| &mut it.server.cookie),
    field("id", COUNT, |it| &mut it.server.id),
    field("slowstart", TIMEOUT, |it| &mut it.server.slow_start),
    option("track", "[<backend>/]<server>", |context, it, args| {
        let word = args.need("[<backend>/]<server>")?;
        let (backend, server) = word.text.split_once('/').unwrap_or((&context.name, &word.text));
        it.server.track = Some((backend.into(), server.into()));
        Ok(())
    }),
    option("observe", "layer4|layer7", |_, it, args| {
        it.server.observe =
            args.choice(&[("none", None), ("layer4", Some(false)), ("layer7", Some(true))])?;
        Ok(())
    }),
    field("error-limit", COUNT, |it| &mut it.server.error_limit),
    option("guid", "<guid>", |_, it, args| {
        it.server.guid = Some(args.need("a GUID")?.text.as_str().into());
        Ok(())
    }),
    field("hash-key", CHOICE, |it| &mut it.server.hash_key),
    field("init-state", CHOICE, |it| &mut it.server.initial),
    field("on-error", CHOICE, |it| &mut it.server.on_error),
    field("on-marked-down", words(&[("shutdown-sessions", true)]), |it| {
        &mut it.server.shutdown_sessions_when_down
    }),
    field("on-marked-up", words(&[("shutdown-backup-sessions", true)]), |it| {
        &mut it.server.shutdown_backup_sessions_when_up
    }),
    // ---- connections --------------------------------------------------------------------------
    send_proxy!("send-proxy", true, 1,),
    send_proxy!("send-proxy-v2", true, 2,),
    send_proxy!("send-proxy-v2-ssl", true, 2, "ssl"),
    send_proxy!("send-proxy-v2-ssl-cn", true, 2, "ssl", "cert-cn"),
    send_proxy!("no-send-proxy", false, 1,),
    send_proxy!("no-send-proxy-v2", false, 2,),
    send_proxy!("no-send-proxy-v2-ssl", false, 2, "ssl", "cert-cn"),
    send_proxy!("no-send-proxy-v2-ssl-cn", false, 2, "ssl", "cert-cn"),
    option("proxy-v2-options", "<option>[,…]", |_, it, args| {
        let word = args.need("a list of options")?;
        it.proxy_options.extend(word.text.split(',').map(str::to_owned));
        match it.proxy_options.iter().find(|it| !PROXY_OPTIONS.contains(&it.as_str())) {
            Some(unknown) => {
                Err(bad(word, format!("'{unknown}' : proxy v2 option not implemented")))
            }
            None => Ok(()),
        }
    }),
    option("set-proxy-v2-tlv-fmt", "(<id>) [<format>]", |context, it, args| {
        let id = args.keyword.split_once('(').and_then(|(_, id)| id.strip_suffix(')'));
        let id = id.and_then(|id| match id.strip_prefix("0x") {
            Some(digits) => u8::from_str_radix(digits, 16).ok(),
            None => id.parse().ok(),
        });
        let id = id.ok_or_else(|| args.missing("a number from 0 to 255 in parentheses"))?;
        let format = match args.word().filter(|word| !word.text.is_empty()) {
            Some(word) => context.log_format(word, FormatTarget::Value)?,
            None => Format::literal(""),
        };
        it.proxy_values.push((id, format));
        Ok(())
    }),
    option("source", "<address> [usesrc …] [interface <name>]", |context, it, args| {
        set(&mut it.server.source, source(context, args))
    }),
    field("redir", text("<prefix>", "a prefix"), |it| &mut it.server.redirect),
    field("tcp-ut", TIME, |it| &mut it.server.user_timeout),
    field("cc", text("<algorithm>", "a TCP congestion control algorithm"), |it| {
        &mut it.server.congestion
    }),
    field("tfo", ON, |it| &mut it.server.fast_open),
    field("no-tfo", OFF, |it| &mut it.server.fast_open),
    field("strict-maxconn", ON, |it| &mut it.server.strict_maxconn),
    field("no-strict-maxconn", OFF, |it| &mut it.server.strict_maxconn),
    field("pool-max-conn", range(-1, u64::MAX), |it| &mut it.server.pool_max),
    field("pool-low-conn", UNSIGNED, |it| &mut it.server.pool_low),
    field("pool-purge-delay", TIME, |it| &mut it.server.pool_purge),
    field("idle-ping", TIME.or_none(), |it| &mut it.server.idle_ping),
    field("max-reuse", range(-1, u64::MAX), |it| &mut it.server.max_reuse),
    field("socks4", ADDRESS, |it| &mut it.server.socks4),
    option("namespace", "<name>|*", |context, it, args| {
        set(&mut it.server.namespace, context.namespace(args))
    }),
    option("proto", "h1|h2|fcgi", |context, it: &mut Draft, args| {
        set(&mut it.server.protocol, crate::proxy::bind::protocol(context, args))
    })
    .note("other protocols have no effect"),
    field("pool-conn-name", EXPRESSION, |it| &mut it.server.pool_name),
    option("ws", "auto|h1|h2", |_, it, args| {
        it.server.websocket = args.choice(&[
            ("auto", None),
            ("h1", Some(WebSocket::Http1)),
            ("h2", Some(WebSocket::Http2)),
        ])?;
        Ok(())
    }),
    field("log-proto", words(&[("legacy", false), ("octet-count", true)]), |it| {
        &mut it.server.counts_octets
    }),
    field("log-bufsize", crate::keyword::value::SIZE, |it: &mut Draft| {
        &mut it.server.log_queue_size
    })
    .note("the queue holds at least 4 MB"),
    field("non-stick", ON, |it| &mut it.server.non_stick),
    field("stick", OFF, |it| &mut it.server.non_stick),
    // ---- name resolution ----------------------------------------------------------------------
    field("resolvers", text("<section>", "a 'resolvers' section"), |it| &mut it.server.resolvers),
    field("resolve-prefer", words(&[("ipv4", true), ("ipv6", false)]), |it| {
        &mut it.server.prefer_ipv4
    }),
    option("resolve-net", "<network>[,…]", |context, it, args| {
        let word = args.need("a list of networks")?;
        let nets = word.text.split(',').map(|part| context.net(&word.with_text(part)));
        it.server.prefer_nets = nets.collect::<Result<_, _>>()?;
        Ok(())
    }),
    option("resolve-opts", "allow-dup-ip|ignore-weight|prevent-dup-ip[,…]", |_, it, args| {
        if args.take_empty("the default") {
            return Ok(());
        }
        let word = args.need("a list of options")?;
        for part in word.text.split_terminator(',') {
            match part {
                "allow-dup-ip" => it.server.shares_address = true,
                "prevent-dup-ip" => it.server.shares_address = false,
                "ignore-weight" => it.server.ignores_weight = true,
                _ => {
                    let known = ["allow-dup-ip", "ignore-weight", "prevent-dup-ip"];
                    let message = format!("'{part}' : unknown resolve-opts option");
                    return Err(Box::new(similar(message, word, known)));
                }
            }
        }
        Ok(())
    }),
    option("init-addr", "last|libc|none|<ip>[,…]", |_, it, args| {
        if args.take_empty("the default") {
            return put(&mut it.init_addr, Vec::new());
        }
        let word = args.need("'last', 'libc', 'none' or an address")?;
        let list = word.text.split_terminator(',').map(|part| match part {
            "last" => Some(InitAddr::Last),
            "libc" => Some(InitAddr::System),
            "none" => Some(InitAddr::None),
            _ => part.parse().ok().map(InitAddr::Ip),
        });
        let list: Option<Vec<InitAddr>> = list.collect();
        it.init_addr =
            list.ok_or_else(|| bad(word, format!("'init-addr' does not accept '{}'", word.text)))?;
        Ok(())
    }),
    // ---- TLS ----------------------------------------------------------------------------------
    option("ssl", "", |_, it, _| {
        (it.server.had_tls, it.tls.traffic, it.server.no_tls) = (true, true, false);
        Ok(())
    }),
    option("no-ssl", "", |_, it, _| {
        (it.tls.traffic, it.server.no_tls) = (false, true);
        Ok(())
    }),
    option("verify", "none|required", |_, it, args| {
        it.verify = Some(args.choice(&[("none", Verify::None), ("required", Verify::Required)])?);
        Ok(())
    }),
    field("verifyhost", NAME, |it| &mut it.tls.host),
    option("no-verifyhost", "", |_, it, _| put(&mut it.tls.host, None)),
    option("ca-file", "<file>", |context, it, args| {
        it.tls.ca_file = Some(tls::ca_file(context, args)?);
        it.has_ca_file = true;
        Ok(())
    }),
    field("crl-file", FILE, |it| &mut it.tls.crl_file),
    option("crt", "<file>", |context, it, args| {
        let word = args.need("a certificate file")?;
        it.tls.certificate =
            tls::certificates(context, word, &[], &AcmeOptions::default())?.into_iter().next();
        Ok(())
    }),
    field("sni", EXPRESSION, |it| &mut it.tls.sni),
    field("sni-auto", ON, |it| &mut it.auto_sni),
    field("no-sni-auto", OFF, |it| &mut it.auto_sni),
    field("alpn", PROTOCOLS, |it| &mut it.tls.alpn),
    field("no-ssl-reuse", ON, |it| &mut it.tls.no_reuse),
    field("ssl-reuse", OFF, |it| &mut it.tls.no_reuse),
    field("no-tls-tickets", ON, |it| &mut it.no_tickets),
    field("tls-tickets", OFF, |it| &mut it.no_tickets),
    option("no-renegotiate", "", |_, _, _| Ok(())).note("not needed: TLS is never renegotiated"),
    crate::proxy::bind::md5_signature(),
    crate::proxy::bind::encrypted_hello(),
    // ---- accepted, but without effect ---------------------------------------------------------
    ignored_option("allow-0rtt", "").because(reason::EARLY_DATA),
    ignored_option("check-pool-conn-name", "<name>")
        .because("health checks always open their own connection"),
    ignored_option("check-reuse-pool", "")
        .because("health checks always open their own connection"),
    ignored_option("ktls", "<on>").because(reason::KTLS),
    ignored_option("no-check-reuse-pool", "")
        .because("health checks always open their own connection"),
    ignored_option("npn", "<protocols>").because(reason::NPN),
    ignored_option("renegotiate", "").because("TLS renegotiation is not supported"),
    ignored_option("shard", "<number>").because(reason::SHARDS),
];

impl Draft {
    /// A server with default options.
    pub(crate) fn new() -> Self {
        let server = Server {
            weight: 1,
            error_limit: 10,
            pool_max: -1,
            pool_purge: Duration::from_secs(5),
            max_reuse: -1,
            ..Server::default()
        };
        Self { server, ..Self::default() }
    }

    /// `default-server <option>…`
    pub(crate) fn defaults(
        &mut self,
        context: &mut Context<'_>,
        args: &mut Args<'_>,
    ) -> Result<(), Fault> {
        let what = format!("'default-server {}'", context.name);
        options(TABLES, &what, context, self, args)?;
        if self.server.guid.take().is_some() {
            let message = format!("{what} : 'guid' is ignored, because each server needs its own");
            args.warnings.push(Finding::warning(Consistency::Duplicate, message).at(args.span, ""));
        }
        let files = &mut context.default_files;
        files.ca_files.extend(self.tls.ca_file.clone().map(|it| (it.path, it.pem)));
        files.crl_files.extend(self.tls.crl_file.clone().map(|it| (it.path, it.pem)));
        Ok(())
    }

    /// Parses the address and options of a line. Returns the address family that its host name requires (`true`: IPv6).
    fn read(
        &mut self,
        context: &mut Context<'_>,
        args: &mut Args<'_>,
        word: &Word,
    ) -> Result<Option<bool>, Fault> {
        let what = format!("'server {}/{}'", context.name, self.server.name);
        let invalid = |message: String| bad_name(word, format!("{what} : {message}"));
        let address = address::parse(&word.text, context.environment).map_err(invalid)?;
        self.server.is_multipath = address.is_multipath;
        self.server.is_udp =
            address.other_protocol.as_ref().is_some_and(|it| it.starts_with("udp"));
        if let Some(protocol) = address.other_protocol.filter(|_| !self.server.is_udp) {
            return Err(match protocol.as_str() {
                "rhttp" => unsupported("server", word.span, reason::REVERSE_HTTP),
                "quic" | "quic4" | "quic6" => {
                    unsupported("server", word.span, reason::QUIC_TO_SERVERS)
                }
                _ => invalid(format!("'{protocol}@' is not supported here")),
            });
        }
        self.server.address.port = match address.port {
            Port::None => model::Port::Offset(0),
            Port::Offset(offset) => model::Port::Offset(offset),
            Port::Range(0, 0) => model::Port::Offset(0),
            Port::Range(first, last) if first == last => model::Port::Fixed(first),
            Port::Range(..) => {
                return Err(invalid(format!("port range not permitted here in '{}'", word.text)));
            }
        };
        options(TABLES, &what, context, self, args).map_err(|mut fault| {
            if !fault.message.starts_with(&what) {
                fault.message = format!("{what} : {}", fault.message);
            }
            fault
        })?;
        let mut family = None;
        self.server.address.host = match address.host {
            Host::Any(_) => model::Host::OriginalDestination,
            Host::Ip(ip) => model::Host::Ip(ip),
            Host::Unix(path) => model::Host::Unix(path),
            Host::Abstract(name) => model::Host::Abstract(name),
            Host::Descriptor(_) => {
                return Err(invalid("'fd@' is valid only on 'bind' lines".to_owned()));
            }
            Host::Name(name, v6) => {
                family = v6;
                let found = self.address(context, &name, v6, word)?;
                model::Host::Name(name, found)
            }
        };
        Ok(family)
    }

    /// The address in the state file, if no `init-addr` method that could resolve the name precedes `last`.
    fn saved_address(&self, context: &mut Context<'_>, host: &str) -> Option<IpAddr> {
        let key = [&*context.name, &*self.server.name, host];
        let methods = if host.starts_with('_') { self.init_addr() } else { &self.init_addr()[..1] };
        methods
            .contains(&InitAddr::Last)
            .then(|| context.saved.find(context.overlay, key))
            .flatten()
    }

    /// Combines and validates the options.
    fn finish(mut self, context: &mut Context<'_>, word: &Word) -> Result<Server, Fault> {
        let server = &mut self.server;
        let invalid = |message: &str| Err(bad(word, format!("server {} : {message}", word.text)));
        server.send_proxy = match self.proxy_versions {
            [_, true] => Some(ProxyProtocol {
                version: 2,
                options: self.proxy_options,
                values: self.proxy_values,
            }),
            [true, _] => Some(ProxyProtocol { version: 1, ..ProxyProtocol::default() }),
            _ => None,
        };
        if server.is_multipath && server.user_timeout.take().is_some() {
            context.warn_no_effect("tcp-ut with mptcp@", word.span);
        }
        if server.pool_purge.is_zero() {
            server.pool_max = 0;
        }
        let has_own_address = server.check.port.is_some() || server.check.address.is_some();
        server.check.send_proxy |= server.send_proxy.is_some() && !has_own_address;
        if self.agent {
            let Some(port) = self.agent_port.or(server.check.port) else {
                return invalid("does not have agent port. Agent check has been disabled");
            };
            server.check.agent = Some(Agent {
                port,
                address: self
                    .agent_address
                    .or(server.check.address)
                    .filter(|ip| !ip.is_unspecified()),
                interval: self.agent_interval.unwrap_or(Duration::from_secs(2)),
                send: self.agent_send,
            });
        }
        server.check.port = server.check.port.or(self.address_port);
        let used = self.tls.traffic || server.check.tls == Some(true);
        // Checks may use TLS even if traffic does not.
        let has_files = self.has_ca_file || self.tls.certificate.is_some();
        if used || server.had_tls || self.verify.is_some() || has_files {
            if !self.tls.versions.apply_defaults(&context.server_versions) && used {
                context.findings.push(tls::ignored_version_flag(word));
            }
            if used {
                context.findings.append(&mut context.default_tls_warnings[1]);
            }
            self.tls.no_tickets = self.no_tickets.unwrap_or(context.server_no_tickets);
            let default = if context.verify_servers { Verify::Required } else { Verify::None };
            self.tls.verify = self.verify.unwrap_or(default);
            let verifies = used && self.tls.verify == Verify::Required;
            if verifies && !self.has_ca_file && !context.is_disabled {
                let mut fault = bad(
                    word,
                    format!(
                        "server {} : verify is enabled by default but no CA file specified",
                        word.text
                    ),
                );
                fault.help.push(
                    "add 'ca-file @system-ca' for publicly trusted certificates, 'ca-file \
                     <file>' for your own CA, or 'verify none' on a trusted network"
                        .to_owned(),
                );
                return Err(Box::new(fault.naming("@system-ca")));
            }
            if verifies {
                tls::check_root_ca(context, word, &[self.tls.ca_file.as_ref()]);
            }
            if used && self.auto_sni.is_none() && self.tls.sni.is_none() {
                context.record_change(Change::AutoSni, word.span);
            }
            let offers_http2 = self.tls.alpn.iter().any(|name| name == b"h2");
            if used && offers_http2 && server.check.enabled && server.check.alpn.is_empty() {
                context.record_change(Change::CheckAlpn, word.span);
            }
            let is_default = context.global.version.has(Change::AutoSni);
            if self.auto_sni.unwrap_or(is_default) {
                let host = word.with_text("req.hdr(host),field(1,:)");
                server.auto_sni = Some(context.expression(&host)?);
            }
            server.check.auto_sni = self.check_auto_sni.unwrap_or(is_default);
            server.tls = Some(Box::new(self.tls));
        }
        Ok(self.server)
    }

    /// The methods of `init-addr`, or the default ones.
    fn init_addr(&self) -> &[InitAddr] {
        match &self.init_addr[..] {
            [] if self.server.resolvers.is_some() => {
                &[InitAddr::Last, InitAddr::System, InitAddr::None]
            }
            [] => &[InitAddr::Last, InitAddr::System],
            written => written,
        }
    }

    /// Resolves a host name at startup, according to `init-addr`.
    fn address(
        &self,
        context: &mut Context<'_>,
        name: &str,
        v6: Option<bool>,
        word: &Word,
    ) -> Result<Option<IpAddr>, Fault> {
        if self.server.is_template() {
            return Ok(None);
        }
        let (backend, server) = (&context.name, &self.server.name);
        let message = format!("'server {backend}/{server}' : could not resolve address '{name}'");
        let methods = self.init_addr();
        let key = [&**backend, &**server, name];
        // Only a `resolvers` section can look up SRV records.
        if name.starts_with('_') {
            if self.server.resolvers.is_some() {
                return Ok(self.saved_address(context, name));
            }
            let finding = Finding::error(Consistency::Unresolved, message).at(word.span, "");
            let help =
                "use a 'resolvers' section: the system resolver does not look up SRV records";
            return Err(Box::new(finding.help(help)));
        }
        let mut failed = false;
        for method in methods {
            match method {
                InitAddr::Last => {
                    let saved = context.saved.find(context.overlay, key);
                    if saved.is_some() {
                        return Ok(saved);
                    }
                }
                InitAddr::None if failed => {
                    let message = format!("{message}, disabling server");
                    let finding = Finding::warning(Consistency::Unresolved, message);
                    context.findings.push(finding.at(word.span, ""));
                    return Ok(None);
                }
                InitAddr::None => return Ok(None),
                InitAddr::Ip(ip) => return Ok(Some(*ip)),
                InitAddr::System => {
                    let found = Host::Name(name.to_owned(), v6).ip(context.environment);
                    if found.is_some() {
                        return Ok(found);
                    }
                    failed = true;
                }
            }
        }
        if context.is_disabled {
            return Ok(None);
        }
        if context.options.ignore_unresolved {
            context
                .findings
                .push(Finding::warning(Consistency::Unresolved, message).at(word.span, ""));
            return Ok(None);
        }
        let finding = Finding::error(Consistency::Unresolved, message).at(word.span, "");
        Err(Box::new(
            finding.help("with 'init-addr last,libc,none' the server can start without an address"),
        ))
    }
}

/// `server <name> <address>[:<port>] [<option>…]`
pub(crate) fn line(
    defaults: &Draft,
    context: &mut Context<'_>,
    args: &mut Args<'_>,
) -> Result<Server, Fault> {
    let span = args.span;
    let name = args.need("<name> and <addr>[:<port>] as arguments")?;
    let address = args.need("<name> and <addr>[:<port>] as arguments")?;
    crate::sections::check_name(name, "server", context);
    let mut draft = defaults.clone();
    draft.server.name = Arc::from(name.text.as_str());
    draft.server.span = span.to(name.span);
    draft.read(context, args, address)?;
    draft.finish(context, name)
}

/// `server <name> [<option>…]` of a `peers` section, without an address. On that peer's own node
/// the address is on the `bind` line. The other nodes, which may have the same file, wait for it to
/// connect.
pub(crate) fn line_without_address(
    defaults: &Draft,
    context: &mut Context<'_>,
    args: &mut Args<'_>,
) -> Result<Server, Fault> {
    let span = args.span;
    let name = args.need("<name> as argument")?;
    let mut draft = defaults.clone();
    draft.server.name = Arc::from(name.text.as_str());
    draft.server.span = span.to(name.span);
    options(
        TABLES,
        &format!("'server {}/{}'", context.name, name.text),
        context,
        &mut draft,
        args,
    )?;
    draft.finish(context, name)
}

/// Whether a word is an option of a server.
pub(crate) fn is_option(word: &Word) -> bool {
    is_option_name(&word.text)
}

fn is_option_name(text: &str) -> bool {
    TABLES.iter().copied().flatten().flat_map(Keyword::names).any(|name| name == text)
}

/// `server-template <prefix> [<number or range>] <fqdn>[:<port>] [<option>…]`
pub(crate) fn template(
    defaults: &Draft,
    context: &mut Context<'_>,
    args: &mut Args<'_>,
) -> Result<Vec<Server>, Fault> {
    let span = args.span;
    let what = "<prefix> <nb | range> <addr>[:<port>] as arguments";
    let (prefix, range) = (args.need(what)?, args.need(what)?);
    let is_numeric = range.text.bytes().all(|it| it.is_ascii_digit() || it == b'-');
    let precedes_options = args.peek().is_none_or(is_option_name);
    if !is_numeric && (precedes_options || range.text.contains(['.', ':'])) {
        return Ok(vec![template_without_count(defaults, context, args, prefix, range)?]);
    }
    let address = args.need(what)?;
    let (first, last) = match range.text.split_once('-') {
        Some((first, last)) => (first.parse::<u32>().ok(), last.parse::<u32>().ok()),
        None => (Some(1), range.text.parse::<u32>().ok()),
    };
    let (Some(first), Some(last)) = (first, last) else {
        return Err(bad(
            range,
            format!("wrong number or range '{}' for 'server-template'", range.text),
        ));
    };
    if last < first || last - first >= 65536 {
        return Err(bad(
            range,
            format!("wrong number or range '{}' for 'server-template'", range.text),
        ));
    }
    crate::sections::check_name(prefix, "server", context);
    let mut draft = defaults.clone();
    draft.server.name = Arc::from(format!("{}{first}", prefix.text).as_str());
    draft.server.span = span.to(prefix.span);
    draft.server.origin = Origin::Slot;
    let family = draft.read(context, args, address)?;
    let model = draft.clone().finish(context, prefix)?;
    // The address of the servers that are not in the state file, once it has been resolved.
    let mut common = match &model.address.host {
        model::Host::Name(host, ip) if draft.saved_address(context, host).is_none() => Some(*ip),
        _ => None,
    };
    let mut servers = Vec::new();
    for number in first..=last {
        draft.server.name = Arc::from(format!("{}{number}", prefix.text).as_str());
        let mut server = Server { name: Arc::clone(&draft.server.name), ..model.clone() };
        // An explicit `id` or `guid` applies only to the first server.
        if number != first {
            (server.id, server.guid) = (0, None);
        }
        if let model::Host::Name(host, ip) = &mut server.address.host {
            *ip = match (draft.saved_address(context, host), common) {
                (Some(last), _) => Some(last),
                (None, Some(common)) => common,
                (None, None) => *common.insert(draft.address(context, host, family, address)?),
            };
        }
        servers.push(server);
    }
    Ok(servers)
}

/// `server-template <prefix> <fqdn>[:<port>] [<option>…]`
fn template_without_count(
    defaults: &Draft,
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    prefix: &Word,
    address: &Word,
) -> Result<Server, Fault> {
    crate::sections::check_name(prefix, "server", context);
    let mut draft = defaults.clone();
    draft.server.name = Arc::from(format!("{}-*", prefix.text).as_str());
    draft.server.span = args.span.to(prefix.span);
    draft.server.origin = Origin::Template;
    draft.read(context, args, address)?;
    let refuse = |word: &Word, problem: &str, help: &str| {
        let mut fault = bad(word, format!("'server-template' without a number {problem}"));
        fault.help.push(help.to_owned());
        Err(fault)
    };
    let server = &draft.server;
    let model::Host::Name(name, _) = &server.address.host else {
        return refuse(address, "needs a DNS name", "add the number of servers before the address");
    };
    if server.resolvers.is_none() {
        let help = "add 'resolvers <section>', or 'resolvers default' for /etc/resolv.conf";
        return refuse(address, "needs 'resolvers'", help);
    }
    if server.cookie.is_some() {
        let help = "'cookie <name> insert dynamic' and 'dynamic-cookie-key' give each its own";
        return refuse(prefix, "cannot give all its servers the same 'cookie'", help);
    }
    if server.id != 0 || server.guid.is_some() {
        let help = "remove it: the id of each server is derived from its name";
        return refuse(prefix, "cannot give all its servers the same 'id' or 'guid'", help);
    }
    // Options inherited from `default-server` may be meant for other lines, so they get no warning.
    let (is_srv, inherited) = (name.starts_with('_'), &defaults.server);
    for (is_ignored, what) in [
        (draft.init_addr != defaults.init_addr, "init-addr"),
        (server.shares_address && !inherited.shares_address, "resolve-opts allow-dup-ip"),
        (
            !is_srv && server.prefer_nets != inherited.prefer_nets,
            "resolve-net for A or AAAA records",
        ),
        (is_srv && server.address.port != model::Port::Offset(0), "a port for SRV records"),
    ] {
        if is_ignored {
            let what = format!("{what} on a server-template without a number");
            context.warn_no_effect(&what, server.span);
        }
    }
    draft.finish(context, prefix)
}

/// `source <address>[:<port>[-<port>]] [usesrc …] [interface <name>]`, of a server or a backend.
pub(crate) fn source(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Source, Fault> {
    let word = args
        .need("<addr>[:<port>[-<port>]], and optionally 'usesrc' <addr>, and 'interface' <name>")?;
    let address = address::parse(&word.text, context.environment)
        .map_err(|message| bad_name(word, format!("'source' : {message}")))?;
    let (port, last_port) = match address.port {
        Port::None => (0, None),
        Port::Range(first, last) => (first, (last > first).then_some(last)),
        Port::Offset(_) => return Err(bad(word, "'source' : a port cannot be an offset here")),
    };
    let ip = address.host.ip(context.environment);
    let ip =
        ip.ok_or_else(|| bad_name(word, format!("'source' : invalid address: '{}'", word.text)))?;
    let mut source = Source {
        // As in HAProxy, ports apply only together with an address.
        address: (!ip.is_unspecified()).then_some((ip, port).into()),
        last_port,
        usesrc: None,
        interface: None,
    };
    loop {
        if args.flag("usesrc") {
            context.needs_net_admin = true;
            let word =
                args.need("'client', 'clientip', 'hdr_ip(<name>)' or an address after 'usesrc'")?;
            source.usesrc = Some(match word.text.as_str() {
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
                            .map_err(|message| bad_name(word, format!("'usesrc' : {message}")))?,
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
