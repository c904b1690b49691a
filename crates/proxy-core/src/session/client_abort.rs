//! Clients that leave while their request or connection waits.

use haproxy_cfg::model::proxy::Mode;
use proxy_io::clock::Millis;
use proxy_transport::side::{Gone, unless_gone};

use super::connection::{End, Session};
use crate::body::flow::Halt;
use crate::state::ProxyState;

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

    /// When the client ends a try to connect to a server by leaving. `None`: never.
    pub(crate) fn gone_at_try(&self, back: &ProxyState) -> Option<Gone> {
        let aborts = back.config.options.abort_on_close;
        // The first try is more lenient: who closes its direction at once may still want an answer.
        let is_retry = self.txn.record.retries > 0;
        match back.config.mode {
            Mode::Udp => None,
            _ if aborts && (self.txn.record.http || is_retry) => Some(Gone::Anyhow),
            Mode::Tcp if is_retry => Some(Gone::Wordless),
            _ => aborts.then_some(Gone::Wordless),
        }
    }

    /// Pauses before the next try.
    ///
    /// # Errors
    /// The client has gone.
    pub(crate) async fn await_retry(
        &mut self,
        back: &ProxyState,
        until: Millis,
    ) -> Result<(), End> {
        self.wait_unless(self.gone_at_try(back), until, b'C').await
    }

    /// Waits because a rule says so. A stream that is given up while its answer waits goes on: the server has done its
    /// work, and later rules may count a failed login, which the client can tell from the wait.
    ///
    /// # Errors
    /// The client has gone, and the request ends in this phase: leaving is no way around the delay.
    pub(crate) async fn delay(&mut self, until: Millis, phase: u8) -> Result<(), End> {
        self.wait_unless(self.aborts_on_close().then_some(Gone::Anyhow), until, phase).await?;
        if phase == b'H' { Ok(()) } else { self.unless_given_up(phase) }
    }

    /// After a rule has waited: the wait of a stream that is given up ends as if its time were over.
    ///
    /// # Errors
    /// It is given up, and ends in this phase. Later rules would count on what was not waited for.
    pub(crate) fn unless_given_up(&mut self, phase: u8) -> Result<(), End> {
        if self.is_given_up() { self.unless_cut(phase) } else { Ok(()) }
    }

    async fn wait_unless(
        &mut self,
        gone: Option<Gone>,
        until: Millis,
        phase: u8,
    ) -> Result<(), End> {
        let client = gone.map(|gone| (&mut self.client, gone));
        if unless_gone(client, self.timer.until(until)).await.is_none() {
            self.halted(Halt::Client, phase);
            return Err(End::Close);
        }
        Ok(())
    }
}
