//! `bind` and `stats socket` lines.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::slice;
use std::sync::Arc;

use findings::source::Span;

use crate::diagnostics::{Finding, Usage};
use crate::files::inputs;
use crate::keyword::address::{Host, Port};
use crate::keyword::arguments::{Args, Fault, bad, bad_name, unenforced, unsupported};
use crate::keyword::context::Context;
use crate::keyword::reference::Support;
use crate::keyword::value::{
    CHOICE, COUNT, Choice as _, FILE, LIMIT, NAME, NUMBER, OFF, ON, PROTOCOLS, TIME, put, range,
    set, text, words,
};
use crate::keyword::{Keyword, Table, address, field, ignored_option, option, options, reason};
use crate::model::bind::{
    Bind, Certificate, Congestion, Endpoint, Quic, ServerTls, TicketKeys, Verify, Versions,
};
use crate::syntax::lexer::Word;
use crate::tls;
use crate::tls::acme;
use crate::tls::algorithms::List;

/// A `bind` line being parsed.
#[derive(Default)]
pub(crate) struct Draft {
    bind: Bind,
    /// `ssl`
    ssl: bool,
    tls: ServerTls,
    /// `ecdhe`: applies only if neither the line nor `global` has `curves`.
    curve: Option<String>,
    /// The location of `generate-certificates`, if present.
    generates: Option<Span>,
    /// `ca-sign-file` is loaded at the end of the line, because `ca-sign-pass` may follow it.
    ca_sign_file: Option<Word>,
    /// The `quic-…` options, which are accepted with any address.
    quic: Quic,
}

pub(crate) static TABLES: Table<Draft> = &[OPTIONS, &tls::limits(), &tls::versions()];

impl tls::HasVersions for Draft {
    fn limits(&mut self) -> &mut Versions {
        &mut self.tls.versions
    }
}

