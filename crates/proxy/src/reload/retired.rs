//! The generations that reloads leave behind. A session keeps its generation, with all its lists, until it ends, which
//! for a tunnel may take weeks. `hard-stop-after` and `mworker-max-reloads` limit that, as they do for HAProxy's old
//! processes.

use std::sync::Arc;
use std::time::Duration;

use proxy_core::build::Cause;
use proxy_core::state::World;
use proxy_core::state::draining::REMINDER;
use proxy_core::state::log::level;
use proxy_io::clock::{self, Millis};

/// Interval for checking whether an earlier configuration is still in use. The next reload may need its memory.
const LOOK: Millis = 250;

/// Holds inactive generations until they are unused. Dropping one with large lists is slow, and must not happen on a
/// worker thread.
#[derive(Debug, Default)]
pub(crate) struct Retired {
    worlds: Vec<Arc<World>>,
    limits: Vec<Limit>,
    /// The [`Generation::id`] of each reload, as far back as `mworker-max-reloads` counts.
    reloads: Vec<u64>,
    /// For the first and the last reload that clients have not been notified of: when to notify them, and the
    /// [`Generation::id`].
    reminders: Vec<(Millis, u64)>,
}

/// A deadline for the sessions of earlier generations.
#[derive(Debug)]
struct Limit {
    at: Millis,
    /// The first [`Generation::id`] that is not affected.
    generation: u64,
    /// The keyword that set the deadline.
    keyword: &'static str,
}

impl Retired {
    /// Records that `now` has replaced `before`. Sessions get a deadline only after a requested reload.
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

    /// The time until there may be work to do. `None`: nothing is left.
    pub(crate) fn patience(&self) -> Option<Duration> {
        let times =
            self.limits.iter().map(|it| it.at).chain(self.reminders.iter().map(|(at, _)| *at));
        let limits = times.map(|at| at.saturating_sub(clock::tick()));
        let look = (!self.worlds.is_empty()).then_some(LOOK);
        limits.chain(look).min().map(Duration::from_millis)
    }

    /// When due, makes idle clients switch to `generation` or close, and other draining clients release their slots.
    pub(crate) fn remind(&mut self, world: &World) {
        let due = self.reminders.extract_if(.., |(at, _)| *at <= clock::tick());
        if let Some(generation) = due.map(|(_, generation)| generation).max() {
            world.process.former.leave_behind(generation, world);
            world.process.clients.all().iter().for_each(|served| served.remind());
        }
    }

    /// Cancels the sessions whose deadline has passed. `generation` is the active one.
    pub(crate) fn cut_overdue(&mut self, world: &World) {
        let over = self.limits.extract_if(.., |it| it.at <= clock::tick());
        let Some(Limit { generation, keyword, .. }) = over.max_by_key(|it| it.generation) else {
            return;
        };
        world.process.former.overdue.send_modify(|before| *before = generation.max(*before));
        // Wake the clients that cannot switch, and only wait because of `option idle-close-on-response`.
        let clients = world.process.clients.all();
        clients.iter().filter(|it| it.is_parting()).for_each(|served| served.remind());
        if let count @ 1.. = world.process.clients.hard_stop(Some(generation)) {
            let text = format!("{keyword}: closing {count} session(s) from before a reload.");
            log::warn!("{text}");
            world.logger().process_event(&world.config.global, level::WARNING, &text);
        }
    }

    /// Removes and returns the generations that are no longer used.
    pub(crate) fn take_unused(&mut self) -> Vec<Arc<World>> {
        self.worlds.extract_if(.., |world| Arc::strong_count(world) == 1).collect()
    }
}

/// Drops these generations. Returns whether there were any.
pub(crate) fn forget(unused: Vec<Arc<World>>) -> bool {
    let found = !unused.is_empty();
    let scripts: Vec<_> =
        unused.into_iter().filter_map(|it| it.config.global.scripts.clone()).collect();
    if !scripts.is_empty() {
        // Dropping an interpreter waits for its `io.popen` commands. If no thread can be started, it is dropped here.
        let _ = std::thread::Builder::new().name("lua".to_owned()).spawn(move || drop(scripts));
    }
    found
}
