//! Waits for the hash of a request's password.

use std::pin::pin;

use proxy_io::clock::{self, Millis};
use proxy_select::stick::Data;
use proxy_transport::side::{Gone, unless_gone};
use sample::termination::Phase;

use super::Session;
use crate::filters::password;
use crate::txn::termination::{Abort, Halt};

/// How long a check continues after its client has closed. Scripts that request statistics often half-close at once.
const CLOSE_GRACE: Millis = 1000;

impl Session {
    /// Waits until the pending checks have a result, for at most `timeout client`. A check without one refuses the
    /// request only if an expression needs it.
    ///
    /// # Errors
    /// The client disconnected, or the request was cancelled.
    #[inline]
    pub(super) async fn check_password(&mut self) -> Result<(), Abort> {
        if password::is_due(&self.txn) { Box::pin(self.wait_for_hashes()).await } else { Ok(()) }
    }

    async fn wait_for_hashes(&mut self) -> Result<(), Abort> {
        let Self { txn, client, timer, .. } = self;
        let deadline = clock::now().saturating_add(txn.client_timeout());
        let grace = deadline.min(clock::now() + CLOSE_GRACE);
        while let Some(check) = txn.record.password_checks.take_pending() {
            let result = {
                let mut hashing = pin!(password::run(txn, &check));
                let client = txn.aborts_on_close().then_some((&mut *client, Gone::Always));
                match timer.within(grace, hashing.as_mut()).await {
                    Err(_) => unless_gone(client, timer.within(deadline, hashing)).await,
                    done @ Ok(_) => Some(done),
                }
            };
            let Some(result) = result.filter(|_| txn.cancellation().is_none()) else {
                // A known password does not wait, so leaving early must not make a guess free of `http_err_rate`.
                txn.count(Data::ErrorCount, 1);
                txn.check_cancelled(Phase::Request)?;
                txn.record_halt(Halt::ClientAbort, Phase::Request);
                return Err(Abort::Close);
            };
            txn.record.password_checks.finish(check, result.ok().flatten());
        }
        Ok(())
    }
}
