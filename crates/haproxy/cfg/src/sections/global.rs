//! The keywords of `global`.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sample::variables::{Conditions, Name, Scope};

use crate::diagnostics::{Finding, Usage};
use crate::files::inputs;
use crate::files::overlay::Origin;
use crate::keyword::allowed_in::ANY;
use crate::keyword::arguments::{Args, Fault, bad, bad_name, no_effect, unenforced};
use crate::keyword::context::Context;
use crate::keyword::reference::Support;
use crate::keyword::value::{
    AMOUNT, COUNT, Choice as _, DELAY, FILE, FOLDER, LIMIT, NAME, NUMBER, ON, ON_OFF, SECONDS,
    SIZE, SWITCH, TIME, TIMEOUT, UNSIGNED, Value, push, put, range, set, text, words,
};
use crate::keyword::{Keyword, address, done, field, ignored, key, listed, reason};
use crate::model::Global;
use crate::model::action::Set;
use crate::model::bind::Versions;
use crate::model::global::{Capability, LoggedErrors};
use crate::proxy::bind;
use crate::rule::conditional_variable;
use crate::sections::log;
use crate::syntax::lexer::Word;
use crate::tls;
use crate::tls::algorithms;
use crate::tls::algorithms::List;

/// The size of an HTTP/2 flow-control window.
const WINDOW: Value = range(0, i32::MAX as u64);
/// A number of glitches; 0: no limit.
const THRESHOLD: Value = range(0, i32::MAX as u64);

/// `on` or `off`, for a field that is `true` when the feature is off.
const OFF_ON: Value = words(&[("on", false), ("off", true)]);

const CIPHERS: &str = "ciphers other than ECDHE with AES-GCM or ChaCha20-Poly1305 serve only peers that have none of those";

