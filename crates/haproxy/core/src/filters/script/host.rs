//! The calls with which scripts read and change the proxy's state.

use std::borrow::Cow;
use std::cell::RefCell;
use std::sync::atomic::Ordering;

use http::Head;
use lua::{Datum, Headers, Host};
use proxy_io::lock::lock;
use sample::inputs::Inputs;
use sample::variables::{Name, Scope};
use sample::{Expression, Value};

use super::action::ChannelChanges;
use super::compiled::{self, Source};
use super::task::Tasks;
use super::{ScriptState, table, to_datum, to_value};
use crate::state::Generation;
use crate::state::control::ControlPlane;
use crate::txn::Transaction;
use crate::txn::conditions::Received;

/// The error for a task that uses the `txn` of an action.
const NO_REQUEST: &str =
    "a task cannot access a request: read the values that it needs before 'register_task'";

type CallResult = Result<Vec<Datum>, String>;

/// The context in which a script runs.
pub(super) struct ScriptContext<'s> {
    pub(super) generation: &'s Generation,
    pub(super) subject: Subject<'s>,
    /// The proxy whose table and servers fetches use by default. `None`: the proxy that has the stream now.
    pub(super) proxy: Option<&'s str>,
    /// `act:wake_time`: when an action wants to be run again, in milliseconds.
    pub(super) wake_time: Option<u64>,
    /// The script inspects the response, not the request.
    pub(super) of_response: bool,
    pub(super) changes: ChannelChanges,
}

impl<'s> ScriptContext<'s> {
    pub(super) fn new(generation: &'s Generation, subject: Subject<'s>) -> Self {
        Self {
            generation,
            subject,
            proxy: None,
            wake_time: None,
            of_response: false,
            changes: ChannelChanges::default(),
        }
    }
}

/// What a script may inspect and change.
pub(super) enum Subject<'s> {
    /// No connection.
    Detached,
    /// An expression is being evaluated: variables change at once, messages only afterwards.
    Expression(&'s Inputs<'s>),
    /// A rule is running.
    Rule(&'s mut Transaction, Received<'s>),
}

/// The arguments of a call.
pub(super) struct Args(pub(super) Vec<Datum>);

impl Args {
    fn text(&self, at: usize) -> Result<Cow<'_, str>, String> {
        Ok(match self.bytes(at)? {
            Cow::Borrowed(text) => String::from_utf8_lossy(text),
            Cow::Owned(number) => String::from_utf8_lossy(&number).into_owned().into(),
        })
    }

    fn bytes(&self, at: usize) -> Result<Cow<'_, [u8]>, String> {
        let text = self.0.get(at).and_then(Datum::as_text);
        text.ok_or_else(|| format!("bad argument #{}: string expected", at + 1))
    }

    fn int(&self, at: usize) -> Result<i64, String> {
        let number = self.0.get(at).and_then(Datum::int);
        number.ok_or_else(|| format!("bad argument #{}: number expected", at + 1))
    }

    fn flag(&self, at: usize) -> bool {
        self.0.get(at).is_some_and(Datum::is_true)
    }

    /// Moves an argument out, and leaves `nil`.
    fn take(&mut self, at: usize) -> Datum {
        self.0.get_mut(at).map(std::mem::take).unwrap_or_default()
    }

    /// The arguments from `at` on.
    fn rest(&self, at: usize) -> &[Datum] {
        self.0.get(at..).unwrap_or_default()
    }
}

