//! The command table, with each command's privilege level and help text.

use std::sync::Arc;

use Level::{Admin, Operator, User};
use certificates::Kind;
use haproxy_cfg::Change::{self, ActivityLevel, AdminLevel};
use haproxy_cfg::Version;
use haproxy_cfg::model::Config;
use haproxy_cfg::model::bind::Level;
use proxy_core::state::Generation;
use proxy_select::health::AdminCommand;

use super::connection::{Session, Severity};
use super::{
    acme, backend, cookie, crt_list, dynamic, limit, ocsp, pattern, peers, pem_files, pem_show,
    process, server, sessions, show, sni, table, ticket_keys, variable, wait,
};
use crate::certificates;
use crate::running::Running;

/// One invocation of a command.
pub(super) struct Call<'a> {
    /// The arguments after the command's keywords.
    pub(super) words: &'a [String],
    pub(super) payload: Option<&'a str>,
    pub(super) session: &'a mut Session,
    pub(super) proxy: &'a dyn Running,
    pub(super) generation: Arc<Generation>,
}

impl Call<'_> {
    /// The argument at index `at`, or an empty string.
    pub(super) fn word(&self, at: usize) -> &str {
        self.words.get(at).map_or("", String::as_str)
    }

    /// Activates a configuration derived from [`Self::generation`].
    pub(super) fn apply(&self, config: Config) -> Result<(), String> {
        match self.proxy.try_apply(config, self.generation.id) {
            true => Ok(()),
            false => Err(CONFIG_CHANGED.to_owned()),
        }
    }
}

/// Another command or a reload changed the configuration first. The client never sees this: its command is retried.
const CONFIG_CHANGED: &str = "The configuration has changed.\n";

/// The response to a command, or an error message for the client.
pub(super) type CommandResult = Result<String, String>;