pub(crate) static KEYWORDS: &[Keyword<Global>] = &[
    field("daemon", ON, |it| &mut it.daemon),
    field("nosplice", ON, |it| &mut it.no_splice),
    key("master-worker", "[no-exit-on-failure]", ANY, |_, it: &mut Global, args| {
        it.master_worker = args.on();
        it.no_exit_on_failure = args.flag("no-exit-on-failure");
        Ok(())
    })
    .negatable(),
    key("maxconn", "<number>", ANY, |_, it: &mut Global, args| {
        it.maxconn_span = Some(args.span);
        put(&mut it.maxconn, Some(args.amount(u32::MAX.into())? as u32).filter(|max| *max > 0))
    }),
    field("maxconnrate", AMOUNT, |it| &mut it.max_connection_rate),
    field("maxsessrate", AMOUNT, |it| &mut it.max_session_rate),
    field("maxsslrate", AMOUNT, |it| &mut it.max_tls_rate),
    field("maxsslconn", NUMBER, |it| &mut it.max_tls_connections),
    field("nbthread", range(1, 4096), |it| &mut it.threads),
    field("thread-hard-limit", range(1, 4096), |it| &mut it.max_threads),
    key("nbproc", "<number>", ANY, |context, _, args| {
        let number: u32 = args.number(1..=u32::MAX)?;
        let message = "nbproc is not supported any more since HAProxy 2.5. Threads will automatically be \
                       used on multi-processor machines if available";
        let finding = Finding::deprecated(Usage::Removed, message).at(args.span, "");
        context.findings.push(if number == 1 { finding.help("remove this line") } else { finding });
        Ok(())
    })
    .with_support(Support::NoEffect("there is only one worker process; use nbthread")),
    field("ulimit-n", LIMIT, |it| &mut it.descriptors),
    field("uid", NUMBER, |it| &mut it.uid),
    field("gid", NUMBER, |it| &mut it.gid),
    key("user", "<name>", ANY, |context, it, args| set(&mut it.uid, context.user(args))),
    key("group", "<name>", ANY, |context, it, args| set(&mut it.gid, context.group(args))),
    key("setcap", "<capability>[,…]", ANY, |context, it, args| {
        let word = args.need("a list of capabilities")?;
        if let Some(more) = args.rest().first() {
            context.warn_no_effect("setcap arguments after a space", more.span);
        }
        for name in word.text.split_terminator(',') {
            let name = [word.with_text(name)];
            let mut name = Args::new("setcap", args.span, &name, args.prefix);
            it.capabilities.push(name.choice(Capability::WORDS)?);
        }
        Ok(())
    }),
    field("chroot", FOLDER, |it| &mut it.chroot),
    field("pidfile", FILE, |it| &mut it.pid_file),
    key("log", log::ARGUMENTS, ANY, |context, it: &mut Global, args| {
        if args.on() {
            it.logs.push(log::target(context, args)?);
        } else {
            it.logs.clear();
        }
        Ok(())
    })
    .negatable(),
    field("log-tag", text("<tag>", "a tag for use in syslog"), |it| &mut it.log_tag),
    key("log-send-hostname", "[<name>]", ANY, |context, it, args| {
        let name = args.word().map(|word| word.text.clone());
        it.log_host = Some(name.unwrap_or_else(|| context.environment.host_name()));
        Ok(())
    }),
    field("node", NAME, |it| &mut it.node),
    field("profiling.tasks", words(&[("auto", false), ("on", true), ("off", false)]), |it| {
        &mut it.profile_tasks
    }),
    key("description", "<text>", ANY, |_, it, args| put(&mut it.description, Some(joined(args)))),
    field("localpeer", NAME, |it| &mut it.local_peer),
    key("stats socket", "<address> [<option>…]", ANY, |context, it, args| {
        push(&mut it.api, bind::api(context, args))
    }),
    field("stats timeout", DELAY, |it| &mut it.api_timeout),
    field("stats maxconn", COUNT, |it| &mut it.api_clients),
    field("tune.cli.max-payload-size", SIZE, |it| &mut it.api_max_payload),
    field("tune.defaults.purge", ON, |it| &mut it.purges_defaults),
    key("stats-file", "<file>", ANY, |_, it, args| {
        put(&mut it.stats_file, Some((path(args)?, None)))
    }),
    key("server-state-file", "<file>", ANY, |_, it, args| {
        put(&mut it.server_state, Some((path(args)?, None)))
    }),
    key("server-state-base", "<folder>", ANY, |context, _, args| {
        set(&mut context.state_base, path(args))
    }),
    field("mworker-max-reloads", UNSIGNED, |it| &mut it.max_reloads),
    field("hard-stop-after", TIMEOUT, |it| &mut it.hard_stop_after),
    key("close-spread-time", "<time>|infinite", ANY, |_, it, args| {
        let is_endless = args.peek() == Some("infinite");
        it.close_spread = Some(match is_endless {
            true => args.choice(&[("infinite", Duration::MAX)])?,
            false => args.time()?,
        });
        Ok(())
    }),
    key("nogetaddrinfo", "", ANY, |context, _, _| {
        context.overlay.ipv4_first.set(true);
        Ok(())
    }),
    field("noreuseport", ON, |it| &mut it.no_reuse_port),
    key("dns-accept-family", "ipv4|ipv6|auto[,…]", ANY, |_, it, args| {
        let word = args.need("'ipv4', 'ipv6' or 'auto'")?;
        let has = |wanted: &str| word.text.split(',').any(|part| part == wanted);
        it.ipv6_needs_route = Some(has("auto") && !has("ipv6"));
        it.only_ipv4 = match word.text.as_str() {
            "ipv4" => Some(true),
            "ipv6" => Some(false),
            "ipv4,ipv6" | "ipv6,ipv4" => None,
            _ if has("auto") => None,
            _ => return Err(bad(word, "'dns-accept-family' expects 'ipv4', 'ipv6', both, or 'auto'")),
        };
        Ok(())
    }),
    key("http-err-codes", CODES, ANY, |_, it, args| codes(&mut it.counted_codes[0], args)),
    key("http-fail-codes", CODES, ANY, |_, it, args| codes(&mut it.counted_codes[1], args)),
    field("fd-hard-limit", LIMIT, |it| &mut it.fd_hard_limit),
    field("pp2-never-send-local", ON, |it| &mut it.pp2_never_send_local),
    field("h2-workaround-bogus-websocket-clients", SWITCH, |it| &mut it.tune.h2_no_websockets),
    field("httpclient.ssl.verify", words(&[("none", true), ("required", false)]), |it| {
        &mut it.tls.http_client_no_verify
    }),
    key("httpclient.resolvers.id", "<section>", ANY, |_, it, args| {
        set(&mut it.http_client_resolvers, args.text("a 'resolvers' section").map(|it| (it, args.span)))
    }),
    field("httpclient.resolvers.disabled", ON_OFF, |it| &mut it.http_client_no_resolvers),
    key("httpclient.resolvers.prefer", "ipv4|ipv6", ANY, |_, it, args| {
        set(&mut it.http_client_prefer_ipv4, args.choice(&[("ipv4", true), ("ipv6", false)]))
    }),
    field("httpclient.retries", UNSIGNED, |it| &mut it.http_client_retries),
    field("httpclient.timeout.connect", TIME, |it| &mut it.http_client_connect_timeout),
    field("httpclient.ssl.ca-file", FILE, |it| &mut it.tls.http_client_ca_file),
    key("tune.ssl.maxrecord", "<bytes>", ANY, |context, _: &mut Global, args| {
        put(&mut context.bind_tls.max_record, args.amount(16384)? as usize)
    })
    .also(&["tune.ssl.hard-maxrecord"]),
    key(
        "cpu-map",
        "[auto:]<group>[/<threads>] <processors>…",
        ANY,
        |_, it: &mut Global, args| it.cpu_map.line(args),
    ),
    field("acme.scheduler", words(&[("auto", false), ("off", true)]), |it| {
        &mut it.acme_scheduler_off
    }),
    field("grace", TIME, |it| &mut it.grace),
    field("spread-checks", range(0, 50), |it| &mut it.spread_checks),
    field("max-spread-checks", TIMEOUT, |it| &mut it.max_spread_checks),
    key("external-check", "[preserve-env]", ANY, |_, it, args| {
        it.external_check = true;
        it.checks_inherit_environment = args.flag("preserve-env");
        Ok(())
    }),
    field("set-dumpable", SWITCH, |it| &mut it.core_dumps),
    field("insecure-fork-wanted", SWITCH, |it| &mut it.lua.may_fork),
    field("insecure-setuid-wanted", SWITCH, |it| &mut it.wants_setuid),
    field("strict-limits", SWITCH, |it| &mut it.strict_limits),
    field("quiet", ON, |it| &mut it.quiet),
    field("zero-warning", ON, |it| &mut it.zero_warning),
    field("h1-accept-payload-with-any-method", ON, |it| &mut it.any_payload),
    field("h1-do-not-close-on-insecure-transfer-encoding", ON, |it| {
        &mut it.keeps_alive_with_two_lengths
    }),
    key("h1-case-adjust", "<from> <to>", ANY, |_, it, args| {
        let (from, to) = (args.need("<from> and <to>")?, args.need("<from> and <to>")?);
        push(&mut it.header_case, case_adjustment(&from.text, &to.text, to))
    }),
    key("h1-case-adjust-file", "<file>", ANY, |context, it, args| {
        it.header_case.extend(case_adjustments(context, args.need("a file")?)?);
        Ok(())
    }),
    key("set-var", "<name> <expression>", ANY, |context, it, args| {
        let (name, when) = variable(context, args)?;
        let value = context.next_expression(args)?;
        it.variables.push((name, Set::Expression(value), when));
        Ok(())
    }),
    key("set-var-fmt", "<name> <format>", ANY, |context, it, args| {
        let (name, when) = variable(context, args)?;
        let value = context.next_value_format(args)?;
        it.variables.push((name, Set::Format(value), when));
        Ok(())
    }),
    key("default-path", "current|config|parent|origin <path>", ANY, |context, _, args| {
        let word = args.need("'current', 'config', 'parent' or 'origin'")?;
        context.overlay.set_origin(match word.text.as_str() {
            "current" => Origin::Current,
            "config" => Origin::Config,
            "parent" => Origin::Parent,
            "origin" => Origin::Folder(path(args)?),
            _ => {
                return Err(bad(
                    word,
                    "'default-path' expects 'current', 'config', 'parent' or 'origin'",
                ));
            }
        });
        Ok(())
    }),
    key(
        "unix-bind",
        "[prefix <p>] [mode <m>] [user <u>] [uid <n>] [group <g>] [gid <n>]",
        ANY,
        |context, _, args| {
            while let Some(word) = args.word() {
                args.start_keyword(&format!("unix-bind {}", word.text), word.span);
                match word.text.as_str() {
                    "prefix" => context.unix.prefix = args.text("a path")?,
                    "mode" => context.unix.permissions.0 = Some(bind::mode(args)?),
                    "uid" => context.unix.permissions.1 = Some(args.number(0..=u32::MAX)?),
                    "gid" => context.unix.permissions.2 = Some(args.number(0..=u32::MAX)?),
                    "user" => context.unix.permissions.1 = Some(context.user(args)?),
                    "group" => context.unix.permissions.2 = Some(context.group(args)?),
                    _ => {
                        let known = ["prefix", "mode", "uid", "gid", "user", "group"];
                        return Err(bad(
                            word,
                            format!("'unix-bind' only supports {}", listed(&known)),
                        ));
                    }
                }
            }
            Ok(())
        },
    ),
    // ---- TLS ----------------------------------------------------------------------------------
    key("ca-base", "<folder>", ANY, |context, _, args| set(&mut context.ca_base, path(args))),
    key("crt-base", "<folder>", ANY, |context, it, args| {
        set(&mut context.crt_base, path(args))?;
        it.crt_base.clone_from(&context.crt_base);
        Ok(())
    }),
    key("key-base", "<folder>", ANY, |context, _, args| set(&mut context.key_base, path(args))),
    key(
        "ssl-load-extra-files",
        "none|all|bundle|sctl|ocsp|issuer|key…",
        ANY,
        |context, _, args| {
            let words = args.rest();
            let has = |name: &str| words.iter().any(|word| word.text == name || word.text == "all");
            let known = ["none", "all", "bundle", "sctl", "ocsp", "issuer", "key"];
            if let Some(unknown) = words.iter().find(|word| !known.contains(&word.text.as_str())) {
                let message = format!("'ssl-load-extra-files' expects one of {}", listed(&known));
                return Err(bad(unknown, message));
            }
            let extras = &mut context.extras;
            if words.is_empty() || (words.len() > 1 && (has("none") || has("all"))) {
                return Err(args.missing("one or more file types, or only 'none' or 'all'"));
            }
            (extras.bundles, extras.keys, extras.responses, extras.issuers) =
                (has("bundle"), has("key"), has("ocsp"), has("issuer"));
            Ok(())
        },
    ),
    key("ssl-load-extra-del-ext", "", ANY, |context, _, _| {
        put(&mut context.extras.strips_extension, true)
    }),
    key("ssl-skip-self-issued-ca", "", ANY, |context, _, _| {
        put(&mut context.extras.skips_roots, true)
    }),
    key("issuers-chain-path", "<folder>", ANY, |context, _, args| {
        let word = args.need("a directory with certificate chains")?;
        let _kind = context.overlay.reading(inputs::Kind::Certificate);
        let entries = context.environment.folder(Path::new(&word.text)).ok_or_else(|| {
            bad(word, format!("'issuers-chain-path' : '{}' is not a directory", word.text))
        })?;
        context.extras.chains.clear();
        for path in entries {
            let pem = crate::tls::pem::found_files(context, word, [path.clone()])?.pop();
            context.extras.chains.extend(pem.map(|pem| (path, pem)));
        }
        Ok(())
    }),
    key("ssl-passphrase-cmd", "<command> [<argument>…]", ANY, |context, _, args| {
        let name = args.text("a command")?;
        // A name without a slash is searched in `PATH`.
        let program =
            if name.contains('/') { context.overlay.resolve(name.as_ref()) } else { name.into() };
        let arguments = args.rest().iter().map(|word| word.text.clone()).collect();
        let variables = context.overlay.variables();
        put(&mut context.passphrases.command, Some(crate::PassphraseCommand { program, arguments, variables }))
    }),
    key("jwt.decrypt_alg_list", "<algorithms>", ANY, |context, it: &mut Global, args| {
        let word = args.need("a colon-separated list of algorithms")?;
        let unsupported = it.jwe_algorithms.set_key_management(&word.text);
        for name in unsupported.map_err(|name| bad(word, format!("unknown JWE algorithm '{name}'")))? {
            let warning = crate::keyword::arguments::no_effect(name, word.span);
            context.findings.push(warning.help("AWS-LC lacks it, so such tokens are never decrypted"));
        }
        Ok(())
    })
    .note("A192KW and ECDH-ES+A192KW have no effect"),
    key("jwt.decrypt_enc_list", "<algorithms>", ANY, |_, it, args| {
        let word = args.need("a colon-separated list of algorithms")?;
        let result = it.jwe_algorithms.set_ciphers(&word.text);
        result.map_err(|name| bad(word, format!("unknown JWE encryption algorithm '{name}'")))
    }),
    key("ssl-default-bind-ciphers", "<ciphers>", ANY, |context, _, args| {
        let list = List::Ciphers.read(args, &mut context.default_tls_warnings[0]);
        set(&mut context.bind_tls.versions.ciphers, list)
    })
    .note(CIPHERS),
    key("ssl-default-bind-ciphersuites", "<ciphers>", ANY, |context, _, args| {
        let list = List::Suites.read(args, &mut context.default_tls_warnings[0]);
        set(&mut context.bind_tls.versions.suites, list)
    }),
    key("ssl-default-bind-curves", "<curves>", ANY, |context, _, args| {
        let list = List::Curves.read(args, &mut context.default_tls_warnings[0]);
        set(&mut context.bind_tls.versions.curves, list)
    }),
    key("ssl-default-bind-sigalgs", "<list>", ANY, |context, _, args| {
        let list = List::Signatures.read(args, &mut context.default_tls_warnings[0]);
        set(&mut context.bind_tls.versions.signatures, list)
    }),
    key("ssl-default-bind-client-sigalgs", "<list>", ANY, |context, _, args| {
        let list = List::Signatures.read(args, &mut context.default_tls_warnings[0]);
        set(&mut context.bind_tls.versions.client_signatures, list)
    }),
    key("ssl-default-bind-options", "<option>…", ANY, |context, _, args| {
        let mut all = std::mem::take(&mut context.bind_tls);
        let result = tls_options(context, &mut all.versions, args, |option| match option {
            "no-tls-tickets" | "tls-tickets" => {
                all.no_tickets = option == "no-tls-tickets";
                true
            }
            "strict-sni" | "no-strict-sni" => {
                all.strict_sni = option == "strict-sni";
                true
            }
            "prefer-client-ciphers" => {
                all.prefer_client_ciphers = true;
                true
            }
            _ => false,
        });
        context.bind_tls = all;
        result
    }),
    key("ssl-default-server-ciphers", "<ciphers>", ANY, |context, _, args| {
        let list = List::Ciphers.read(args, &mut context.default_tls_warnings[1]);
        set(&mut context.server_versions.ciphers, list)
    })
    .note(CIPHERS),
    key("ssl-default-server-ciphersuites", "<ciphers>", ANY, |context, _, args| {
        let list = List::Suites.read(args, &mut context.default_tls_warnings[1]);
        set(&mut context.server_versions.suites, list)
    }),
    key("ssl-default-server-curves", "<curves>", ANY, |context, _, args| {
        let list = List::Curves.read(args, &mut context.default_tls_warnings[1]);
        set(&mut context.server_versions.curves, list)
    }),
    key("ssl-default-server-sigalgs", "<list>", ANY, |context, _, args| {
        let list = List::Signatures.read(args, &mut context.default_tls_warnings[1]);
        set(&mut context.server_versions.signatures, list)
    }),
    key("ssl-default-server-client-sigalgs", "<list>", ANY, |context, _, args| {
        let list = List::Signatures.read(args, &mut context.default_tls_warnings[1]);
        set(&mut context.server_versions.client_signatures, list)
    }),
    key("ssl-default-server-options", "<option>…", ANY, |context, _, args| {
        let mut versions = std::mem::take(&mut context.server_versions);
        let mut no_tickets = context.server_no_tickets;
        let result = tls_options(context, &mut versions, args, |option| {
            no_tickets |= option == "no-tls-tickets";
            matches!(option, "no-tls-tickets" | "tls-tickets")
        });
        (context.server_versions, context.server_no_tickets) = (versions, no_tickets);
        result
    }),
    key("ssl-server-verify", "none|required", ANY, |context, _, args| {
        put(&mut context.verify_servers, args.choice(&[("none", false), ("required", true)])?)
    }),
    key("ssl-security-level", "<0..5>", ANY, |context, _, args| {
        let level = args.number(0..=5)?;
        let what = format!("ssl-security-level {level}");
        context.bind_tls.versions.security_level = Some(level);
        context.server_versions.security_level = Some(level);
        algorithms::security_level(level, &what, args.span, &mut context.findings)
    })
    .note("a level below 2 applies only to old peers, and one above 2 is an error"),
    key("ssl-dh-param-file", "<file>", ANY, |context, _, args| {
        context.bind_tls.dh.file = Some(tls::dh_file(context, args)?);
        warn_without_openssl(context, args);
        Ok(())
    }),
    key("tune.ssl.default-dh-param", "<bits>", ANY, |context, _, args| {
        context.bind_tls.dh.max_bits = Some(args.number(1024..=i32::MAX as u32)?);
        warn_without_openssl(context, args);
        Ok(())
    }),
    key("ssl-provider", "<name>", ANY, |context, _: &mut Global, args| {
        if joined(args).to_ascii_lowercase().contains("fips") {
            return Err(unenforced(&args.keyword, args.span, "there is no FIPS mode"));
        }
        context.warn_no_effect(&args.keyword, args.span);
        Ok(())
    })
    .because("OpenSSL serves only old peers, with its default provider; a value that asks for FIPS is an error")
    .also(&["ssl-propquery"]),
    field("tune.ssl.cachesize", NUMBER, |it| &mut it.tls.sessions),
    key("tune.ssl.capture-buffer-size", "<bytes>", ANY, |context, _: &mut Global, args| {
        put(&mut context.bind_tls.capture_size, args.amount(65536)? as usize)
    })
    .also(&["tune.ssl.capture-cipherlist-size"]),
    field("tune.ssl.keylog", ON_OFF, |it| &mut it.tls.key_log),
    field("tune.ssl.lifetime", SECONDS.or_none(), |it| &mut it.tls.lifetime),
    key("ocsp-update.mode", "on|off", ANY, |_, it, args| lenient_on_off(&mut it.tls.ocsp.on_by_default, args)),
    key("ocsp-update.disable", "on|off", ANY, |_, it, args| {
        lenient_on_off(&mut it.tls.ocsp.disabled, args)
    }),
    key("ocsp-update.httpproxy", "<address>[:<port>]", ANY, |context, it, args| {
        set(&mut it.tls.ocsp.proxy, socket(context, args, Some(80)))
    }),
    field("ocsp-update.mindelay", SECONDS.or_none(), |it: &mut Global| {
        &mut it.tls.ocsp.min_delay
    })
    .also(&["tune.ssl.ocsp-update.mindelay"]),
    field("ocsp-update.maxdelay", SECONDS.or_none(), |it: &mut Global| &mut it.tls.ocsp.max_delay)
        .also(&["tune.ssl.ocsp-update.maxdelay"]),
    // ---- buffers and limits -------------------------------------------------------------------
    key("tune.bufsize", "<size>", ANY, |_, it, args| {
        put(&mut it.tune.buffer, args.size()?.max(1024))
    }),
    field("tune.bufsize.large", SIZE.or_none(), |it| &mut it.tune.large_buffer),
    field("tune.maxrewrite", SIZE, |it| &mut it.tune.rewrite),
    field("harden.reject-privileged-ports.tcp", ON_OFF, |it| &mut it.rejects_privileged_ports),
    field("tune.http.maxhdr", range(1, 32767), |it| &mut it.tune.max_headers),
    field("maxcomprate", AMOUNT, |it| &mut it.max_compression),
    field("maxcompcpuusage", range(0, 100), |it| &mut it.max_compression_cpu),
    field("maxzlibmem", AMOUNT, |it| &mut it.max_compression_memory),
    field("tune.comp.maxlevel", range(1, 9), |it| &mut it.tune.compression),
    // ---- HTTP/3 -------------------------------------------------------------------------------
    field("no-quic", ON, |it| &mut it.tune.quic.off),
    field("harden.reject-privileged-ports.quic", ON_OFF, |it| {
        &mut it.tune.quic.rejects_privileged_ports
    }),
    field("cluster-secret", text("<text>", "a secret"), |it| &mut it.tune.quic.secret),
    field("tune.quic.frontend.max-idle-timeout", TIME, |it: &mut Global| &mut it.tune.quic.idle)
        .also(&["tune.quic.fe.max-idle-timeout"]),
    field("tune.quic.frontend.max-streams-bidi", range(1, 65535), |it: &mut Global| {
        &mut it.tune.quic.streams
    })
    .also(&["tune.quic.fe.stream.max-concurrent"]),
    field("tune.quic.frontend.max-data-size", SIZE.or_none(), |it: &mut Global| {
        &mut it.tune.quic.receive
    })
    .also(&["tune.quic.fe.stream.rxbuf"]),
    field("tune.quic.frontend.conn-tx-buffers.limit", range(1, 65535), |it: &mut Global| {
        &mut it.tune.quic.buffers
    })
    .also(&["tune.quic.conn-tx-buffers.limit"]),
    key("tune.quic.fe.cc.max-win-size", "<size>", ANY, |_, it: &mut Global, args| {
        let word = args.need("a size")?;
        set(&mut it.tune.quic.max_window, bind::quic_window(word))
    })
    .also(&["tune.quic.frontend.default-max-window-size", "tune.quic.frontend.max-window-size"]),
    field("tune.quic.fe.stream.data-ratio", range(1, 100), |it: &mut Global| {
        &mut it.tune.quic.stream_share
    })
    .also(&["tune.quic.frontend.stream-data-ratio"]),
    field("tune.quic.fe.stream.max-total", NUMBER.or_none(), |it| &mut it.tune.quic.total_streams),
    field("tune.quic.fe.sec.glitches-threshold", THRESHOLD, |it: &mut Global| {
        &mut it.tune.glitches.quic_client
    })
    .also(&["tune.quic.frontend.glitches-threshold"]),
    field("tune.quic.retry-threshold", NUMBER, |it: &mut Global| &mut it.tune.quic.retry)
        .also(&["tune.quic.fe.sec.retry-threshold"]),
    field("tune.quic.disable-udp-gso", ON, |it| &mut it.tune.quic.no_gso),
    field("tune.quic.fe.tx.udp-gso", OFF_ON, |it| &mut it.tune.quic.no_gso),
    field("tune.quic.listen", OFF_ON, |it| &mut it.tune.quic.off),
    field("tune.http.logurilen", NUMBER, |it| &mut it.tune.logged_uri),
    field("tune.http.cookielen", AMOUNT, |it| &mut it.tune.captured_cookie),
    field("tune.stick-counters", range(0, 100), |it| &mut it.tune.stick_counters),
    field("tune.h2.header-table-size", range(0, 65536), |it| &mut it.tune.h2_table),
    field("tune.h2.initial-window-size", WINDOW, |it| &mut it.tune.h2_window),
    field("tune.h2.fe.initial-window-size", WINDOW.or_none(), |it| &mut it.tune.h2_side_window[0]),
    field("tune.h2.be.initial-window-size", WINDOW.or_none(), |it| &mut it.tune.h2_side_window[1]),
    field("tune.h2.max-concurrent-streams", UNSIGNED, |it| &mut it.tune.h2_streams),
    field("tune.h2.fe.max-concurrent-streams", NUMBER.or_none(), |it| {
        &mut it.tune.h2_side_streams[0]
    }),
    field("tune.h2.be.max-concurrent-streams", NUMBER.or_none(), |it| {
        &mut it.tune.h2_side_streams[1]
    }),
    field("tune.h2.max-frame-size", range(16384, 16_777_215), |it| &mut it.tune.h2_frame),
    field("tune.h2.fe.rxbuf", SIZE.or_none(), |it| &mut it.tune.h2_side_growth[0]),
    field("tune.h2.be.rxbuf", SIZE.or_none(), |it| &mut it.tune.h2_side_growth[1]),
    field("tune.h2.fe.max-total-streams", NUMBER, |it| &mut it.tune.h2_total_streams),
    key("tune.h2.log-errors", "none|connection|stream", ANY, |_, it, args| {
        put(&mut it.tune.h2_logged_errors, args.choice(LoggedErrors::WORDS)?)
    }),
    field("tune.h1.fe.glitches-threshold", THRESHOLD, |it| &mut it.tune.glitches.h1_client),
    field("tune.h1.be.glitches-threshold", THRESHOLD, |it| &mut it.tune.glitches.h1_server),
    field("tune.h2.fe.glitches-threshold", THRESHOLD, |it| &mut it.tune.glitches.h2_client),
    field("tune.h2.be.glitches-threshold", THRESHOLD, |it| &mut it.tune.glitches.h2_server),
    field("tune.glitches.kill.cpu-usage", range(0, 100), |it| &mut it.tune.glitches.kill_cpu_usage),
    field("tune.vars.global-max-size", SIZE.or_none(), |it| &mut it.tune.variables.global),
    field("tune.vars.proc-max-size", SIZE.or_none(), |it| &mut it.tune.variables.process),
    field("tune.vars.sess-max-size", SIZE.or_none(), |it| &mut it.tune.variables.session),
    field("tune.vars.txn-max-size", SIZE.or_none(), |it| &mut it.tune.variables.transaction),
    field("tune.vars.reqres-max-size", SIZE.or_none(), |it| &mut it.tune.variables.message),
    field("tune.vars.check-max-size", SIZE.or_none(), |it| &mut it.tune.variables.check),
    field("tune.rcvbuf.frontend", SIZE.or_none(), |it| &mut it.tune.datagrams_receive),
    field("tune.rcvbuf.client", SIZE.or_none(), |it| &mut it.tune.client_receive),
    field("tune.sndbuf.client", SIZE.or_none(), |it| &mut it.tune.client_send),
    field("tune.rcvbuf.server", SIZE.or_none(), |it| &mut it.tune.server_receive),
    field("tune.sndbuf.server", SIZE.or_none(), |it| &mut it.tune.server_send),
    field("tune.notsent-lowat.client", SIZE.or_none(), |it| &mut it.tune.client_unsent),
    field("tune.notsent-lowat.server", SIZE.or_none(), |it| &mut it.tune.server_unsent),
    field("tune.idle-pool.shared", words(&[("full", true), ("on", true), ("off", false)]), |it| {
        &mut it.tune.shared_idle
    }),
    // ---- scripts ------------------------------------------------------------------------------
    key("lua-load", "<file> [<argument>…]", ANY, |context, it, args| {
        script(context, it, args, true)
    }),
    key("lua-load-per-thread", "<file> [<argument>…]", ANY, |context, it, args| {
        script(context, it, args, false)
    }),
    key("lua-prepend-path", "<pattern> [path|cpath]", ANY, |_, it, args| {
        let pattern = args.text("a path")?;
        let is_c = args.peek().is_some() && args.choice(&[("path", false), ("cpath", true)])?;
        it.lua.paths.push((pattern, is_c));
        Ok(())
    }),
    field(
        "tune.lua.bool-sample-conversion",
        words(&[("normal", true), ("pre-3.1-bug", false)]),
        |it| &mut it.lua_booleans,
    ),
    key("tune.lua.openlibs", "all|none|<library>[,…]", ANY, |_, it, args| {
        let word = args.need("'all', 'none' or a list of libraries")?;
        let named: Vec<&str> = match word.text.as_str() {
            "all" => lua::LIBRARIES.to_vec(),
            "none" => Vec::new(),
            list => list.split(',').collect(),
        };
        if let Some(unknown) = named.iter().find(|name| !lua::LIBRARIES.contains(name)) {
            let known = listed(&lua::LIBRARIES);
            let message = format!("'tune.lua.openlibs' supports {known} (got '{unknown}')");
            return Err(bad(word, message));
        }
        it.lua.closed = lua::LIBRARIES.into_iter().filter(|name| !named.contains(name)).collect();
        Ok(())
    }),
    field("tune.lua.log.loggers", words(&[("on", false), ("off", true)]), |it| &mut it.lua_skips_loggers),
    key("tune.lua.log.stderr", "on|auto|off", ANY, |_, it, args| {
        put(&mut it.lua_stderr, args.choice(&[("on", Some(true)), ("auto", None), ("off", Some(false))])?)
    }),
    field("tune.lua.forced-yield", NUMBER, |it| &mut it.lua.forced_yield),
    key("tune.lua.maxmem", "<megabytes>", ANY, |_, it, args| {
        put(&mut it.lua.memory, (args.amount(usize::MAX as u64 >> 20)? as usize) << 20)
    }),
    field("tune.lua.session-timeout", TIMEOUT, |it| &mut it.lua.session),
    field("tune.lua.service-timeout", TIMEOUT, |it| &mut it.lua.service),
    field("tune.lua.task-timeout", TIMEOUT, |it| &mut it.lua.task),
    // ---- handled by the reader ----------------------------------------------------------------
    done(&["setenv", "presetenv", "unsetenv", "resetenv"], ANY),
];