static OPTIONS: &[Keyword<Draft>] = &[
    field("name", NAME, |it| &mut it.bind.name),
    field("id", COUNT, |it| &mut it.bind.id),
    field("guid-prefix", text("<prefix>", "a prefix"), |it| &mut it.bind.guid_prefix),
    field("interface", text("<name>", "an interface name"), |it| &mut it.bind.network.interface),
    field("transparent", ON, |it| &mut it.bind.transparent),
    field("v4v6", OFF, |it| &mut it.bind.v6_only),
    field("v6only", ON, |it| &mut it.bind.v6_only),
    field("maxconn", NUMBER, |it| &mut it.bind.maxconn),
    field("backlog", LIMIT, |it| &mut it.bind.backlog),
    field("accept-proxy", ON, |it| &mut it.bind.accept_proxy),
    field("accept-netscaler-cip", COUNT, |it| &mut it.bind.accept_netscaler),
    field("defer-accept", ON, |it| &mut it.bind.defer_accept),
    field("tfo", ON, |it| &mut it.bind.fast_open),
    field("mss", range(-65535, 65535), |it| &mut it.bind.mss),
    option("tcp-ss", "0|1|2", |_, it, args| put(&mut it.bind.save_syn, args.number(0..=2)?)),
    field("tcp-ut", TIME, |it| &mut it.bind.user_timeout),
    field("cc", text("<algorithm>", "a TCP congestion control algorithm"), |it| {
        &mut it.bind.congestion
    }),
    field("idle-ping", TIME.or_none(), |it| &mut it.bind.idle_ping),
    option("namespace", "<name>", |context, it, args| {
        set(&mut it.bind.network.namespace, context.namespace(args))
    }),
    option("mode", "<octal>", |_, it, args| set(&mut it.bind.permissions.0, mode(args))),
    field("uid", NUMBER, |it| &mut it.bind.permissions.1),
    field("gid", NUMBER, |it| &mut it.bind.permissions.2),
    option("user", "<name>", |context, it, args| {
        set(&mut it.bind.permissions.1, context.user(args))
    }),
    option("group", "<name>", |context, it, args| {
        set(&mut it.bind.permissions.2, context.group(args))
    }),
    field("level", CHOICE, |it| &mut it.bind.level),
    option("severity-output", "none|number|string", |_, it, args| {
        let words = ["none", "number", "string"].map(|word| (word, word));
        it.bind.severity = Some(args.choice(&words)?.to_owned());
        Ok(())
    }),
    field("expose-fd", words(&[("listeners", true)]), |it| &mut it.bind.expose_listeners),
    option("proto", "h1|h2", |context, it: &mut Draft, args| {
        set(&mut it.bind.protocol, protocol(context, args))
    })
    .note("other protocols have no effect"),
    md5_signature(),
    encrypted_hello(),
    // ---- HTTP/3 -------------------------------------------------------------------------------
    field("quic-force-retry", ON, |it| &mut it.quic.force_retry),
    option("quic-cc-algo", "cubic|newreno|bbr[(<window>)]", |_, it: &mut Draft, args| {
        let mut word = args.need("an algorithm")?.clone();
        if let Some((name, rest)) = word.text.split_once('(') {
            let window = rest.strip_suffix(')');
            let window = window.ok_or_else(|| bad(&word, "'quic-cc-algo' : missing ')'"))?;
            let window = window.trim_end_matches(',');
            if !window.is_empty() {
                it.quic.max_window = Some(quic_window(&word.with_text(window))?);
            }
            word = word.with_text(name);
        }
        let mut name = Args::new(&args.keyword, args.span, slice::from_ref(&word), args.prefix);
        put(&mut it.quic.congestion, name.choice(Congestion::WORDS)?)
    }),
    // ---- TLS ----------------------------------------------------------------------------------
    field("ssl", ON, |it| &mut it.ssl),
    option("crt", "<file or directory> [acme <name> domains <domains>]", |context, it, args| {
        let word = args.need("a certificate file")?;
        let acme = acme::parse_options(context, args)?;
        it.tls
            .certificates
            .extend(tls::certificates(context, word, &[], &acme)?.into_iter().map(Arc::new));
        let path = tls::resolve_path(context.crt_base.as_ref(), &word.text);
        it.tls.lists.extend(context.overlay.is_folder(&path).then(|| tls::list_name(&path)));
        Ok(())
    }),
    option("default-crt", "<file>", |context, it, args| {
        let word = args.need("a certificate file")?;
        let acme = acme::parse_options(context, args)?;
        let found = tls::certificates(context, word, &[], &acme)?.into_iter();
        it.tls
            .certificates
            .extend(found.map(|it| Arc::new(Certificate { is_default: true, ..it })));
        Ok(())
    }),
    option("crt-list", "<file>", |context, it, args| {
        let word = args.need("a certificate list")?;
        it.tls.certificates.extend(tls::crt_list(context, word)?.into_iter().map(Arc::new));
        it.tls.lists.push(word.text.as_str().into());
        Ok(())
    }),
    field("strict-sni", ON, |it| &mut it.tls.strict_sni),
    field("no-strict-sni", OFF, |it| &mut it.tls.strict_sni),
    field("alpn", PROTOCOLS, |it| &mut it.tls.alpn),
    option("no-alpn", "", |_, it, _| {
        it.tls.alpn.clear();
        put(&mut it.tls.no_alpn, true)
    }),
    field("verify", CHOICE, |it| &mut it.tls.verify),
    field("ca-file", FILE, |it| &mut it.tls.ca_file),
    field("crl-file", FILE, |it| &mut it.tls.crl_file),
    option("crt-ignore-err", "all|<errors>", |_, it, args| {
        ignored_errors(&mut it.tls.ignored_errors, args)
    }),
    option("ca-ignore-err", "all|<errors>", |_, it, args| {
        ignored_errors(&mut it.tls.ignored_ca_errors, args)
    }),
    option("ecdhe", "<curve>", |context, it, args| {
        set(&mut it.curve, List::Curves.read(args, &mut context.findings))
    }),
    field("no-tls-tickets", ON, |it| &mut it.tls.no_tickets),
    field("tls-tickets", OFF, |it| &mut it.tls.no_tickets),
    option("tls-ticket-keys", "<file>", |context, it, args| {
        let word = args.need("a key file")?;
        let _kind = context.overlay.reading(inputs::Kind::Key);
        let text = context.file(word, &word.text)?;
        let keys = ticket_keys(&text);
        let keys = keys.map_err(|error| bad(word, format!("'{}' : {error}", word.text)))?;
        it.tls.ticket_keys = Some(TicketKeys { path: word.text.as_str().into(), keys });
        Ok(())
    }),
    field("ca-verify-file", FILE, |it| &mut it.tls.ca_verify_file),
    field("no-ca-names", ON, |it| &mut it.tls.no_ca_names),
    option("generate-certificates", "", |_, it, args| put(&mut it.generates, Some(args.span))),
    option("ca-sign-file", "<file>", |_, it, args| {
        set(&mut it.ca_sign_file, args.need("a file path").cloned())
    }),
    option("ca-sign-pass", "<password>", |context, _, args| {
        context.passphrases.add(&sample::raw::show(args.need("a passphrase")?.text.as_bytes()));
        Ok(())
    }),
    field("prefer-client-ciphers", ON, |it| &mut it.tls.prefer_client_ciphers),
    // ---- accepted, but without effect ---------------------------------------------------------
    ignored_option("nice", "<number>").because("connections have no scheduling priority"),
    ignored_option("process", "<set>").because(reason::ONE_PROCESS),
    ignored_option("thread", "<set>").because(reason::THREADS),
    ignored_option("shards", "<number>").because(reason::THREADS),
    ignored_option("npn", "<protocols>").because(reason::NPN),
    ignored_option("allow-0rtt", "").because(reason::EARLY_DATA),
    ignored_option("ktls", "<on>").because(reason::KTLS),
    ignored_option("label", "<text>").because("nothing groups sockets by their label"),
    ignored_option("nbconn", "<number>").because(reason::REVERSE_HTTP),
    ignored_option("ocsp-update", "<on>").because(
        "set it in a crt-list or crt-store, or use ocsp-update.mode in the global section",
    ),
    ignored_option("quic-socket", "<mode>").because("QUIC connections share the listening socket"),
];