/// The response when the session's privilege level is too low.
pub(super) const DENIED: &str = "Permission denied\n";
/// A command's handler.
type Run = fn(&mut Call<'_>) -> CommandResult;

pub(super) struct CommandSpec {
    pub(super) words: &'static str,
    /// The minimum privilege level. A handler may require more for some arguments.
    level: Level,
    /// The higher level that later HAProxy versions require.
    raised: Option<(Change, Level)>,
    run: Run,
    /// The arguments, as help shows them.
    usage: &'static str,
    description: &'static str,
}

const fn command(
    words: &'static str,
    level: Level,
    run: Run,
    usage: &'static str,
    description: &'static str,
) -> CommandSpec {
    CommandSpec { words, level, raised: None, run, usage, description }
}

impl CommandSpec {
    const fn since(self, change: Change, level: Level) -> Self {
        Self { raised: Some((change, level)), ..self }
    }

    fn level_in(&self, version: Version) -> Level {
        let raised = self.raised.filter(|(change, _)| version.has(*change));
        raised.map_or(self.level, |(_, level)| level)
    }
}

#[rustfmt::skip]
static COMMANDS: &[CommandSpec] = &[
    command("add acl", Operator, pattern::add_acl, "[@<ver>] <acl> <pattern>", "add a pattern to a list").since(AdminLevel, Admin),
    command("add backend", Admin, backend::add, "<name> from <defaults> [opts]*", "add an unpublished backend; options: mode, guid"),
    command("add map", Operator, pattern::add_map, "[@<ver>] <map> <key> <val>", "add a key and its value, or the lines of a payload").since(AdminLevel, Admin),
    command("abort ssl ca-file", Admin, |call| pem_files::abort(call, Kind::CaFile), "<cafile>", "discard the staged CA file"),
    command("abort ssl cert", Admin, |call| pem_files::abort(call, Kind::Certificate), "<certfile>", "discard the staged certificate"),
    command("abort ssl crl-file", Admin, |call| pem_files::abort(call, Kind::CrlFile), "<crlfile>", "discard the staged revocation list"),
    command("add ssl ca-file", Admin, pem_files::add_ca_certificates, "<cafile> <payload>", "append certificates to a CA file"),
    command("add ssl crt-list", Admin, crt_list::add, "<list> <cert> [opts]*", "add a certificate to a crt-list"),
    command("add ssl jwt", Admin, |call| super::jwt::set(call, true), "<certfile>", "allow a certificate to verify and decrypt JWTs"),
    command("del ssl jwt", Admin, |call| super::jwt::set(call, false), "<certfile>", "stop using a certificate for JWTs"),
    command("show ssl jwt", Operator, super::jwt::show, "", "list the certificates for JWTs"),
    command("add ssl ech", Admin, no_ech, "<bind> <payload>", "not supported"),
    command("set ssl ech", Admin, no_ech, "<bind> <payload>", "not supported"),
    command("show ssl ech", Admin, no_ech, "[<name>]", "not supported"),
    command("commit ssl ca-file", Admin, |call| pem_files::commit(call, Kind::CaFile), "<cafile>", "activate the staged CA file"),
    command("commit ssl cert", Admin, |call| pem_files::commit(call, Kind::Certificate), "<certfile>", "activate the staged certificate"),
    command("commit ssl crl-file", Admin, |call| pem_files::commit(call, Kind::CrlFile), "<crlfile>", "activate the staged revocation list"),
    command("del ssl ca-file", Admin, |call| pem_files::delete(call, Kind::CaFile), "<cafile>", "delete an unused CA file"),
    command("del ssl cert", Admin, |call| pem_files::delete(call, Kind::Certificate), "<certfile>", "delete an unused certificate"),
    command("del ssl crl-file", Admin, |call| pem_files::delete(call, Kind::CrlFile), "<crlfile>", "delete an unused revocation list"),
    command("del ssl crt-list", Admin, crt_list::delete, "<list> <cert[:line]>", "remove a certificate from a crt-list"),
    command("new ssl ca-file", Admin, |call| pem_files::new(call, Kind::CaFile), "<cafile>", "create an empty CA file in memory"),
    command("new ssl cert", Admin, |call| pem_files::new(call, Kind::Certificate), "<certfile>", "create an empty certificate in memory"),
    command("new ssl crl-file", Admin, |call| pem_files::new(call, Kind::CrlFile), "<crlfile>", "create an empty revocation list in memory"),
    command("set ssl ca-file", Admin, |call| pem_files::set(call, Kind::CaFile), "<cafile> <payload>", "stage a CA file for 'commit'"),
    command("set ssl cert", Admin, |call| pem_files::set(call, Kind::Certificate), "<certfile> <payload>", "stage a certificate for 'commit'"),
    command("set ssl crl-file", Admin, |call| pem_files::set(call, Kind::CrlFile), "<crlfile> <payload>", "stage a revocation list for 'commit'"),
    command("show ssl ca-file", Operator, |call| pem_show::show(call, Kind::CaFile), "[<cafile>[:<index>]]", "list the loaded CA files, or show one"),
    command("show ssl cert", Operator, |call| pem_show::show(call, Kind::Certificate), "[<certfile>]", "list the loaded certificates, or show one"),
    command("show ssl crl-file", Operator, |call| pem_show::show(call, Kind::CrlFile), "[<crlfile[:<index>>]]", "list the loaded revocation lists, or show one"),
    command("show ssl crt-list", Admin, crt_list::show, "[-n] [<list>]", "list the crt-lists, or show one"),
    command("set ssl ocsp-response", Operator, ocsp::set, "<resp|payload>", "staple this response (DER in base64)").since(AdminLevel, Admin),
    command("show ssl ocsp-response", User, ocsp::show, "[[text|base64] id]", "list the ids of the stapled responses, or show one").since(AdminLevel, Admin),
    command("show ssl ocsp-updates", User, ocsp::show_updates, "", "show the update schedule and last result of each response").since(AdminLevel, Admin),
    command("update ssl ocsp-response", Operator, ocsp::update, "<certfile>", "request a new OCSP response from the CA now").since(AdminLevel, Admin),
    command("set ssl tls-key", Operator, ticket_keys::set, "[id|file] <key>", "add a new session ticket key").since(AdminLevel, Admin),
    command("show tls-keys", User, ticket_keys::show, "[id|*]", "list the ticket key files, or show their keys").since(AdminLevel, Admin),
    command("add server", Admin, dynamic::add, "<bk>/<srv>", "add a server to a backend, in maintenance mode"),
    command("clear acl", Operator, pattern::clear_acl, "[@<ver>] <acl>", "empty a list").since(AdminLevel, Admin),
    command("clear counters", Operator, limit::clear_counters, "[all]", "reset the maximum values, or all counters with 'all'"),
    command("clear map", Operator, pattern::clear_map, "[@<ver>] <map>", "empty a map").since(AdminLevel, Admin),
    command("clear table", Operator, table::clear, "<table> [<filter>]*", "delete all entries, or those that match"),
    command("commit acl", Operator, pattern::commit_acl, "@<ver> <acl>", "activate a prepared list").since(AdminLevel, Admin),
    command("commit map", Operator, pattern::commit_map, "@<ver> <map>", "activate a prepared map").since(AdminLevel, Admin),
    command("del acl", Operator, pattern::delete_acl, "<acl> [<key>|#<ref>]", "remove a pattern from a list").since(AdminLevel, Admin),
    command("del backend", Admin, backend::delete, "<backend>", "remove an unpublished backend without servers"),
    command("del map", Operator, pattern::delete_map, "<map> [<key>|#<ref>]", "remove a key from a map").since(AdminLevel, Admin),
    command("del server", Admin, dynamic::delete, "<bk>/<srv>", "remove a server from its backend"),
    command("disable agent", Admin, |call| server::apply_command(call, AdminCommand::Agent(false)), "", "disable a server's agent checks"),
    command("disable dynamic-cookie backend", Admin, cookie::disable, "<bk>", "stop generating cookies from server addresses"),
    command("disable frontend", Admin, |call| limit::pause(call, true), "<frontend>", "stop accepting clients until 'enable frontend'"),
    command("disable health", Admin, |call| server::apply_command(call, AdminCommand::Check(false)), "", "disable a server's health checks"),
    command("disable server", Admin, |call| server::apply_command(call, AdminCommand::Maintain), "(DEPRECATED)", "the same as 'set server ... state maint'"),
    command("dump ssl cert", Admin, pem_show::dump, "<certfile>", "print the key and certificates of a file as PEM"),
    command("dump stats-file", User, show::stats_file, "", "dump the counters of objects with a guid, for stats-file"),
    command("echo", User, |call| Ok(call.words.join(" ") + "\n"), "<text>", "print this text"),
    command("enable agent", Admin, server::enable_agent, "", "enable a server's agent checks"),
    command("enable dynamic-cookie backend", Admin, cookie::enable, "<bk>", "generate cookies from server addresses"),
    command("enable frontend", Admin, |call| limit::pause(call, false), "<frontend>", "resume accepting clients"),
    command("enable health", Admin, server::enable_health, "", "enable a server's health checks"),
    command("enable server", Admin, |call| server::apply_command(call, AdminCommand::Ready), " (DEPRECATED)", "the same as 'set server ... state ready'"),
    command("get acl", User, pattern::get_acl, "<acl> <value>", "match a value against a list").since(AdminLevel, Admin),
    command("get map", User, pattern::get_map, "<acl> <value>", "look up a value in a map").since(AdminLevel, Admin),
    command("get var", Operator, variable::get, "<name>", "show the value of a proc. variable"),
    command("get weight", User, server::weight, "<bk>/<srv>", "show a server's current and configured weight"),
    command("operator", Operator, |call| lower_level(call, Operator), "", "lower this connection's level to operator"),
    command("prepare acl", Operator, pattern::prepare_acl, "<acl>", "create a list that replaces this one on 'commit acl'").since(AdminLevel, Admin),
    command("prepare map", Operator, pattern::prepare_map, "<acl>", "create a map that replaces this one on 'commit map'").since(AdminLevel, Admin),
    command("publish backend", Admin, |call| backend::publish(call, true), "<backend>", "let frontends select a backend"),
    command("set dynamic-cookie-key backend", Admin, cookie::set_key, "<bk> <k>", "change the secret for dynamic cookies"),
    command("set map", Operator, pattern::set_map, "<map> [<key>|#<ref>] <value>", "change the value of a key").since(AdminLevel, Admin),
    command("set maxconn frontend", Admin, limit::maxconn_frontend, "<frontend> <value>", "set a frontend's connection limit"),
    command("set maxconn global", Admin, limit::maxconn_global, "<value>", "set the process-wide connection limit"),
    command("set maxconn server", Admin, server::set_maxconn, "<bk>/<srv>", "set a server's connection limit"),
    command("set profiling", Admin, process::set_profiling, "<what> {auto|on|off}", "switch profiling on or off"),
    command("set rate-limit", Admin, limit::rate, "<setting> <value>", "set a process-wide rate limit"),
    command("set server", Admin, server::set, "<bk>/<srv> [opts]", "change a server's state, weight or address"),
    command("set severity-output", User, severity, "[none|number|string]", "prefix responses with their severity"),
    command("set table", Operator, table::set, "<table> key <k> [data.* <v>]*", "store values under a key"),
    command("set timeout", User, limit::timeout, "[cli] <delay>", "set this connection's idle timeout"),
    command("set weight", Admin, server::set_weight, "<bk>/<srv>  (DEPRECATED)", "the same as 'set server ... weight'"),
    command("show acl", User, pattern::show_acl, "[@<ver>] <acl>]", "list the ACLs, or show the patterns of one").since(AdminLevel, Admin),
    command("show activity", User, process::activity, "[-1|0|<thread>]", "show per-thread counters").since(ActivityLevel, Operator),
    command("show backend", User, show::backends, "", "list the backends"),
    command("show cache", Admin, show::caches, "", "show the cache contents"),
    command("show cli level", User, show::level, "", "show this connection's privilege level"),
    command("show cli sockets", User, show::sockets, "", "list the runtime API sockets"),
    command("show env", Operator, show::environment, "[var]", "show the environment, or one variable"),
    command("show errors", Operator, show::errors, "[<px>] [request|response]", "show the last malformed requests and responses"),
    command("show events", User, show::events, "[<sink>] [-w] [-n] [-0]", "list the rings, or show the contents of one"),
    command("show fd", Operator, process::descriptors, "[num]", "list the open file descriptors"),
    command("show info", User, show::info, "[desc|json|typed|float]*", "show the version, limits and counters of the process"),
    command("show libs", Operator, process::libraries, "", "list the loaded shared libraries"),
    command("show map", User, pattern::show_map, "[@ver] [map]", "list the maps, or show the entries of one").since(AdminLevel, Admin),
    command("show peers", User, peers::peers, "[dict|-] [section]", "show peer sessions and their shared tables"),
    command("show pools", User, process::memory, "", "show memory usage"),
    command("show profiling", Admin, process::profiling, "[<what>|<#lines>|byaddr]*", "show the profiling status"),
    command("show resolvers", User, process::resolvers, "[id]", "show statistics for each nameserver"),
    command("show schema json", User, show::schema, "", "show the JSON schema of 'show stat json'"),
    command("show servers conn", User, show::connections, "[<backend>]", "show the used and idle connections of each server"),
    command("show servers state", User, show::state, "[<backend>]", "dump the server states for a server-state-file"),
    #[cfg(feature = "http3")]
    command("show quic", Operator, super::quic::show, "[<format>] [<filter>]", "list the QUIC connections"),
    command("show sess", Operator, sessions::show, "[id|all|help] [<filter>]*", "list the sessions; filters: older, frontend, backend, server"),
    command("show ssl providers", User, process::providers, "", "show the cryptography library"),
    command("show ssl sni", User, sni::show, "[-f <frontend>] [-A] [-t <offset>]", "show the certificate and expiry date for each name"),
    command("show startup-logs", Operator, show::startup, "", "show the startup warnings"),
    command("show stat", User, show::statistics, "[domain <proxy|resolvers>] [desc|json|no-maint|typed|up]*", "show the statistics (CSV by default)"),
    command("show table", User, table::show, "<table> [<filter>]*", "list the stick tables, or show the entries of one"),
    command("show tasks", User, process::tasks, "", "always empty: running tasks are not listed here"),
    command("show threads", User, process::threads, "", "list the worker threads"),
    command("show trace", User, process::show_trace, "[<module>]", "always empty: traces are not supported"),
    command("show version", User, show::version, "", "show the running version"),
    command("shutdown frontend", Admin, limit::shutdown_frontend, "<frontend>", "close the sockets of a frontend"),
    command("shutdown session", Admin, sessions::shutdown, "[id]", "terminate one session"),
    command("shutdown sessions server", Admin, server::shutdown, "<bk>/<srv>", "terminate all sessions of a server"),
    command("trace", Operator, process::trace, "[<module>|0] [cmd [args...]]", "traces are not supported: use 'standfast tail'"),
    command("unpublish backend", Admin, |call| backend::publish(call, false), "<backend>", "make frontends skip a backend"),
    command("user", User, |call| lower_level(call, User), "", "lower this connection's level to user"),
    command("wait", Admin, wait::start, "{-h|<delay>} [<condition>]", "wait for a delay, or until a server or backend can be deleted"),
    command("acme renew", Admin, acme::renew, "<certfile>", "order a certificate now"),
    command("acme status", Admin, acme::status, "", "show when each certificate expires and is renewed"),
    command("acme challenge_ready", Admin, acme::ready, "<certfile> domain <domain>", "confirm that the TXT record exists, so that the CA can validate it"),
    command("help", User, help, "[<command>]", "list all commands, or the matching ones"),
    command("prompt", User, prompt, "[help | n | i | p | timed ]*", "toggle interactive mode, which keeps the connection open"),
    command("quit", User, quit, "", "close this connection"),
];

/// Commands that help does not list.
#[rustfmt::skip]
static UNLISTED: &[CommandSpec] = &[
    command("expert-mode", Admin, |call| mode(call, "expert", |it| &mut it.expert), "[on|off]", ""),
    command("experimental-mode", Admin, |call| mode(call, "experimental", |it| &mut it.experimental), "[on|off]", ""),
    command("debug dev log", Admin, process::log_message, "[msg] ...", ""),
    command("set anon off", User, |_| Ok(String::new()), "", ""),
    command("show anon", User, |_| Ok("Anonymized mode disabled\n".to_owned()), "", ""),
];

/// HAProxy's commands that do not apply to Standfast, each with the reason.
#[rustfmt::skip]
static INAPPLICABLE: &[(&str, &str)] = &[
    ("debug counters", "it lists counters in HAProxy's source code"),
    ("debug dev", "it manipulates HAProxy's internals"),
    ("httpclient", "it debugs HAProxy's own HTTP client; use curl, or 'standfast try' for the rules"),
    ("set anon", "responses cannot be anonymized, so review them before you share them"),
    ("show dev", "it describes HAProxy's build; use 'haproxy -vv' and 'show info'"),
];

/// Commands that require `experimental-mode`.
static RESTRICTED: &[CommandSpec] = &[command(
    "set var",
    Admin,
    variable::set,
    "<name> {fmt <fmt>|<expr>}",
    "set the value of a proc. variable",
)];

/// Commands that end every help listing.
const ALWAYS: [&str; 3] = ["help", "prompt", "quit"];

/// Every command that can be run.
pub(super) fn all() -> impl Iterator<Item = &'static CommandSpec> {
    COMMANDS.iter().chain(RESTRICTED).chain(UNLISTED)
}

