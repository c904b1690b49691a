//! The channels for events besides scripts.
//!
//! Each channel is a module. It gets its settings and the events, with the texts of
//! [`Notification`]. The worker's thread serves all channels, so none may block; blocking work
//! (mail) has its own thread, [`crate::mail`].

mod fifo;
mod pipes;
mod sharing;

use std::time::Instant;

use keepalived_conf::model::Model;
use keepalived_conf::model::command::Fifo;

pub use self::fifo::hold_fifo;
use self::pipes::Pipes;
use crate::engine::{Outbox, Purpose};
use crate::event::Notification;
use crate::jobs::Jobs;
use crate::resolve::Resolver;
use crate::settings::FifoConfig;

/// The settings of all channels.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ChannelConfig {
    /// Each event is written as a line to all of these.
    pub fifos: Vec<FifoConfig>,
}

impl ChannelConfig {
    /// The model's settings. `own`: the FIFO of this role alone.
    pub(crate) fn of(
        model: &Model,
        own: Option<&Fifo>,
        resolver: &Resolver<'_>,
        notices: &mut Vec<String>,
    ) -> Self {
        let fifos = model.global.notify_fifo.iter().chain(own);
        Self { fifos: fifos.map(|fifo| resolver.fifo(model, fifo, notices)).collect() }
    }
}

/// All channels.
#[derive(Debug, Default)]
pub(crate) struct Channels {
    /// The FIFOs, which the worker also polls.
    pub(crate) pipes: Pipes,
}

impl Channels {
    /// Applies new settings.
    pub(crate) fn configure(
        &mut self,
        config: &ChannelConfig,
        jobs: &mut Jobs<Purpose>,
        now: Instant,
    ) {
        self.pipes.configure(&config.fifos, jobs, now);
    }

    /// Sends an event to all channels.
    pub(crate) fn send(
        &mut self,
        event: &Notification,
        jobs: &mut Jobs<Purpose>,
        outbox: &mut Outbox,
        now: Instant,
    ) {
        self.pipes.write(&event.line(), jobs, outbox, now);
    }
}