/// The maximum congestion window of a QUIC connection.
pub(crate) fn quic_window(word: &Word) -> Result<usize, Fault> {
    let size = crate::keyword::arguments::size(&word.text);
    size.filter(|size| (10 << 10..=4 << 30).contains(&(*size as u64))).ok_or_else(|| {
        bad(word, format!("the QUIC window must be a size from 10k to 4g (got '{}')", word.text))
    })
}

/// `tcp-md5sig` of `bind` and `server` lines.
pub(crate) const fn md5_signature<T>() -> Keyword<T> {
    const REASON: &str = "TCP segments are neither signed nor verified";
    option("tcp-md5sig", "<key>", |_, _, args| Err(unenforced("tcp-md5sig", args.span, REASON)))
        .with_support(Support::Refused(REASON))
}

/// `ech` of `bind` and `server` lines.
pub(crate) const fn encrypted_hello<T>() -> Keyword<T> {
    option("ech", "<path>", |_, _, args| Err(unenforced("ech", args.span, reason::ECH)))
        .with_support(Support::Refused(reason::ECH))
}

/// Parses `all`, or a list of OpenSSL error numbers and names.
fn ignored_errors(known: &mut Option<Vec<u32>>, args: &mut Args<'_>) -> Result<(), Fault> {
    let word = args.need("'all' or a list of error numbers")?;
    if word.text == "all" {
        *known = Some(Vec::new());
        return Ok(());
    }
    let number = |error: &str| error.parse().ok().or_else(|| sample::verify_error_code(error));
    let numbers: Option<Vec<u32>> = word.text.split(',').map(number).collect();
    let numbers = numbers.ok_or_else(|| {
        let example = "10,X509_V_ERR_CERT_REVOKED";
        bad(word, format!("'{}' takes 'all', or numbers and names such as {example}", args.keyword))
    })?;
    if !matches!(known, Some(all) if all.is_empty()) {
        known.get_or_insert_default().extend(numbers);
    }
    Ok(())
}