/// Runs a command and returns its response.
pub(super) fn run(
    words: &[String],
    payload: Option<&str>,
    session: &mut Session,
    proxy: &dyn Running,
) -> String {
    let is_match = |keywords: &str| {
        // The prefix rules out most commands without splitting them.
        words.first().is_some_and(|verb| keywords.starts_with(&**verb))
            && keywords
                .split(' ')
                .enumerate()
                .all(|(at, word)| words.get(at).is_some_and(|it| it == word))
    };
    let Some(command) = all().find(|command| is_match(command.words)) else {
        if let Some((name, reason)) = INAPPLICABLE.iter().find(|(name, _)| is_match(name)) {
            let text = format!("'{name}' is not available in Standfast: {reason}.\n");
            return session.severity.prefix(Some(3), text);
        }
        let close = closest(words);
        let list = list(&close);
        let text = match close.is_empty() {
            true => "Unknown command. Please enter one of the following commands only",
            false => "Unknown command, but maybe one of the following ones is a better match",
        };
        return session.severity.prefix(Some(6), format!("{text}:\n{list}"));
    };
    let keyword_count = command.words.split(' ').count();
    let response = if session.level < command.level_in(proxy.generation().config.global.version) {
        Err(DENIED.to_owned())
    } else if !session.experimental && RESTRICTED.iter().any(|it| it.words == command.words) {
        Err("This command is restricted to experimental mode only.\n".to_owned())
    } else {
        loop {
            let generation = proxy.generation();
            // A script from before a reload belongs to the old generation.
            if session.script.is_some_and(|loaded| loaded != generation.loaded_id) {
                break Ok(String::new());
            }
            let mut call =
                Call { words: &words[keyword_count..], payload, session, proxy, generation };
            match (command.run)(&mut call) {
                Err(why) if why == CONFIG_CHANGED => {}
                response => break response,
            }
        }
    };
    match response {
        Ok(text) => session.severity.prefix(success_severity(command.words), text),
        Err(text) => session.severity.prefix(Some(3), text),
    }
}

