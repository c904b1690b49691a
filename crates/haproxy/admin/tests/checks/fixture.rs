//! The proxy of the session tests, with checks, the runtime API and reloads.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex};

use haproxy_cfg::model::Config;
use proxy_core::build::Cause;
use proxy_core::state::Generation;
use proxy_io::clock::Millis;
use proxy_io::lock::lock;
use proxy_transport::listen::Listeners;
use standfast_proxy_admin::checks::CheckTasks;
use standfast_proxy_admin::{Running, Token, api, restore_states};

use crate::harness::{self, GET, Listener, Proxy, load, until};

/// The request of `option httpchk`.
pub(crate) const CHECK: &str = "OPTIONS / HTTP/1.0\r\n\r\n";
/// A line for `global`: all first checks start at once.
pub(crate) const NO_SPREAD: &str = "max-spread-checks 1";

/// What precedes the lines of a test. Each log line starts with its level, such as `<1>` for `alert`.
const START: &str = "
    ring log
        format short
    defaults
        mode http
        timeout connect 20s
        timeout client 40s
        timeout server 30s
        log ring@log local0 notice
    listen fe
        bind :80";

/// Runs a test against the section `listen fe` with these lines. Other sections may follow them.
pub(crate) fn simulate(lines: &str, test: impl AsyncFnOnce(Fixture) + 'static) {
    simulate_with("", "", lines, test);
}

/// Like [`simulate`], with lines for `global` and the content of a file named `file`.
pub(crate) fn simulate_with(
    global: &str,
    file: &str,
    lines: &str,
    test: impl AsyncFnOnce(Fixture) + 'static,
) {
    let text = format!("global\n nbthread 1\n {global}{START}\n {lines}\n");
    harness::run(load(&text, file), async |proxy| {
        let generation = Arc::clone(&proxy.generation);
        restore_states(&generation, None);
        let mut fixture = Fixture { proxy, tasks: CheckTasks::start(), text };
        fixture.activate(generation);
        test(fixture).await;
    });
}

/// A rule that responds to [`Fixture::fetch`] with this log format.
pub(crate) fn returning(format: &str) -> String {
    format!("http-request return content-type text/plain lf-string '{format}'\n")
}

/// A server receives [`CHECK`], and responds with this status.
pub(crate) async fn respond(server: &mut Listener, time: Millis, status: &str) {
    server.receive(time, CHECK).await.send(time, format!("HTTP/1.0 {status}\r\n\r\n")).await;
}

/// An agent accepts a connection, and sends this line.
pub(crate) async fn report(agent: &mut Listener, time: Millis, line: &str) {
    agent.accept(time).await.send(time, format!("{line}\n")).await;
}

pub(crate) struct Fixture {
    proxy: Proxy,
    tasks: CheckTasks,
    /// The configuration as it was last loaded.
    text: String,
}

impl Fixture {
    /// Replaces a text in the configuration, for the next reload.
    pub(crate) fn edit(&mut self, old: &str, new: &str) {
        assert!(self.text.contains(old), "no {old:?} in {}", self.text);
        self.text = self.text.replace(old, new);
    }

    pub(crate) async fn reload(&mut self, time: Millis) {
        until(time).await;
        self.activate(Arc::new(self.generation.next(load(&self.text, ""), Cause::Reload, None)));
    }

    /// Runs commands of the runtime API, separated by `;`, and returns their responses.
    pub(crate) async fn command(&mut self, time: Millis, line: &str) -> String {
        until(time).await;
        let active = Active(Mutex::new(Arc::clone(&self.generation)));
        let run = |command: &str| {
            let words: Vec<_> = command.split_whitespace().map(str::to_owned).collect();
            api::run_for_script(&words, None, self.generation.loaded_id, &active)
        };
        let responses = line.split(';').map(run).collect();
        if active.generation().id != self.generation.id {
            self.activate(active.generation());
        }
        responses
    }

    /// These columns of `show stat` for each server, separated by commas like their names.
    pub(crate) async fn stat(&mut self, time: Millis, columns: &str) -> Vec<String> {
        let text = self.command(time, "show stat -1 4 -1").await;
        let mut rows = text.trim().lines().map(|row| row.split(',').collect::<Vec<_>>());
        let names = rows.next().unwrap();
        let index = |name| names.iter().position(|it| *it == name).unwrap();
        rows.map(|row| columns.split(',').map(|it| row[index(it)]).collect::<Vec<_>>().join(","))
            .collect()
    }

    /// The text of the rule [`returning`].
    pub(crate) async fn fetch(&self, time: Millis) -> String {
        self.request(time, GET).await.response(time, 200).await
    }

    fn activate(&mut self, generation: Arc<Generation>) {
        generation.process.activate(&generation);
        self.tasks.reconcile(&generation);
        self.proxy.generation = generation;
    }
}

impl Deref for Fixture {
    type Target = Proxy;

    fn deref(&self) -> &Proxy {
        &self.proxy
    }
}

impl DerefMut for Fixture {
    fn deref_mut(&mut self) -> &mut Proxy {
        &mut self.proxy
    }
}

/// The generation that commands see and replace.
struct Active(Mutex<Arc<Generation>>);

impl Running for Active {
    fn generation(&self) -> Arc<Generation> {
        Arc::clone(&lock(&self.0))
    }

    fn listeners(&self) -> Listeners {
        Listeners::default()
    }

    fn try_apply(&self, config: Config, _: u64) -> bool {
        let mut generation = lock(&self.0);
        *generation = Arc::new(generation.next(config, Cause::Command, None));
        true
    }

    fn connections_per_thread(&self) -> Vec<u32> {
        Vec::new()
    }

    fn sync_threads(&self, _: Token) {}

    fn modify_config(&self, _: &mut dyn FnMut(&mut Config)) -> Result<(), String> {
        Err("a simulation has no listeners or files".to_owned())
    }
}