/// The keywords of HAProxy 1.5 to 3.x that are accepted but have no effect, with one row for each reason.
pub(crate) static WITHOUT_EFFECT: &[Keyword<Global>] = &[
    done(
        &[
            "noktls",
            "nopoll",
            "noevports",
            "nokqueue",
            "limited-quic",
            "expose-experimental-directives",
            "expose-deprecated-directives",
        ],
        ANY,
    )
    .negatable()
    .note("not needed: Standfast always behaves this way"),
    ignored(
        &[
            "51degrees-allow-unmatched",
            "51degrees-cache-size",
            "51degrees-data-file",
            "51degrees-difference",
            "51degrees-drift",
            "51degrees-property-name-list",
            "51degrees-property-separator",
            "51degrees-use-performance-graph",
            "51degrees-use-predictive-graph",
            "deviceatlas-json-file",
            "deviceatlas-log-level",
            "deviceatlas-properties-cookie",
            "deviceatlas-separator",
            "wurfl-cache-size",
            "wurfl-data-file",
            "wurfl-information-list",
            "wurfl-information-list-separator",
            "wurfl-patch-file",
        ],
        ANY,
    )
    .because("device detection is not supported"),
    ignored(
        &[
            "cpu-affinity",
            "cpu-policy",
            "cpu-set",
            "max-threads-per-group",
            "numa-cpu-mapping",
            "thread-group",
            "thread-groups",
        ],
        ANY,
    )
    .because("threads are configured only by nbthread, thread-hard-limit and cpu-map"),
    ignored(&["stats bind-process"], ANY).because(reason::ONE_PROCESS),
    ignored(&["shm-stats-file", "shm-stats-file-max-objects"], ANY).because(
        "counters need no shared memory to survive a reload with -W; for a new process, use stats-file",
    ),
    ignored(
        &[
            "anonkey",
            "debug",
            "debug.counters",
            "force-cfg-parser-pause",
            "profiling.memory",
            "stress-level",
            "trace",
            "tune.fail-alloc",
            "warn-blocked-traffic-after",
        ],
        ANY,
    )
    .because("it belongs to HAProxy's debugging tools"),
    ignored(
        &[
            "ssl-engine",
            "ssl-mode-async",
            "ssl-provider-path",
            "tune.ssl.certificate-compression",
            "tune.ssl.force-private-cache",
            "tune.ssl.keyupdate-rate-limit",
            "tune.ssl.keyupdate-threshold",
            "tune.ssl.ssl-ctx-cache-size",
        ],
        ANY,
    )
    .because("it tunes OpenSSL, which serves only old peers"),
    ignored(
        &[
            "tune.quic.be.cc.cubic-min-losses",
            "tune.quic.be.cc.hystart",
            "tune.quic.be.cc.max-frame-loss",
            "tune.quic.be.cc.max-win-size",
            "tune.quic.be.cc.reorder-ratio",
            "tune.quic.be.max-idle-timeout",
            "tune.quic.be.sec.glitches-threshold",
            "tune.quic.be.stream.data-ratio",
            "tune.quic.be.stream.max-concurrent",
            "tune.quic.be.stream.rxbuf",
            "tune.quic.be.tx.pacing",
            "tune.quic.be.tx.udp-gso",
        ],
        ANY,
    )
    .because(reason::QUIC_TO_SERVERS),
    ignored(
        &[
            "tune.quic.cc-hystart",
            "tune.quic.cc.cubic.min-losses",
            "tune.quic.disable-tx-pacing",
            "tune.quic.fe.cc.cubic-min-losses",
            "tune.quic.fe.cc.hystart",
            "tune.quic.fe.cc.max-frame-loss",
            "tune.quic.fe.cc.reorder-ratio",
            "tune.quic.fe.sock-per-conn",
            "tune.quic.fe.tx.pacing",
            "tune.quic.frontend.max-tx-mem",
            "tune.quic.max-frame-loss",
            "tune.quic.mem.tx-max",
            "tune.quic.reorder-ratio",
            "tune.quic.socket-owner",
            "tune.quic.zero-copy-fwd-send",
        ],
        ANY,
    )
    .because("Standfast's QUIC library is not tuned by it"),
    ignored(
        &[
            "maxpipes",
            "tune.applet.zero-copy-forwarding",
            "tune.disable-fast-forward",
            "tune.disable-zero-copy-forwarding",
            "tune.h1.zero-copy-fwd-recv",
            "tune.h1.zero-copy-fwd-send",
            "tune.h2.zero-copy-fwd-send",
            "tune.pipesize",
            "tune.pt.zero-copy-forwarding",
        ],
        ANY,
    )
    .because("it tunes HAProxy's splicing and zero-copy forwarding"),
    ignored(
        &[
            "tune.h2.be.max-frames-at-once",
            "tune.h2.fe.max-frames-at-once",
            "tune.h2.fe.max-rst-at-once",
        ],
        ANY,
    )
    .because("it tunes how HAProxy schedules the processing of HTTP/2 frames"),
    ignored(&["tune.zlib.memlevel", "tune.zlib.windowsize"], ANY)
        .because("gzip and deflate keep no per-response memory to limit"),
    ignored(&["tune.pool-high-fd-ratio", "tune.pool-low-fd-ratio"], ANY)
        .because("idle server connections are closed when 7/8 of the file descriptors are in use"),
    ignored(&["tune.rcvbuf.backend", "tune.sndbuf.backend", "tune.sndbuf.frontend"], ANY)
        .because("only the .client and .server forms of tune.rcvbuf and tune.sndbuf apply to TCP"),
    ignored(&["tune.lua.burst-timeout"], ANY)
        .because("Standfast's Lua runtime has no such setting"),
    ignored(&["tune.renice.runtime", "tune.renice.startup"], ANY)
        .because("the process priority is not changed; use Nice= in the systemd unit"),
    ignored(
        &[
            "mworker-prealloc",
            "no-memory-trimming",
            "prealloc-fd",
            "tune.buffers.limit",
            "tune.buffers.reserve",
            "tune.bufsize.small",
            "tune.memory.hot-size",
            "tune.pattern.cache-size",
        ],
        ANY,
    )
    .because("it tunes HAProxy's memory management"),
    ignored(
        &[
            "busy-polling",
            "noepoll",
            "tune.epoll.mask-events",
            "tune.events.max-events-at-once",
            "tune.fd.edge-triggered",
            "tune.idletimer",
            "tune.listener.default-shards",
            "tune.listener.multi-queue",
            "tune.max-checks-per-thread",
            "tune.max-rules-at-once",
            "tune.maxaccept",
            "tune.maxpollevents",
            "tune.peers.max-updates-at-once",
            "tune.recv_enough",
            "tune.ring.queues",
            "tune.runqueue-depth",
            "tune.sched.low-latency",
            "tune.streams-elasticity",
            "tune.takeover-other-tg-connections",
        ],
        ANY,
    )
    .because("it tunes HAProxy's event loop and scheduler"),
    ignored(&["stats calculate-max-counters"], ANY).because("maximums are always recorded"),
];