fn no_ech(_: &mut Call<'_>) -> CommandResult {
    Err("Encrypted Client Hello is not supported.\n".to_owned())
}

/// The syslog severity of a command's response on success. `None`: the response is data.
fn success_severity(words: &str) -> Option<u8> {
    match words {
        "add server" | "del server" | "show version" | "show cli level" => Some(6),
        "add backend" | "del backend" | "publish backend" | "unpublish backend" | "wait" => Some(6),
        // The Data Plane API counts the colons before the version number.
        "prepare acl" | "prepare map" => Some(6),
        "enable frontend" | "disable frontend" => Some(5),
        "abort ssl ca-file" | "abort ssl cert" | "abort ssl crl-file" | "add ssl ca-file" => {
            Some(5)
        }
        "del ssl ca-file" | "del ssl cert" | "del ssl crl-file" | "del ssl crt-list" => Some(5),
        "new ssl ca-file" | "new ssl cert" | "new ssl crl-file" => Some(5),
        "set ssl ca-file" | "set ssl cert" | "set ssl crl-file" => Some(5),
        "set server" => Some(4),
        _ => None,
    }
}

/// The commands that start with these words, or with similar ones.
fn closest(words: &[String]) -> Vec<&'static CommandSpec> {
    let mut left: Vec<&CommandSpec> = COMMANDS.iter().collect();
    for (at, word) in words.iter().enumerate() {
        let next = |command: &&CommandSpec| command.words.split(' ').nth(at).map(str::to_owned);
        let prefix_matches: Vec<_> = left
            .iter()
            .copied()
            .filter(|it| next(it).is_some_and(|next| next.starts_with(&**word)))
            .collect();
        let near = |it: &&CommandSpec| {
            next(it).is_some_and(|next| strsim::jaro_winkler(&next, word) > 0.75)
        };
        let near: Vec<_> = if prefix_matches.is_empty() {
            left.iter().copied().filter(near).collect()
        } else {
            prefix_matches
        };
        if near.is_empty() {
            return if at == 0 { Vec::new() } else { left };
        }
        left = near;
    }
    if left.len() == COMMANDS.len() { Vec::new() } else { left }
}

