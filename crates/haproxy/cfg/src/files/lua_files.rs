//! Lua files. They are loaded right after `global` is parsed, because they register new keywords.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use findings::source::Span;
use lua::{Datum, Function, Kind, Scripts};

use crate::diagnostics::{Finding, HaproxyLevel, Usage};
use crate::files::inputs;
use crate::keyword::arguments::{Args, Fault, bad};
use crate::keyword::context::Context;
use crate::keyword::similar_name;
use crate::model::action::Action;
use crate::model::server::{Host, Port};
use crate::model::{Config, Global};
use crate::rule::list;
use crate::syntax::lexer::Word;

/// Loads all files of `lua-load` and `lua-load-per-thread`.
pub(crate) fn load(context: &mut Context<'_>, global: &mut Global) {
    if global.lua_files.is_empty() {
        return;
    }
    let mut scripts = Scripts::new(global.lua.clone());
    let (overlay, snapshots) = (context.overlay, std::mem::take(&mut context.lua_snapshots));
    for ((path, arguments, shared, span), snapshot) in global.lua_files.iter().zip(snapshots) {
        let loaded = overlay.with_snapshot(snapshot, || {
            let _kind = context.overlay.reading(inputs::Kind::Lua);
            let text = context.environment.text(path).map_err(|error| error.to_string())?;
            let mut host = LoadHost { context, config: None };
            scripts.load(*shared, &path.to_string_lossy(), &text, arguments, &mut host)
        });
        if let Err(why) = loaded {
            let message = format!("lua file '{}' : {why}", path.display());
            context.findings.push(Finding::error(Usage::Value, message).at(*span, ""));
        }
    }
    let names = |kind| {
        let all = scripts.functions().iter().filter(|function| function.kind == kind);
        all.map(|function| function.name.to_string()).collect()
    };
    context.compiler.declare_scripts(names(Kind::Fetch), names(Kind::Converter));
    global.scripts = Some(Arc::new(scripts));
}

/// Loads the scripts of the other threads and runs the `register_init` functions. This happens
/// before `chroot` and `user` take effect, and while a reload can still be rejected.
pub(crate) fn initialize(context: &mut Context<'_>, config: &Config) {
    let Some(scripts) = &config.global.scripts else { return };
    if context.findings.iter().any(|finding| finding.class == HaproxyLevel::Alert) {
        return;
    }
    let threads = config.global.wanted_threads();
    if let Err(why) = scripts.initialize(threads, &mut LoadHost { context, config: Some(config) }) {
        let span = config.global.lua_files.first().map_or(Span::NOWHERE, |(.., span)| *span);
        let message = format!("lua init : {why}");
        context.findings.push(Finding::error(Usage::Value, message).at(span, ""));
    }
}

/// The proxies and their servers, as Lua's `core` class exposes them. `listeners` returns the
/// listener names for a proxy index.
pub fn proxies(config: &Config, listeners: impl Fn(usize) -> Vec<String>) -> Datum {
    let table = |all: Vec<(&str, Datum)>| {
        Datum::Table(all.into_iter().map(|(key, value)| (key.into(), value)).collect())
    };
    Datum::list(config.proxies.iter().enumerate().map(|(index, proxy)| {
        let servers = proxy.servers.iter().filter(|it| !it.is_template()).map(|server| {
            let path = match &server.address.host {
                Host::Unix(path) => path.to_str(),
                _ => None,
            };
            table(vec![
                ("name", (&*server.name).into()),
                ("puid", server.id.to_string().into()),
                ("proxy", (&*proxy.name).into()),
                ("socket_path", path.into()),
                ("backup", server.backup.into()),
                ("added", server.added.into()),
                ("tracked_proxy", server.track.as_ref().map(|(proxy, _)| &**proxy).into()),
                ("tracked", server.track.as_ref().map(|(_, server)| &**server).into()),
            ])
        });
        let listeners = listeners(index).into_iter().map(|name| {
            let about =
                table(vec![("name", name.as_str().into()), ("proxy", (&*proxy.name).into())]);
            (Datum::from(name), about)
        });
        table(vec![
            ("name", (&*proxy.name).into()),
            ("uuid", proxy.id.to_string().into()),
            ("mode", crate::resolve::mode(proxy.mode).into()),
            ("is_frontend", proxy.kind.is_frontend().into()),
            ("is_backend", proxy.kind.is_backend().into()),
            ("has_table", proxy.stick_table.is_some().into()),
            ("servers", Datum::list(servers)),
            ("listeners", Datum::Table(listeners.collect())),
        ])
    }))
}

/// The statistics of a server that are known before the proxy runs: its name, address and weight.
fn server(config: &Config, proxy: &str, name: &str) -> Option<Datum> {
    let all = config.proxies.iter().filter(|it| *it.name == *proxy);
    let server = all.flat_map(|it| &it.servers).find(|it| *it.name == *name)?;
    let port = match server.address.port {
        Port::Fixed(port) => port,
        Port::Offset(_) => 0,
    };
    let address = match &server.address.host {
        Host::Ip(ip) | Host::Name(_, Some(ip)) => Some(SocketAddr::new(*ip, port).to_string()),
        _ => None,
    };
    let all = [
        ("pxname", proxy.into()),
        ("svname", name.into()),
        ("addr", address.into()),
        ("weight", Datum::Int(server.weight.into())),
        ("uweight", Datum::Int(server.weight.into())),
    ];
    Some(Datum::Table(all.into_iter().map(|(key, value)| (key.into(), value)).collect()))
}

/// The host interface for scripts while their files load, and for their init functions after parsing.
struct LoadHost<'c, 'w> {
    context: &'c mut Context<'w>,
    config: Option<&'c Config>,
}