/// The variable of `set-var`, with its conditions.
fn variable(context: &mut Context<'_>, args: &mut Args<'_>) -> Result<(Name, Conditions), Fault> {
    let word = args.need("a variable such as proc.name")?;
    conditional_variable(context, args, word, &[Scope::Process])
}

pub(crate) fn path(args: &mut Args<'_>) -> Result<PathBuf, Fault> {
    args.need("one argument: a file path").map(|word| Path::new(&word.text).to_owned())
}

/// All remaining words, joined with spaces.
pub(crate) fn joined(args: &mut Args<'_>) -> String {
    args.rest().iter().map(|word| word.text.as_str()).collect::<Vec<_>>().join(" ")
}

const CODES: &str = "[+|-]<status>[-<status>][,…]…";

/// Parses words that add statuses to a set (`+`), remove them (`-`), or replace the set.
fn codes(set: &mut Vec<(RangeInclusive<u16>, bool)>, args: &mut Args<'_>) -> Result<(), Fault> {
    let first = args.need("a range of status codes")?;
    for word in std::iter::once(first).chain(args.rest()) {
        let ranges = word.text.strip_prefix(['+', '-']).unwrap_or_else(|| {
            set.push((0..=u16::MAX, false));
            &word.text
        });
        for range in ranges.split(',') {
            let (low, high) = range.split_once('-').unwrap_or((range, range));
            match (low.parse(), high.parse()) {
                (Ok(low @ 100..), Ok(high @ ..600)) if low <= high => {
                    set.push((low..=high, !word.text.starts_with('-')));
                }
                _ => return Err(bad(word, format!("'{range}' is not a range within 100-599"))),
            }
        }
    }
    Ok(())
}