/// Formats the help for these commands, or for all if `chosen` is empty.
fn list(chosen: &[&CommandSpec]) -> String {
    let all = COMMANDS.iter().filter(|it| {
        let always = ALWAYS.contains(&it.words);
        always || chosen.is_empty() || chosen.iter().any(|chosen| chosen.words == it.words)
    });
    all.map(|it| {
        let usage = format!("{} {}", it.words, it.usage);
        format!("  {:<40}: {}\n", usage.trim_end(), it.description)
    })
    .collect()
}

fn help(call: &mut Call<'_>) -> CommandResult {
    let chosen = if call.words.is_empty() { Vec::new() } else { closest(call.words) };
    let mut text = format!("The following commands are valid at this level:\n{}", list(&chosen));
    for (words, description) in proxy_core::filters::script::command::help(&call.generation) {
        text.push_str(&format!("  {words:<40}: {description}\n"));
    }
    Ok(text)
}

fn prompt(call: &mut Call<'_>) -> CommandResult {
    call.session.prompt.change(call.words)?;
    Ok(String::new())
}

fn quit(call: &mut Call<'_>) -> CommandResult {
    call.session.quit = true;
    Ok(String::new())
}

/// `operator` and `user`: a session can only lower its level. With `-`, a master sends the command on behalf of its
/// client, so there is no output.
fn lower_level(call: &mut Call<'_>, level: Level) -> CommandResult {
    call.session.omit_blank_line = call.word(0) == "-";
    call.session.level = call.session.level.min(level);
    (call.session.expert, call.session.experimental) = (false, false);
    Ok(String::new())
}

