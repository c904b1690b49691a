//! What reloads leave behind. A session keeps the configuration that it began with, and all its lists, until it
//! ends: a tunnel may do so for weeks. `hard-stop-after` and `mworker-max-reloads` set limits to that, as they do for
//! HAProxy's old processes.

use std::sync::Arc;
use std::time::Duration;

use proxy_core::build::Cause;
use proxy_core::state::World;
use proxy_core::state::draining::REMINDER;
use proxy_core::state::log::level;
use proxy_io::clock::{self, Millis};

/// Interval for checking whether an earlier configuration is still in use. The next reload may need its memory.
const LOOK: Millis = 250;

/// Configurations that are not in force any more, until nobody uses them: who drops one with large lists is busy for
/// a while, which is not to be a thread that serves clients.
#[derive(Debug, Default)]
pub(crate) struct Retired {
    worlds: Vec<Arc<World>>,
    limits: Vec<Limit>,
    /// The [`World::generation`] that each reload has brought, as far back as `mworker-max-reloads` counts.
    reloads: Vec<u64>,
    /// When clients are reminded of the first and of the last reload that they have not been reminded of, and its
    /// [`World::generation`].
    reminders: Vec<(Millis, u64)>,
}

/// The end of the sessions of earlier configurations.
#[derive(Debug)]
struct Limit {
    at: Millis,
    /// The first [`World::generation`] that stays.
    generation: u64,
    /// The keyword that asks for it.
    keyword: &'static str,
}

impl Retired {
    /// `now` has taken the place of `before`. Sessions get a limit only if somebody has asked for a reload.
    pub(crate) fn add(&mut self, before: Arc<World>, now: &World, cause: Cause) {
        self.worlds.push(before);
        self.reminders.truncate(1);
        self.reminders.push((clock::tick() + REMINDER, now.generation));
        if cause != Cause::Reload {
            return;
        }
        let global = &now.config.global;
        if let Some(after) = global.hard_stop_after {
            let at = clock::tick() + clock::span(Some(after + global.grace.unwrap_or_default()));
            self.limits.push(Limit { at, generation: now.generation, keyword: "hard-stop-after" });
        }
        let Some(most) = global.max_reloads else { return self.reloads.clear() };
        self.reloads.push(now.generation);
        let excess = self.reloads.len().saturating_sub(most as usize);
        if let Some(generation) = self.reloads.drain(..excess).next_back() {
            let at = clock::tick();
            self.limits.push(Limit { at, generation, keyword: "mworker-max-reloads" });
        }
    }

    /// How long until there may be something to do. `None`: nothing is left.
    pub(crate) fn patience(&self) -> Option<Duration> {
        let times =
            self.limits.iter().map(|it| it.at).chain(self.reminders.iter().map(|(at, _)| *at));
        let limits = times.map(|at| at.saturating_sub(clock::tick()));
        let look = (!self.worlds.is_empty()).then_some(LOOK);
        limits.chain(look).min().map(Duration::from_millis)
    }

    /// Has clients that wait for a request go over to `world` or leave, and others give up their places, if that is due.
    pub(crate) fn remind(&mut self, world: &World) {
        let due = self.reminders.extract_if(.., |(at, _)| *at <= clock::tick());
        if let Some(generation) = due.map(|(_, generation)| generation).max() {
            world.process.former.leave_behind(generation, world);
            world.process.clients.all().iter().for_each(|served| served.remind());
        }
    }

    /// Ends the sessions whose time is over. `world` is in force.
    pub(crate) fn cut_overdue(&mut self, world: &World) {
        let over = self.limits.extract_if(.., |it| it.at <= clock::tick());
        let Some(Limit { generation, keyword, .. }) = over.max_by_key(|it| it.generation) else {
            return;
        };
        world.process.former.overdue.send_modify(|before| *before = generation.max(*before));
        // Those that cannot go over, and only wait for `option idle-close-on-response`.
        let clients = world.process.clients.all();
        clients.iter().filter(|it| it.is_parting()).for_each(|served| served.remind());
        if let count @ 1.. = world.process.clients.hard_stop(Some(generation)) {
            let text = format!("{keyword}: closing {count} session(s) from before a reload.");
            log::warn!("{text}");
            world.logger().process_event(&world.config.global, level::WARNING, &text);
        }
    }

    /// Takes out the configurations that nobody uses any more.
    pub(crate) fn take_unused(&mut self) -> Vec<Arc<World>> {
        self.worlds.extract_if(.., |world| Arc::strong_count(world) == 1).collect()
    }
}

/// Drops these configurations; whether there was one.
pub(crate) fn forget(unused: Vec<Arc<World>>) -> bool {
    let found = !unused.is_empty();
    let scripts: Vec<_> =
        unused.into_iter().filter_map(|it| it.config.global.scripts.clone()).collect();
    if !scripts.is_empty() {
        // An interpreter ends only when its commands of `io.popen` have. Without a thread it ends here.
        let _ = std::thread::Builder::new().name("lua".to_owned()).spawn(move || drop(scripts));
    }
    found
}
