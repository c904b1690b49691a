//! The generations that reloads leave behind. A session keeps its generation, with all its lists, until it ends, which
//! for a tunnel may take weeks. `hard-stop-after` and `mworker-max-reloads` limit that, as they do for HAProxy's old
//! processes.

use std::sync::Arc;
use std::time::Duration;

use proxy_core::build::Cause;
use proxy_core::logger::level;
use proxy_core::state::Generation;
use proxy_core::state::draining::RELOAD_NOTICE_DELAY;
use proxy_io::clock::{self, Millis};

/// Interval for checking whether an earlier configuration is still in use. The next reload may need its memory.
const POLL_INTERVAL: Millis = 250;

/// Holds inactive generations until they are unused. Dropping one with large lists is slow, and must not happen on a
/// worker thread.
#[derive(Debug, Default)]
pub(crate) struct Retired {
    generations: Vec<Arc<Generation>>,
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
    generation_id: u64,
    /// The keyword that set the deadline.
    keyword: &'static str,
}

impl Retired {
    /// Records that `now` has replaced `before`. Sessions get a deadline only after a requested reload.
    pub(crate) fn add(&mut self, before: Arc<Generation>, now: &Generation, cause: Cause) {
        self.generations.push(before);
        self.reminders.truncate(1);
        self.reminders.push((clock::tick() + RELOAD_NOTICE_DELAY, now.id));
        if cause != Cause::Reload {
            return;
        }
        let global = &now.config.global;
        if let Some(after) = global.hard_stop_after {
            let at = clock::tick() + clock::span(Some(after + global.grace.unwrap_or_default()));
            self.limits.push(Limit { at, generation_id: now.id, keyword: "hard-stop-after" });
        }
        let Some(max_reloads) = global.max_reloads else { return self.reloads.clear() };
        self.reloads.push(now.id);
        let excess = self.reloads.len().saturating_sub(max_reloads as usize);
        if let Some(generation_id) = self.reloads.drain(..excess).next_back() {
            let at = clock::tick();
            self.limits.push(Limit { at, generation_id, keyword: "mworker-max-reloads" });
        }
    }

    /// The time until there may be work to do. `None`: nothing is left.
    pub(crate) fn poll_timeout(&self) -> Option<Duration> {
        let times =
            self.limits.iter().map(|it| it.at).chain(self.reminders.iter().map(|(at, _)| *at));
        let limits = times.map(|at| at.saturating_sub(clock::tick()));
        let poll = (!self.generations.is_empty()).then_some(POLL_INTERVAL);
        limits.chain(poll).min().map(Duration::from_millis)
    }

    /// When due, makes idle clients switch to `generation` or close, and other draining clients release their slots.
    pub(crate) fn remind(&mut self, generation: &Generation) {
        let due = self.reminders.extract_if(.., |(at, _)| *at <= clock::tick());
        if let Some(generation_id) = due.map(|(_, generation_id)| generation_id).max() {
            generation.process.draining.start_draining(generation_id, generation);
            generation.process.clients.all().iter().for_each(|handle| handle.notify_reload());
        }
    }

    /// Cancels the sessions whose deadline has passed. `generation` is the active one.
    pub(crate) fn cancel_overdue(&mut self, generation: &Generation) {
        let over = self.limits.extract_if(.., |it| it.at <= clock::tick());
        let Some(Limit { generation_id, keyword, .. }) = over.max_by_key(|it| it.generation_id)
        else {
            return;
        };
        generation
            .process
            .draining
            .overdue
            .send_modify(|before| *before = generation_id.max(*before));
        // Wake the clients that cannot switch, and only wait because of `option idle-close-on-response`.
        let clients = generation.process.clients.all();
        clients.iter().filter(|it| it.is_closing()).for_each(|handle| handle.notify_reload());
        if let count @ 1.. = generation.process.clients.hard_stop(Some(generation_id)) {
            let text = format!("{keyword}: closing {count} session(s) from before a reload.");
            log::warn!("{text}");
            generation.logger().process_event(&generation.config.global, level::WARNING, &text);
        }
    }

    /// Removes and returns the generations that are no longer used.
    pub(crate) fn take_unused(&mut self) -> Vec<Arc<Generation>> {
        self.generations.extract_if(.., |generation| Arc::strong_count(generation) == 1).collect()
    }
}

/// Drops these generations. Returns whether there were any.
pub(crate) fn drop_generations(unused: Vec<Arc<Generation>>) -> bool {
    let found = !unused.is_empty();
    let scripts: Vec<_> =
        unused.into_iter().filter_map(|it| it.config.global.scripts.clone()).collect();
    if !scripts.is_empty() {
        // Dropping an interpreter waits for its `io.popen` commands. If no thread can be started, it is dropped here.
        let _ = std::thread::Builder::new().name("lua".to_owned()).spawn(move || drop(scripts));
    }
    found
}
