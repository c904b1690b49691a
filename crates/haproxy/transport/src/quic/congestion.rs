//! Congestion control, with a window that can be lifted.
//!
//! quinn holds back even `CONNECTION_CLOSE` while data is queued and the congestion window is full, as in any download.
//! It processes no acknowledgements after closing, so the client would never get that frame.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use haproxy_cfg::model::bind::Congestion;
use quinn_proto::RttEstimator;
use quinn_proto::congestion::{
    BbrConfig, Controller, ControllerFactory, CubicConfig, NewRenoConfig,
};

/// With a window beyond 32 bits quinn also stops pacing.
const UNLIMITED: u64 = 1 << 33;

/// Gives each connection its [`Limit`].
pub(crate) struct Algorithm(pub Congestion);

struct Limit {
    inner: Box<dyn Controller>,
    /// Shared with clones, because quinn exposes only clones.
    is_lifted: Arc<AtomicBool>,
}

/// Lifts the window of a closed connection, which sends nothing but its close.
pub(super) fn lift(connection: &quinn_proto::Connection) {
    if let Ok(limit) = connection.congestion_state().clone_box().into_any().downcast::<Limit>() {
        limit.is_lifted.store(true, Ordering::Relaxed);
    }
}

impl ControllerFactory for Algorithm {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let inner = match self.0 {
            Congestion::Cubic => Arc::new(CubicConfig::default()).build(now, mtu),
            Congestion::NewReno => Arc::new(NewRenoConfig::default()).build(now, mtu),
            Congestion::Bbr => Arc::new(BbrConfig::default()).build(now, mtu),
        };
        Box::new(Limit { inner, is_lifted: Arc::default() })
    }
}

impl Controller for Limit {
    fn window(&self) -> u64 {
        if self.is_lifted.load(Ordering::Relaxed) { UNLIMITED } else { self.inner.window() }
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last: u64) {
        self.inner.on_sent(now, bytes, last);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.inner.on_ack(now, sent, bytes, idle, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        self.inner.on_end_acks(now, in_flight, idle, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, lasts: bool, lost: u64) {
        self.inner.on_congestion_event(now, sent, lasts, lost);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.inner.on_mtu_update(mtu);
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), is_lifted: Arc::clone(&self.is_lifted) })
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