impl lua::Host for LoadHost<'_, '_> {
    fn call(&mut self, name: &str, args: Vec<Datum>) -> Result<Vec<Datum>, String> {
        let text = |at: usize| {
            let text = args.get(at).and_then(Datum::text).unwrap_or_default();
            String::from_utf8_lossy(&text).into_owned()
        };
        match name {
            "file" => {
                let _kind = self.context.overlay.reading(inputs::Kind::Lua);
                let content = self.context.environment.read(Path::new(&text(0))).ok();
                Ok(vec![content.into()])
            }
            "log" => {
                lua::log_message(args.first().and_then(Datum::int).unwrap_or(6), &text(1));
                Ok(Vec::new())
            }
            "load map" => self.context.load_map(&text(0), &text(1)).map(|_| Vec::new()),
            "look up" => {
                let map = self.context.load_map(&text(0), &text(1))?;
                let key = args.get(2).and_then(Datum::text).ok_or("a key is required")?;
                let found = map.look_up(&key).map_err(|error| error.to_string())?;
                Ok(vec![found.map(|found| found.bytes().into_owned()).into()])
            }
            "patterns" => crate::files::lua_lists::call(self.context.compiler.lists(), &args),
            "environment" => Ok(vec![self.context.environment.variable(&text(0)).into()]),
            "task" => Ok(Vec::new()),
            "info" => {
                let version = self.context.overlay.version().to_string();
                let known = [("Name", "HAProxy"), ("Version", version.as_str())];
                Ok(vec![Datum::Table(known.map(|(key, value)| (key.into(), value.into())).into())])
            }
            "proxies" if let Some(config) = self.config => match args.first() {
                None | Some(Datum::Nil) => Ok(vec![proxies(config, |_| Vec::new()), Datum::Int(0)]),
                Some(_) => Ok(vec![Datum::Nil]),
            },
            "proxies" => Ok(vec![Datum::Nil]),
            "has changed" => Ok(vec![self.context.overlay.version().has_named(&text(0)).into()]),
            "statistics" if let Some(config) = self.config => {
                Ok(vec![server(config, &text(0), &text(2)).unwrap_or_default()])
            }
            _ => Err(format!("'{name}' is not available while the configuration is loading")),
        }
    }
}

/// Finds the registered function for `lua.name` that has this kind and satisfies `is_allowed_here`.
fn function<'g>(
    global: &'g Global,
    word: &Word,
    name: &str,
    kind: Kind,
    is_allowed_here: impl Fn(&Function) -> bool,
) -> Result<&'g Function, Fault> {
    let known = global.scripts.iter().flat_map(|scripts| scripts.functions());
    let mut known = known.filter(|function| function.kind == kind && is_allowed_here(function));
    if let Some(found) = known.clone().find(|function| *function.name == *name) {
        return Ok(found);
    }
    let own = |name: &str| format!("lua.{}", name.rsplit(' ').next().unwrap_or_default());
    let names: Vec<String> = known.by_ref().map(|it| own(&it.name)).collect();
    let message = format!("no script has registered '{}' for use here", own(name));
    Err(Box::new(similar_name(message, word, names.iter().map(String::as_str))))
}

/// `lua.name <argument>…` in `http-request` or another rule set.
pub(crate) fn action(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    word: &Word,
) -> Result<Action, Fault> {
    let rule_set = match context.list {
        list::REQUEST => "http-req",
        list::RESPONSE => "http-res",
        list::AFTER => "http-after-res",
        list::CONTENT => "tcp-req",
        list::TCP_RESPONSE => "tcp-res",
        _ => return Err(bad(word, format!("'{}' cannot run scripts", args.keyword))),
    };
    let name = word.text.strip_prefix("lua.").unwrap_or_default();
    let is_allowed = |function: &Function| function.contexts.iter().any(|it| it == rule_set);
    let name = format!("{rule_set} {name}");
    let function = function(&context.global, word, &name, Kind::Action, is_allowed)?;
    let what = format!("{} arguments", function.arguments);
    let arguments = (0..function.arguments).map(|_| args.text(&what)).collect::<Result<_, _>>()?;
    let proxy = (context.section != "defaults").then(|| context.name.as_str().into());
    Ok(Action::Script { name: Arc::clone(&function.name), arguments, proxy })
}

/// `filter lua.name <argument>…`
pub(crate) fn filter(
    context: &mut Context<'_>,
    args: &mut Args<'_>,
    word: &Word,
) -> Result<lua::Filter, Fault> {
    let name = word.text.strip_prefix("lua.").unwrap_or_default();
    function(&context.global, word, name, Kind::Filter, |_| true)?;
    let given: Vec<String> = args.rest().iter().map(|word| word.text.clone()).collect();
    let scripts = context.global.scripts.clone();
    let scripts = scripts.ok_or_else(|| bad(word, "no script is loaded"))?;
    let configured = scripts.configure(name, &given, &mut LoadHost { context, config: None });
    configured.map_err(|why| bad(word, format!("Lua filter '{name}' : {why}")))
}

/// `use-service lua.name`
pub(crate) fn service(context: &Context<'_>, word: &Word) -> Result<Action, Fault> {
    let name = word.text.strip_prefix("lua.").unwrap_or_default();
    let mode = if context.list == list::REQUEST { "http" } else { "tcp" };
    let has_mode = |function: &Function| function.contexts.iter().any(|it| it == mode);
    let function = function(&context.global, word, name, Kind::Service, has_mode)?;
    Ok(Action::Service(Arc::clone(&function.name)))
}
