//! What statistics and the runtime API read of a backend's pool and of a server's health.

use std::sync::atomic::Ordering::Relaxed;

use proxy_core::state::{ProxyState, ServerState};
use proxy_io::lock::lock;
use proxy_select::Time;
use proxy_select::health::{Counter, Verdict};

/// A snapshot of a backend's pool, or of one server in it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PoolView {
    pub(crate) queued: u32,
    /// The effective weight, reduced during slow start.
    pub(crate) weight: u32,
    /// The weight as configured or set by a command.
    pub(crate) user_weight: u32,
    /// A server's [`Self::user_weight`] without an override.
    pub(crate) own_weight: u32,
    pub(crate) active: u32,
    pub(crate) backup: u32,
    /// `fullconn` of a backend, `maxconn` of a server.
    pub(crate) limit: u32,
}

fn saturating_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

impl PoolView {
    pub(crate) fn of_backend(proxy: &ProxyState) -> Self {
        let pool = lock(&proxy.pool);
        let (active, backup) = pool.usable();
        let in_use = pool.in_use().iter().filter_map(|&server| pool.member(server));
        Self {
            queued: saturating_u32(pool.queued()),
            weight: pool.total_weight(),
            user_weight: in_use.map(|member| member.weight).sum(),
            own_weight: 0,
            active: saturating_u32(active),
            backup: saturating_u32(backup),
            limit: pool.settings().fullconn,
        }
    }

    /// `index` is the server's index in its backend. After a reload its index in the pool may differ.
    pub(crate) fn of_server(proxy: &ProxyState, index: usize) -> Self {
        let server = &proxy.servers[index];
        let pool = lock(&proxy.pool);
        let index = pool.find(index, |it| it.is(server));
        let member = index.and_then(|index| pool.member(index));
        Self {
            queued: index.map_or(0, |index| saturating_u32(pool.queued_at(index))),
            weight: index.map_or(0, |index| pool.weight(index)),
            // The pool of a disabled backend is empty. A state file must not record a weight of 0 for its servers.
            user_weight: member.map_or(server.config.weight, |it| it.weight),
            own_weight: index.and_then(|at| pool.own_weight(at)).unwrap_or(server.config.weight),
            active: u32::from(!server.config.backup),
            backup: u32::from(server.config.backup),
            limit: member.map_or(0, |it| it.maxconn),
        }
    }
}

/// The result of the last health check or agent check.
#[derive(Clone, Debug)]
pub(crate) struct CheckView {
    /// `L7OK`, with `* ` before it while the next check runs.
    pub(crate) status: String,
    pub(crate) code: Option<u32>,
    pub(crate) duration: Option<u32>,
    pub(crate) text: String,
    /// See [`Verdict::public`].
    pub(crate) public: usize,
    pub(crate) description: &'static str,
    pub(crate) rise: u32,
    pub(crate) fall: u32,
    pub(crate) health: u32,
}

impl CheckView {
    fn of(verdict: Option<&Verdict>, running: bool, counter: Counter) -> Self {
        let Counter { rise, fall, .. } = counter;
        let mut view = Self {
            status: "INI".to_owned(),
            code: None,
            duration: None,
            text: String::new(),
            public: 0,
            description: "Initializing",
            rise,
            fall,
            health: counter.number(),
        };
        if let Some(verdict) = verdict {
            view.status = format!("{}{}", if running { "* " } else { "" }, verdict.status.code());
            view.code = verdict.status.has_code().then(|| u32::try_from(verdict.code).unwrap_or(0));
            view.duration = Some(u32::try_from(verdict.took.as_millis()).unwrap_or(u32::MAX));
            view.text.clone_from(&verdict.info);
            view.public = verdict.public;
            view.description = verdict.status.text();
        }
        view
    }
}

/// A snapshot of a server's health.
#[derive(Clone, Debug)]
pub(crate) struct HealthView {
    /// `UP 1/3`, `MAINT`, `no check`
    pub(crate) status: String,
    /// The status in one word, for metrics: `UP`, `DOWN`, `MAINT`, `DRAIN`, `NOLB`
    pub(crate) word: &'static str,
    /// Seconds since the last change.
    pub(crate) changed: u32,
    /// Total downtime in seconds.
    pub(crate) downtime: u32,
    pub(crate) failed_checks: u32,
    pub(crate) traffic_failures: u32,
    pub(crate) times_down: u32,
    /// The percentage of the weight in effect during slow start.
    pub(crate) throttle: Option<u32>,
    pub(crate) check: Option<CheckView>,
    pub(crate) agent: Option<CheckView>,
}

pub(super) fn seconds(time: std::time::Duration) -> u32 {
    u32::try_from(time.as_secs()).unwrap_or(u32::MAX)
}

impl HealthView {
    pub(crate) fn of(server: &ServerState, now: Time) -> Self {
        let health = lock(&server.health).clone();
        let record = &server.checks;
        let status = health.status();
        let word =
            ["MAINT", "DRAIN", "NOLB", "DOWN"].into_iter().find(|word| status.starts_with(word));
        let throttle = health.throttle(now);
        let check = health.is_checked().then(|| {
            let running = record.checking.load(Relaxed);
            CheckView::of(lock(&record.check).as_ref(), running, health.check())
        });
        let agent = health.is_agent_enabled().then(|| {
            let running = record.querying_agent.load(Relaxed);
            CheckView::of(lock(&record.agent).as_ref(), running, health.agent())
        });
        Self {
            word: word.unwrap_or("UP"),
            changed: seconds(record.outages.age(health.changed(), now)),
            downtime: seconds(record.outages.total(now)),
            failed_checks: record.failures.load(Relaxed),
            traffic_failures: record.traffic_failures.load(Relaxed),
            times_down: record.outages.count.load(Relaxed),
            throttle: (throttle < 100).then_some(throttle),
            check,
            agent,
            status,
        }
    }
}
