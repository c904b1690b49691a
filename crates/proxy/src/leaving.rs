//! Clients of HTTP that leave while their request waits.

use crate::clock::Millis;
use crate::flow::{Gone, Halt, unless_gone};
use crate::session::{End, Session};

impl Session {
    /// `option abortonclose`: the request is given up when its client closes the connection.
    pub(crate) fn aborts_on_close(&self) -> bool {
        let txn = &self.txn;
        txn.back.as_ref().unwrap_or(&txn.front).config.options.abort_on_close
            && txn.record.http
            && txn.trace.is_none()
            // Scripts that ask for statistics often close their direction at once.
            && txn.reporting.is_none()
    }

    /// Waits because a rule says so.
    ///
    /// # Errors
    /// The client has gone, and the request ends in this phase: leaving is no way around the delay.
    pub(crate) async fn delay(&mut self, until: Millis, phase: u8) -> Result<(), End> {
        let client = self.aborts_on_close().then_some((&mut self.client, Gone::Anyhow));
        if unless_gone(client, self.timer.until(until)).await.is_none() {
            self.halted(Halt::Client, phase);
            return Err(End::Close);
        }
        Ok(())
    }
}