impl Host for ScriptContext<'_> {
    fn call(&mut self, name: &str, args: Vec<Datum>) -> CallResult {
        let args = Args(args);
        match name {
            "log" => self.log(&args),
            "task" => {
                self.generation.process.extension::<Tasks>().registered.notify_waiters();
                // Tasks that register each other would never end.
                if !matches!(self.subject, Subject::Detached) {
                    super::task::resume(self.generation);
                }
                Ok(Vec::new())
            }
            "wake time" => {
                self.wake_time = u64::try_from(args.int(0)?).ok();
                Ok(Vec::new())
            }
            "environment" => Ok(vec![self.generation.environment_variable(&args.text(0)?).into()]),
            "has changed" => {
                Ok(vec![self.generation.config.global.version.has_named(&args.text(0)?).into()])
            }
            "process variable" => {
                let name = Name::parse(&args.text(0)?).filter(|it| it.scope == Scope::Process);
                let value = name.and_then(|it| lock(&self.generation.variables).get(&it).cloned());
                Ok(vec![value.map_or(Datum::Nil, |value| as_configured(self.generation, value))])
            }
            // Files are read only while the configuration loads: at run time they may be unavailable.
            "file" => Ok(vec![Datum::Nil]),
            "info" => Ok(vec![string_table(self.control()?.process_statistics(self.generation))]),
            "proxies" => Ok(self.proxies(args.0.first().and_then(Datum::int))),
            "statistics" => self.statistics(&args),
            "patterns" => haproxy_cfg::lists_for_scripts(&self.generation.config.lists, &args.0),
            "table" => table::call(self.generation, &args.0),
            "order" => self.run_command(&args, None),
            "order with payload" => {
                let payload = args.text(0)?;
                self.run_command(&Args(args.0[1..].to_vec()), Some(&payload))
            }
            "load map" => self.map(&args).map(|_| Vec::new()),
            "look up" => {
                let (map, key) = (self.map(&args)?, args.bytes(2)?);
                let found = map.look_up(&key).map_err(|error| error.to_string())?;
                Ok(vec![found.map_or(Datum::Nil, to_datum)])
            }
            "name of fetch" => Ok(vec![sample::fetch_called(&args.text(0)?).into()]),
            "name of converter" => Ok(vec![sample::converter_called(&args.text(0)?).into()]),
            "input" => Ok(vec![self.input(args.flag(0)).into()]),
            "may wait" => {
                let is_tcp_rule =
                    matches!(&self.subject, Subject::Rule(txn, _) if !txn.record.http);
                Ok(vec![(is_tcp_rule && !self.of_response).into()])
            }
            "edit" => self.edit(&args),
            "send" => self.send(&args),
            "is full" => {
                let limit = self.generation.config.global.tune.buffer as i64;
                Ok(vec![(args.int(0)? >= limit).into()])
            }
            "fetch" | "converter" | "variable" | "set variable" | "unset variable" | "headers"
            | "start line" => match &mut self.subject {
                Subject::Detached if name == "converter" => {
                    self.generation.without_connection(&RefCell::default(), |inputs| {
                        inspect(self.generation, self.proxy, inputs, name, args)
                    })
                }
                Subject::Detached => Err(NO_REQUEST.to_owned()),
                Subject::Expression(inputs) => {
                    inspect(self.generation, self.proxy, inputs, name, args)
                }
                Subject::Rule(txn, received) => {
                    let mut inputs = received.inputs(txn);
                    inputs.payload.data =
                        self.changes.edited.as_deref().unwrap_or(inputs.payload.data);
                    inspect(self.generation, self.proxy, &inputs, name, args)
                }
            },
            _ => match &mut self.subject {
                Subject::Rule(txn, _) => apply_change(txn, name, &args).map(|()| Vec::new()),
                Subject::Expression(inputs) => {
                    ScriptState::edit(inputs, |it| it.changes.push((name.to_owned(), args.0)));
                    Ok(Vec::new())
                }
                Subject::Detached => Err(NO_REQUEST.to_owned()),
            },
        }
    }
}