/// `set severity-output`; `-` as for [`lower_level`].
fn severity(call: &mut Call<'_>) -> CommandResult {
    let wrong = "one of 'none', 'number', 'string' is a required argument\n";
    call.session.severity = Severity::from_word(call.word(0)).ok_or(wrong)?;
    call.session.omit_blank_line = call.word(1) == "-";
    Ok(String::new())
}

/// `expert-mode` and `experimental-mode`
fn mode(call: &mut Call<'_>, name: &str, flag: fn(&mut Session) -> &mut bool) -> CommandResult {
    call.session.omit_blank_line = call.word(1) == "-";
    let is_on = match call.word(0) {
        "on" => true,
        "off" => false,
        _ => {
            let state = if *flag(call.session) { "ON" } else { "OFF" };
            return Ok(format!("{name}-mode is {state}\n"));
        }
    };
    *flag(call.session) = is_on;
    Ok(String::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn unknown_commands_suggest_similar_ones() {
        let near = |text| closest(&words(text)).iter().map(|it| it.words).collect::<Vec<_>>();
        assert_eq!(near("show sta"), ["show startup-logs", "show stat"]);
        assert_eq!(near("shwo stat"), ["show stat"]);
        assert_eq!(
            near("set maxconn foo"),
            ["set maxconn frontend", "set maxconn global", "set maxconn server"]
        );
        assert!(near("qqqq").is_empty());
    }

    /// A line of HAProxy 2.6.12.
    #[test]
    fn help_has_haproxys_layout() {
        let line =
            "  set maxconn frontend <frontend> <value> : set a frontend's connection limit\n";
        assert!(list(&[]).contains(line));
        let line =
            "  help [<command>]                        : list all commands, or the matching ones\n";
        assert!(list(&[]).contains(line));
    }
}
