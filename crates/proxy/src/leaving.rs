//! Clients of HTTP that leave while their request waits.

use crate::clock::Millis;
use crate::flow::{Gone, Halt, unless_gone};
use crate::session::{End, Session};
use crate::stream::Stream;

impl Session {
    /// When the request is given up with its client. `None`: it is served all the same.
    pub(crate) fn gone_when(&self) -> Option<Gone> {
        let txn = &self.txn;
        // Scripts that ask for statistics often close their direction at once.
        if !txn.record.http || txn.reporting.is_some() || txn.trace.is_some() {
            return None;
        }
        if txn.back.as_ref().unwrap_or(&txn.front).config.options.abort_on_close {
            return Some(Gone::Anyhow);
        }
        // Not with TLS: there an orderly client resets too, if it has not read its tickets.
        let heeds_reset = txn.world.config.global.written_for.is_at_least("3.2")
            && matches!(self.client.stream, Stream::Plain(_));
        heeds_reset.then_some(Gone::Broken)
    }

    /// Waits because a rule says so.
    ///
    /// # Errors
    /// The client has gone, and the request ends in this phase: leaving is no way around the delay.
    pub(crate) async fn delay(&mut self, until: Millis, phase: u8) -> Result<(), End> {
        let client = self.gone_when().map(|gone| (&mut self.client, gone));
        if unless_gone(client, self.timer.until(until)).await.is_none() {
            self.halted(Halt::Client, phase);
            return Err(End::Close);
        }
        Ok(())
    }
}