impl ScriptContext<'_> {
    /// The bytes under inspection. `None`: there are none on this side.
    fn input(&self, response: bool) -> Option<&[u8]> {
        let received = match &self.subject {
            _ if response != self.of_response => return None,
            Subject::Detached => return None,
            Subject::Expression(inputs) => inputs.payload.data,
            Subject::Rule(_, received) => received.payload.unwrap_or_default().data,
        };
        Some(self.changes.edited.as_deref().unwrap_or(received))
    }

    /// Replaces a range of the input with a text. Returns the text's length, or -1 if there is no room.
    fn edit(&mut self, args: &Args) -> CallResult {
        match &self.subject {
            Subject::Rule(txn, _) if !txn.record.http => {}
            _ => return Err("a channel can be modified only by rules in mode tcp".to_owned()),
        }
        let limit = self.generation.config.global.tune.buffer;
        let Some(input) = self.input(args.flag(0)) else { return Ok(vec![Datum::Int(-1)]) };
        let (text, size) = (args.bytes(3)?, input.len());
        let at = usize::try_from(args.int(1)?).map_or(size, |at| at.min(size));
        let end = usize::try_from(args.int(2)?).map_or(size, |length| at.saturating_add(length));
        let new = [&input[..at], &text, &input[end.min(size)..]].concat();
        if new.len() > limit {
            return Ok(vec![Datum::Int(-1)]);
        }
        self.changes.edited = Some(new);
        Ok(vec![Datum::Int(text.len() as i64)])
    }

    /// Sends a text to the server or to the client, ahead of the buffered data.
    fn send(&mut self, args: &Args) -> CallResult {
        let to_client = args.flag(0);
        match &mut self.subject {
            Subject::Rule(txn, _) if !txn.record.http => {
                txn.extensions.get_or_default::<super::Sent>().has_responded |= to_client;
            }
            _ => return Err("a channel can be modified only by rules in mode tcp".to_owned()),
        }
        let text = args.bytes(1)?;
        self.changes.sent[usize::from(to_client)].extend_from_slice(&text);
        Ok(vec![Datum::Int(text.len() as i64)])
    }

    /// Writes to the log of the proxy or of the process, or to standard error, as `tune.lua.log.*` specifies.
    fn log(&self, args: &Args) -> CallResult {
        let (level, text) = (args.int(0)?.clamp(0, 7), args.text(1)?);
        // Scripts log what clients have sent: prevent injected log lines.
        let text = text.replace(sys::terminal::is_control, ".");
        let own = match &self.subject {
            Subject::Rule(txn, _) if args.flag(2) => Some(&txn.front),
            Subject::Expression(inputs) if args.flag(2) => self.generation.proxy(inputs.frontend),
            _ => None,
        };
        let (logger, global) = (self.generation.logger(), &self.generation.config.global);
        let targets = own.map_or(&global.logs, |proxy| &proxy.config.logs.targets);
        if global.lua_stderr.unwrap_or(global.lua_skips_loggers || targets.is_empty()) {
            lua::log_message(level, &text);
        }
        match own {
            _ if global.lua_skips_loggers => {}
            Some(proxy) => logger.event(&proxy.config.logs, level as u8, &text),
            None => logger.process_event(global, level as u8, &text),
        }
        Ok(Vec::new())
    }

    /// All proxies with their servers and listeners, unless the script already has them for this generation.
    fn proxies(&self, known: Option<i64>) -> Vec<Datum> {
        let generation_id = self.generation.id as i64;
        if known == Some(generation_id) {
            return vec![Datum::Nil];
        }
        let listeners = |index: usize| {
            let sockets = self.generation.proxies[index].listeners.iter();
            sockets.map(|it| it.display_name().into_owned()).collect()
        };
        let list = haproxy_cfg::proxies_for_scripts(&self.generation.config, listeners);
        vec![list, generation_id.into()]
    }

    /// The statistics of a proxy's frontend (0), its backend (1), a server (2) or a listener (3).
    fn statistics(&self, args: &Args) -> CallResult {
        let name = args.text(2).unwrap_or_default();
        let (proxy, kind) = (args.text(0)?, args.int(1)?);
        let backend = self.generation.backend(&proxy).filter(|_| kind == 2);
        if let Some(server) = backend.and_then(|it| it.server(&name)) {
            server
                .checks
                .read_by_scripts
                .fetch_max(self.generation.loaded_id + 1, Ordering::Relaxed);
        }
        let found = self.control()?.statistics(self.generation, &proxy, kind, &name);
        Ok(vec![found.map_or(Datum::Nil, string_table)])
    }

    /// Runs a runtime API command. Returns its error message, if any.
    fn run_command(&self, args: &Args, payload: Option<&str>) -> CallResult {
        let words = (0..args.0.len()).map(|at| args.text(at).map(Cow::into_owned));
        let words = words.collect::<Result<Vec<_>, _>>()?;
        let output =
            self.control()?.run_command(self.generation, &words, payload).ok_or(NOT_RUNNING)?;
        let output = output.trim();
        Ok(vec![(!output.is_empty()).then(|| output.to_owned()).into()])
    }

    fn control(&self) -> Result<&dyn ControlPlane, &'static str> {
        self.generation.process.control.ok_or(NOT_RUNNING)
    }

    /// Loads a map file for a matching method.
    fn map(&self, args: &Args) -> Result<Expression, String> {
        let (file, method) = (args.text(0)?, args.text(1)?);
        let args = &[Datum::from(&*file)];
        Source { proxy: "", prefix: "str(),map_", name: &method, args }.expression(self.generation)
    }
}