/// Records a Lua file, which is loaded after `global` is parsed.
fn script(
    context: &mut Context<'_>,
    it: &mut Global,
    args: &mut Args<'_>,
    shared: bool,
) -> Result<(), Fault> {
    let word = args.need("a file name")?;
    let arguments = args.rest().iter().map(|word| word.text.clone()).collect();
    context.lua_snapshots.push(context.overlay.snapshot());
    it.lua_files.push((Path::new(&word.text).to_owned(), arguments, shared, word.span));
    Ok(())
}

/// Warns about a keyword that only OpenSSL implements, if the program was built without it.
fn warn_without_openssl(context: &mut Context<'_>, args: &Args<'_>) {
    if !algorithms::HAS_OPENSSL {
        context.findings.push(no_effect(&args.keyword, args.span).help(algorithms::NO_OPENSSL));
    }
}

/// Parses `ssl-default-*-options`: the version options, and those that `other` accepts.
fn tls_options(
    context: &mut Context<'_>,
    versions: &mut Versions,
    args: &mut Args<'_>,
    mut other: impl FnMut(&str) -> bool,
) -> Result<(), Fault> {
    while let Some(word) = args.word_of_list() {
        if other(&word.text) || tls::version_flag(versions, &word.text) {
            continue;
        }
        match word.text.as_str() {
            "ssl-min-ver" => versions.min = Some(tls::version(args)?),
            "ssl-max-ver" => versions.max = Some(tls::version(args)?),
            _ => {
                let message = format!(
                    "unknown option '{}' on global statement '{}'",
                    word.text, args.keyword
                );
                context.findings.push(Finding::error(Usage::Unknown, message).at(word.span, ""));
            }
        }
    }
    Ok(())
}

