//! Watches a multiplexed connection for its driver: statistics, the glitch limit and `idle-ping`.

use std::task::Context;
use std::time::Duration;

use http::h2::Reason;
use proxy_io::clock::{self, Millis};
use proxy_io::timer::Timer;

use crate::mux::glitches::{GlitchLimit, Penalty};
use crate::mux::statistics::{Recorder, Statistics};
use crate::mux::{Codec, Shared};
use crate::side::Side;

/// What a connection is counted in, and its limits. The default does nothing.
#[derive(Debug, Default)]
pub struct Supervision<'a> {
    /// The counters of its frontend or backend.
    pub statistics: Option<&'a Statistics>,
    /// `glitches-threshold`
    pub glitch_limit: Option<GlitchLimit>,
    /// `idle-ping`, which applies only to HTTP/2.
    pub idle_ping: Option<Duration>,
}

#[derive(Debug, Default)]
pub(super) struct Supervisor {
    recorder: Option<Recorder>,
    glitch_limit: Option<GlitchLimit>,
    /// The glitches at the last check.
    glitches: u32,
    /// How many of them were [taken](Self::take_glitches).
    taken_glitches: u32,
    idle_ping: Option<Box<IdlePing>>,
}

#[derive(Debug)]
struct IdlePing {
    interval: Millis,
    /// When the next ping is due. `None`: the connection is in use.
    due: Option<Millis>,
    timer: Timer,
}

impl Supervisor {
    pub(super) fn new(supervision: Supervision<'_>, connection: &Codec) -> Self {
        let Supervision { statistics, glitch_limit, idle_ping } = supervision;
        if matches!(connection, Codec::FastCgi(..)) {
            return Self::default();
        }
        let is_http2 = matches!(connection, Codec::Http2(_));
        let idle_ping = idle_ping.filter(|_| is_http2).map(|interval| {
            let interval = clock::span(Some(interval)).max(1);
            Box::new(IdlePing { interval, due: None, timer: Timer::default() })
        });
        let recorder = statistics.map(|it| it.open(!is_http2));
        Self { recorder, glitch_limit, idle_ping, ..Self::default() }
    }

    /// Updates the statistics. All threads share them, so this runs once per turn and not per frame.
    pub(super) fn record(&mut self, connection: &mut Codec) {
        if let Some(recorder) = &mut self.recorder {
            connection.record(recorder);
        }
    }

    /// Applies the limit if there are new glitches. Returns whether it has killed the connection.
    pub(super) fn check_glitches(&mut self, connection: &mut Codec) -> bool {
        let glitches = connection.glitches();
        if std::mem::replace(&mut self.glitches, glitches) == glitches {
            return false;
        }
        let penalty = self.glitch_limit.as_ref().and_then(|limit| limit.penalty(glitches));
        match (penalty, connection) {
            (Some(Penalty::Kill), connection) => connection.end(Reason::EnhanceYourCalm),
            // As in HAProxy, a QUIC connection is not drained.
            (Some(Penalty::Drain), Codec::Http2(connection)) => connection.retire(),
            _ => {}
        }
        penalty == Some(Penalty::Kill)
    }

    pub(super) fn take_glitches(&mut self) -> u32 {
        self.glitches - std::mem::replace(&mut self.taken_glitches, self.glitches)
    }

    /// Pings an idle connection when that is due. `false`: the peer has not acknowledged the previous ping.
    pub(super) fn ping_if_idle(
        &mut self,
        shared: &mut Shared,
        side: &Side,
        context: &mut Context<'_>,
    ) -> bool {
        let Some(ping) = &mut self.idle_ping else { return true };
        let is_used = shared.is_used();
        let Codec::Http2(connection) = &mut shared.connection else { return true };
        if is_used || connection.is_draining() || !connection.is_open() {
            ping.due = None;
            return true;
        }
        let next = clock::now().saturating_add(ping.interval);
        if ping.timer.poll(context, *ping.due.get_or_insert(next)).is_pending() {
            return true;
        }
        ping.due = Some(next);
        // The next turn arms the timer again.
        context.waker().wake_by_ref();
        // A ping would wait behind the rest of a message, which a slow peer may still be reading.
        let is_sending =
            !connection.output().is_empty() || side.backlog().is_some_and(|it| it.has_unsent);
        is_sending || connection.ping()
    }
}