/// A Lua table with string keys.
fn string_table<K: AsRef<str>>(all: impl IntoIterator<Item = (K, Datum)>) -> Datum {
    Datum::Table(all.into_iter().map(|(key, value)| (key.as_ref().into(), value)).collect())
}

/// A value for scripts, by `tune.lua.bool-sample-conversion`.
fn as_configured(generation: &Generation, value: Value<'_>) -> Datum {
    match value {
        Value::Bool(yes) if generation.config.global.lua_booleans => Datum::Bool(yes),
        value => to_datum(value),
    }
}

/// Handles the calls that need only an expression's inputs: fetches, converters, variables, start lines and headers.
fn inspect(
    generation: &Generation,
    proxy: Option<&str>,
    inputs: &Inputs<'_>,
    name: &str,
    mut args: Args,
) -> CallResult {
    let proxy = proxy.or(inputs.backend).unwrap_or(inputs.frontend);
    let found = |found: Option<Value<'_>>, as_text: bool| match found {
        Some(value) if as_text => Datum::Text(value.into_bytes().into_owned()),
        Some(value) => as_configured(generation, value),
        None if as_text => "".into(),
        None => Datum::Nil,
    };
    Ok(vec![match name {
        "fetch" => {
            let source = Source { proxy, prefix: "", name: &args.text(1)?, args: args.rest(2) };
            found(source.expression(generation)?.eval(inputs).value(), args.flag(0))
        }
        "converter" => {
            // The input value is between the converter's name and its arguments.
            let input = to_value(args.take(2));
            let source =
                Source { proxy, prefix: "str(),", name: &args.text(1)?, args: args.rest(3) };
            found(source.expression(generation)?.convert(input, inputs), args.flag(0))
        }
        "variable" => {
            let Some(name) = Name::parse(&args.text(0)?) else { return Ok(vec![Datum::Nil]) };
            let value = match name.scope {
                Scope::Process => lock(&generation.variables).get(&name).cloned(),
                _ => inputs.variables.borrow().get(&name).cloned(),
            };
            found(value, false)
        }
        "set variable" | "unset variable" => {
            let new = (name == "set variable").then(|| to_value(args.take(1)));
            let Some(name) = Name::parse(&args.text(0)?) else {
                return Ok(vec![Datum::Bool(false)]);
            };
            let mut process;
            let mut own;
            let variables = if name.scope == Scope::Process {
                process = lock(&generation.variables);
                let known = process.get(&name).is_some()
                    || generation.config.named_variables.contains(&name);
                if args.flag(2) && !known {
                    return Ok(vec![Datum::Bool(false)]);
                }
                &mut *process
            } else {
                own = inputs.variables.borrow_mut();
                &mut *own
            };
            let room = &generation.config.global.tune.variables;
            match new {
                Some(value) if !variables.has_room(&name, &value, room) => {
                    return Ok(vec![Datum::Bool(false)]);
                }
                Some(value) => variables.set(&name, value),
                None => variables.unset(&name),
            }
            Datum::Bool(true)
        }
        "start line" => {
            let head = if args.flag(0) { inputs.response } else { inputs.request };
            head.map_or(Datum::Nil, start_line)
        }
        _ => {
            let head = if args.flag(0) { inputs.response } else { inputs.request };
            head.map_or(Datum::Nil, headers)
        }
    }])
}

