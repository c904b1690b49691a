//! One run of one program with a large configuration, and the ways to measure it.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::proxy::Result;
use crate::proxy::paced::Client;
use crate::proxy::peers::{SMALL, content};
use crate::proxy::stage::{Placement, Process, Program, Proxy, Stage};
use crate::table::Unit;

/// A series of operations stops early after this time.
const BUDGET: Duration = Duration::from_secs(1);
/// The commands on one line, so that the connection to the runtime API does not dominate.
const BATCH: usize = 20;
/// The body of the response when the condition of [`rule`] holds.
const MATCH: &str = "match";

pub(super) struct Trial<'a> {
    pub(super) stage: &'a Stage,
    pub(super) program: &'a Program,
    workload: &'static str,
    pub(super) size: usize,
    pub(super) figures: Vec<Figure>,
}

#[derive(Clone, Copy)]
pub(super) struct Figure {
    pub(super) title: &'static str,
    pub(super) unit: Unit,
    pub(super) value: f64,
    /// The latency of the slowest request during a change, in seconds.
    pub(super) longest_wait: Option<f64>,
}

impl<'a> Trial<'a> {
    pub(super) fn new(
        stage: &'a Stage,
        program: &'a Program,
        workload: &'static str,
        size: usize,
    ) -> Self {
        Self { stage, program, workload, size, figures: Vec::new() }
    }

    pub(super) fn record(&mut self, title: &'static str, unit: Unit, value: f64) {
        self.figures.push(Figure { title, unit, value, longest_wait: None });
    }

    /// Starts the proxy, and waits for its first response.
    pub(super) fn start(&self, config: impl Display, arguments: &[&str]) -> Result<Proxy> {
        let proxy = self.stage.start(self.program, config, Placement::BothCpus, arguments)?;
        expect_match(&proxy, "", false)?;
        Ok(proxy)
    }

    pub(super) fn start_timed(&mut self, config: impl Display) -> Result<Proxy> {
        let start = Instant::now();
        let proxy = self.start(config, &[])?;
        self.record("Start", Unit::Time, start.elapsed().as_secs_f64());
        Ok(proxy)
    }

    pub(super) fn profile(&self, proxy: &Proxy, title: &str) -> Result<Option<Process>> {
        let title: String = title.chars().filter(char::is_ascii_alphabetic).collect();
        self.stage.profile(&format!("{}-{}-{title}", self.workload, self.size), proxy)
    }

    /// Records the CPU time per request, for requests that do not match the [`rule`].
    pub(super) fn requests(
        &mut self,
        proxy: &Proxy,
        query: impl Fn(usize) -> String,
    ) -> Result<()> {
        let mut client = Client::connect(proxy.port)?;
        let _profiler = self.profile(proxy, "requests")?;
        let before = proxy.cpu_time()?;
        let count = within_budget(usize::MAX, |index| match get(&mut client, &query(index))? {
            true => Err("a request matched by mistake".into()),
            false => Ok(1),
        })?;
        self.record("CPU per request", Unit::Time, (proxy.cpu_time()? - before) / count as f64);
        Ok(())
    }

    /// A [`Self::change`] of commands that each get `response`.
    pub(super) fn commands(
        &mut self,
        proxy: &Proxy,
        title: &'static str,
        limit: usize,
        response: &str,
        command: impl Fn(usize) -> String,
    ) -> Result<usize> {
        let responses = [response; BATCH].join("\n");
        self.change(proxy, title, limit, |done| {
            let line = (done..done + BATCH).map(&command).collect::<Vec<_>>().join(";");
            proxy.expect(&line, responses.trim()).map(|()| BATCH)
        })
    }

    /// Records the elapsed time per operation, while a client sends a request every millisecond.
    /// `step` gets the number of operations so far, and returns how many it has added. Returns
    /// their total.
    pub(super) fn change(
        &mut self,
        proxy: &Proxy,
        title: &'static str,
        limit: usize,
        step: impl FnMut(usize) -> Result<usize>,
    ) -> Result<usize> {
        let _profiler = self.profile(proxy, title)?;
        let (client, is_done) = (Client::connect(proxy.port)?, AtomicBool::new(false));
        let (count, elapsed, longest_wait) = thread::scope(|scope| {
            let prober = scope.spawn(|| probe(client, &is_done));
            let start = Instant::now();
            let count = within_budget(limit, step);
            let elapsed = start.elapsed();
            // Deferred work delays requests too.
            thread::sleep(Duration::from_millis(100));
            is_done.store(true, Ordering::Relaxed);
            Result::Ok((count?, elapsed, prober.join().expect("the client does not panic")?))
        })?;
        let value = elapsed.as_secs_f64() / count as f64;
        let longest_wait = Some(longest_wait.as_secs_f64());
        self.figures.push(Figure { title, unit: Unit::Time, value, longest_wait });
        Ok(count)
    }
}

fn within_budget(limit: usize, mut step: impl FnMut(usize) -> Result<usize>) -> Result<usize> {
    let (start, mut count) = (Instant::now(), 0);
    while count < limit && start.elapsed() < BUDGET {
        count += step(count)?;
    }
    Ok(count)
}

/// Returns the highest latency.
fn probe(mut client: Client, is_done: &AtomicBool) -> Result<Duration> {
    let mut longest = Duration::ZERO;
    while !is_done.load(Ordering::Relaxed) {
        let start = Instant::now();
        get(&mut client, "probe")?;
        longest = longest.max(start.elapsed());
        thread::sleep(Duration::from_millis(1));
    }
    Ok(longest)
}

/// A rule whose condition [`matches()`] can observe.
pub(super) fn rule(condition: &str) -> String {
    format!("http-request return content-type text/plain string {MATCH} if {{ {condition} }}")
}

/// Whether a request with this query meets the condition of the [`rule`].
pub(super) fn matches(proxy: &Proxy, query: &str) -> Result<bool> {
    get(&mut Client::connect(proxy.port)?, query)
}

pub(super) fn expect_match(proxy: &Proxy, query: &str, expected: bool) -> Result<()> {
    if matches(proxy, query)? != expected {
        return Err(format!("the rule has the wrong result for the query '{query}'").into());
    }
    Ok(())
}

fn get(client: &mut Client, query: &str) -> Result<bool> {
    match client.get(&format!("/bytes/{SMALL}?{query}"))? {
        body if body == MATCH.as_bytes() => Ok(true),
        body if body == content(SMALL) => Ok(false),
        _ => Err("a body has the wrong content".into()),
    }
}