/// The argument of `proto`.
pub(crate) fn protocol(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<String, Fault> {
    let name = args.text("a protocol")?;
    if !matches!(name.as_str(), "h1" | "h2" | "fcgi" | "none") {
        context.warn_no_effect("proto other than h1, h2 and fcgi", args.span);
    }
    Ok(name)
}

/// An octal mode.
pub(crate) fn mode(args: &mut Args<'_>) -> Result<u32, Fault> {
    let word = args.need("an octal mode")?;
    u32::from_str_radix(&word.text, 8)
        .map_err(|_| bad(word, "'mode' : expected an octal mode such as 600 or 660"))
}

fn draft(context: &Context<'_>, span: Span) -> Draft {
    Draft {
        bind: Bind::new(span, context.unix.permissions),
        ssl: false,
        curve: None,
        generates: None,
        ca_sign_file: None,
        quic: Quic::default(),
        tls: ServerTls {
            prefer_client_ciphers: context.bind_tls.prefer_client_ciphers,
            no_tickets: context.bind_tls.no_tickets,
            strict_sni: context.bind_tls.strict_sni,
            capture_size: context.bind_tls.capture_size,
            max_record: context.bind_tls.max_record,
            dh: context.bind_tls.dh.clone(),
            ..ServerTls::default()
        },
    }
}

/// `bind <address>[,…] [<option>…]`
pub(crate) fn line(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Bind, Fault> {
    let (keyword, span) = (args.keyword.clone(), args.span);
    let word = args.need("{<path>|[addr1]:port1[-end1]}{,[addr]:port[-end]}... as arguments")?;
    let mut draft = draft(context, span.to(word.span));
    // Templates often leave a comma after the last address.
    for part in word.text.split_terminator(',') {
        endpoints(context, word, part, &keyword, &mut draft.bind)?;
    }
    let what = format!("'{keyword} {}' in section '{}'", word.text, context.section);
    options(TABLES, &what, context, &mut draft, args).map_err(|mut fault| {
        if !fault.message.starts_with(&what) {
            fault.message = format!("{what} : {}", fault.message);
        }
        Box::new(fault.naming(&word.text))
    })?;
    let Draft { mut bind, mut ssl, mut tls, curve, generates, ca_sign_file, quic } = draft;
    tls.ca_sign_file = ca_sign_file.map(|file| tls::issuer(context, &file)).transpose()?;
    if !bind.multipath.is_empty() && bind.user_timeout.take().is_some() {
        context.warn_no_effect("tcp-ut with mptcp@", word.span);
    }
    if bind.endpoints.iter().any(|endpoint| matches!(endpoint, Endpoint::Datagram(_))) {
        let refuse = |why: &str| Err(bad_name(word, format!("{what} : {why}")));
        if !cfg!(feature = "http3") {
            return refuse("this program was built without HTTP/3 (feature 'http3')");
        }
        if !bind.endpoints.iter().all(|endpoint| matches!(endpoint, Endpoint::Datagram(_))) {
            return refuse("QUIC addresses need a 'bind' line of their own");
        }
        if bind.accept_proxy || bind.accept_netscaler.is_some() {
            return refuse("'accept-proxy' and 'accept-netscaler-cip' are not supported with QUIC");
        }
        if !(tls.alpn.is_empty() || tls.alpn.iter().any(|name| name == b"h3")) {
            return refuse("QUIC supports only HTTP/3: use 'alpn h3'");
        }
        ssl = true;
        tls.alpn = vec![b"h3".to_vec()];
        bind.quic = Some(quic);
    }
    if ssl {
        tls.certificates.extend(context.certificates.iter().cloned().map(Arc::new));
        if tls.certificates.is_empty() {
            let message = format!("no SSL certificate specified for {what} (use 'crt')");
            let finding = |severity| {
                Finding::new(severity, Usage::Arguments, &message)
                    .at(word.span, "")
                    .naming(&word.text)
            };
            if !tls.strict_sni || generates.is_some() {
                return Err(Box::new(finding(findings::Severity::Error)));
            }
            // With `strict-sni` no default certificate is needed, and the runtime API may add the first one.
            context.findings.push(finding(findings::Severity::Warning));
        }
        let has_ca_file = tls.ca_file.is_some() || tls.ca_verify_file.is_some();
        if tls.verify != Verify::None && !has_ca_file {
            let message = format!("{what} : 'verify' is enabled but no CA file specified");
            return Err(Box::new(Finding::error(Usage::Arguments, message).at(word.span, "")));
        }
        if tls.verify != Verify::None {
            let files = [tls.ca_file.as_ref(), tls.ca_verify_file.as_ref()];
            tls::check_root_ca(context, word, &files);
        }
        match generates {
            Some(span) if tls.ca_sign_file.is_none() => {
                let message = format!(
                    "Proxy '{}': cannot enable certificate generation, no CA certificate File configured",
                    context.name
                );
                let fault = Finding::error(Usage::Arguments, message).at(span, "");
                return Err(Box::new(fault.help("specify the CA with 'ca-sign-file'")));
            }
            Some(_) => {}
            None => tls.ca_sign_file = None,
        }
        if !tls.versions.apply_defaults(&context.bind_tls.versions) {
            context.findings.push(tls::ignored_version_flag(word));
        }
        context.findings.append(&mut context.default_tls_warnings[0]);
        tls.versions.curves = tls.versions.curves.take().or(curve);
        if bind.quic.is_some() {
            // QUIC always uses TLS 1.3, whichever versions are allowed for TCP.
            (tls.versions.min, tls.versions.max) = (None, None);
        }
        bind.tls = Some(Box::new(tls));
    } else if tls.verify == Verify::Required {
        return Err(unenforced("verify required", word.span, "the line has no 'ssl'"));
    } else if tls.verify == Verify::Optional {
        context.warn_no_effect("verify optional without ssl", word.span);
    } else if !tls.certificates.is_empty() {
        let message = format!("{what} : certificates are ignored without 'ssl'");
        context.findings.push(Finding::warning(Usage::Arguments, message).at(word.span, ""));
    }
    Ok(bind)
}

/// `stats socket <address>[,…] [<option>…]`
pub(crate) fn api(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<Bind, Fault> {
    let word = args.need("an address or a path to a UNIX socket")?;
    let mut draft = draft(context, args.span.to(word.span));
    // `unix-bind` sets the permissions of frontend sockets only, and must not open up this one.
    draft.bind.permissions = (None, None, None);
    for part in word.text.split_terminator(',') {
        // A name with neither a slash nor a port is a path too.
        let family = if part.contains([':', '/', '@', '$']) { "" } else { "unix@" };
        let text = format!("{family}{part}");
        endpoints(context, word, &text, "stats socket", &mut draft.bind)?;
    }
    options(TABLES, "'stats socket'", context, &mut draft, args)?;
    if draft.ssl || draft.tls.verify != Verify::None {
        let what = if draft.ssl { "ssl" } else { "verify" };
        let mut fault = unenforced(what, draft.bind.span, "a stats socket does not support TLS");
        let help = "use a unix socket, and forward to it from a 'listen' section with TLS";
        fault.help.push(help.to_owned());
        return Err(fault);
    }
    let has_file = draft.bind.endpoints.iter().any(|it| matches!(it, Endpoint::Unix(_)));
    let others = [
        ("maxconn", draft.bind.maxconn.is_some()),
        ("accept-proxy", draft.bind.accept_proxy),
        ("crt", !draft.tls.certificates.is_empty()),
    ];
    for (what, _) in others.iter().filter(|(_, is_set)| *is_set) {
        context.warn_no_effect(&format!("{what} of a stats socket"), args.span);
    }
    if !has_file && draft.bind.permissions != (None, None, None) {
        context.warn_no_effect("mode, user or group of a socket without a file", args.span);
    }
    Ok(draft.bind)
}

/// Adds the endpoints of one address, one for each port of a range.
fn endpoints(
    context: &mut Context<'_>,
    word: &Word,
    text: &str,
    keyword: &str,
    bind: &mut Bind,
) -> Result<(), Fault> {
    let list = &mut bind.endpoints;
    let invalid = |message: String| bad_name(word, format!("'{keyword}' : {message}"));
    let address = address::parse(text, context.environment).map_err(invalid)?;
    if address.other_protocol.as_deref() == Some("rhttp") {
        return Err(unsupported(keyword, word.span, reason::REVERSE_HTTP));
    }
    let is_quic = keyword == "bind"
        && address.other_protocol.as_deref().is_some_and(|protocol| protocol.starts_with("quic"));
    let is_dgram_bind = keyword == "dgram-bind";
    if is_dgram_bind && matches!(address.host, Host::Unix(_) | Host::Abstract(_)) {
        context.warn_no_effect("dgram-bind to a unix socket", word.span);
        return Ok(());
    }
    if let Some(protocol) = &address.other_protocol
        && !is_quic
        && !(is_dgram_bind && protocol.starts_with("udp"))
    {
        context.warn_no_effect(&format!("{keyword} {protocol}@"), word.span);
        return Ok(());
    }
    match (&address.host, address.port) {
        (Host::Unix(path), _) => {
            let prefix = if keyword == "stats socket" { "" } else { &context.unix.prefix };
            list.push(Endpoint::Unix(PathBuf::from(format!("{prefix}{}", path.display()))));
        }
        (Host::Abstract(name), _) => list.push(Endpoint::Abstract(name.clone())),
        (Host::Descriptor(number), _) => list.push(Endpoint::Descriptor(*number)),
        (host, Port::Range(first, last)) => {
            if first == 0 && last == 0 {
                return Err(invalid(format!("missing port specification in '{text}'")));
            }
            let Some(ip) = host.ip(context.environment) else {
                return Err(invalid(format!("invalid address: '{text}'")));
            };
            let kind = if is_quic { Endpoint::Datagram } else { Endpoint::Ip };
            let addresses = (first..=last).map(|port| SocketAddr::new(ip, port));
            bind.multipath.extend(addresses.clone().filter(|_| address.is_multipath));
            list.extend(addresses.map(kind));
        }
        (_, Port::None) => return Err(invalid(format!("missing port specification in '{text}'"))),
        (_, Port::Offset(_)) => {
            return Err(invalid(format!("port offset not allowed here in '{text}'")));
        }
    }
    Ok(())
}

/// Parses a `tls-ticket-keys` file: one base64 key of 48 or 80 bytes per line. Only the last three are used.
fn ticket_keys(text: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut keys: Vec<Vec<u8>> = Vec::new();
    for (number, line) in (1..).zip(text.split(|&byte| byte == b'\n')) {
        if line.trim_ascii().is_empty() {
            continue;
        }
        let key = sample::base64(line.trim_ascii())
            .ok_or_else(|| format!("unable to decode base64 key on line {number}"))?;
        let has_valid_length =
            keys.first().map_or(matches!(key.len(), 48 | 80), |it| it.len() == key.len());
        if !has_valid_length {
            return Err(format!("wrong sized key on line {number}"));
        }
        keys.push(key);
    }
    match keys.len().checked_sub(3) {
        Some(older) => Ok(keys.split_off(older)),
        None => Err("please supply at least 3 keys in the tls-tickets-file".to_owned()),
    }
}