fn start_line(head: &Head) -> Datum {
    let (status, version) = (head.status(), ("version", head.version().name().into()));
    match status {
        0 => {
            string_table([("method", head.method().into()), ("uri", head.target().into()), version])
        }
        _ => string_table([
            ("code", status.to_string().into()),
            ("reason", head.reason().into()),
            version,
        ]),
    }
}

/// All headers by name, with their values indexed from 0.
pub(super) fn headers(head: &Head) -> Datum {
    Datum::Headers(Box::new(Headers::new(head.headers())))
}

/// Applies a script's change to the transaction.
pub(super) fn apply_change(txn: &mut Transaction, name: &str, args: &Args) -> Result<(), String> {
    let request = &mut txn.request;
    match name {
        "set method" => request.set_method(&args.bytes(0)?),
        "set uri" => http::url::set_uri(request, &args.bytes(0)?),
        "set path" => {
            request.set_target(&http::url::with_path(request, Some(&args.bytes(0)?), None));
        }
        "set query" => {
            request.set_target(&http::url::with_path(request, None, Some(&args.bytes(0)?)));
        }
        "set status" => {
            // A status line has three digits: 1200 must not become a success.
            let (status, reason) = match u16::try_from(args.int(0)?) {
                Ok(status @ 100..=999) => (status, args.text(1).ok()),
                _ => (500, None),
            };
            let reason = reason.unwrap_or_else(|| http::reason(status).into());
            txn.response.set_status(status, reason.as_bytes());
        }
        "set log level" => txn.overrides.log_level = Some(u8::try_from(args.int(0)?).ok()),
        "set tos" => txn.marks.0 = Some(args.int(0)? as u8),
        "set mark" => txn.marks.1 = Some(args.int(0)? as u32),
        "set priority class" => {
            txn.overrides.priority.0 = args.int(0)?.clamp(-2047, 2047) as i32;
        }
        "set priority offset" => {
            txn.overrides.priority.1 = args.int(0)?.clamp(-524_287, 524_287) as i32;
        }
        "add header" | "set header" | "del header" | "replace header" => {
            let response = args.flag(0);
            let head = if response { &mut txn.response } else { &mut txn.request };
            if response && head.status() == 0 {
                return Err("there is no response yet".to_owned());
            }
            if name == "replace header" {
                let regex = compiled::regex(&args.bytes(2)?)?;
                let (header, with) = (args.bytes(1)?, args.bytes(3)?);
                return haproxy_cfg::model::action::replace_headers(
                    head,
                    &header,
                    &regex,
                    &with,
                    args.flag(4),
                )
                .map_err(|error| error.to_string());
            }
            let header = args.bytes(1)?;
            head.claim(&header);
            match name {
                "add header" => head.add(&header, &args.bytes(2)?),
                // Without a value the script fails, but a response is still forwarded: it must not keep the sender's
                // value.
                "set header" => match args.bytes(2) {
                    Ok(value) => head.set(&header, &value),
                    Err(error) => {
                        head.remove(&header);
                        return Err(error);
                    }
                },
                _ => drop(head.remove(&header)),
            }
            http::url::follow_host(head, &header);
        }
        _ => return Err(format!("'{name}' is not available here")),
    }
    Ok(())
}

const NOT_RUNNING: &str = "the proxy is not running yet";