/// Parses the address and port of a remote host.
pub(crate) fn socket(
    context: &Context<'_>,
    args: &mut Args<'_>,
    default: Option<u16>,
) -> Result<std::net::SocketAddr, Fault> {
    let word = args.need("<address>:<port>")?;
    address::socket(&word.text, default, context.environment)
        .map_err(|message| bad_name(word, format!("'{}' : {message}", args.keyword)))
}

/// Parses `on` or `off`. Any other value is only a warning, because HAProxy starts with it.
fn lenient_on_off(field: &mut bool, args: &mut Args<'_>) -> Result<(), Fault> {
    match args.rest().first().map(|word| word.text.as_str()) {
        Some("on") => put(field, true),
        Some("off") => put(field, false),
        _ => {
            let message = format!("'{}' has no effect without 'on' or 'off'", args.keyword);
            args.warnings.push(Finding::warning(Usage::Arguments, message).at(args.span, ""));
            Ok(())
        }
    }
}

/// `h1-case-adjust`: a header name in lower case, and the spelling to send. A typo must not rename
/// a header, because that header may be `Content-Length`.
fn case_adjustment(from: &str, to: &str, word: &Word) -> Result<(String, String), Fault> {
    if !from.eq_ignore_ascii_case(to) {
        return Err(bad(word, format!("'{from}' and '{to}' must differ only in case")));
    }
    Ok((from.to_ascii_lowercase(), to.to_owned()))
}

/// `h1-case-adjust-file`: one pair of names on each line.
fn case_adjustments(context: &Context<'_>, word: &Word) -> Result<Vec<(String, String)>, Fault> {
    let text = context.file(word, &word.text)?;
    let text = String::from_utf8_lossy(&text);
    let pairs = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let from = words.next().filter(|from| !from.starts_with('#'))?;
        Some(case_adjustment(from, words.next()?, word))
    });
    pairs.collect()
}
