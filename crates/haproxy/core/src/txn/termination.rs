//! How a request ends early, and the termination state that the log gets for it.

use std::sync::Arc;

use haproxy_cfg::model::proxy::Mode;
use proxy_io::timer::Cancellation as _;
use proxy_transport::side::Gone;
use sample::termination::{Cause, Phase, Termination};

use super::Transaction;
use super::local_response::Body;
use crate::state::{ProxyState, count};

/// How a session or request ends early. The termination state is already set.
#[derive(Debug)]
pub(crate) enum Abort {
    /// Close without a response.
    Close,
    /// Send a local response with this body. Its head is in [`Transaction::response`]. `None`: nothing is sent.
    Respond(Option<Body>),
}

/// Why an exchange ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    /// The client closed or broke its connection.
    ClientAbort,
    /// The server closed or broke its connection.
    ServerAbort,
    /// The client sent invalid data.
    BadClient,
    /// The server sent invalid data.
    BadServer,
    ClientTimeout,
    ServerTimeout,
}

impl Transaction {
    /// Why the request was cancelled from outside, if it was.
    #[inline]
    pub(crate) fn cancellation(&self) -> Option<Cause> {
        self.handle.as_ref()?.cause()
    }

    /// Whether the client has reset its stream, and so wants no response.
    pub(crate) fn is_stream_reset(&self) -> bool {
        self.cancellation() == Some(Cause::ClientAbort)
    }

    /// Sets the termination state for the log. A cancellation takes precedence over `cause`.
    pub(crate) fn set_termination(&mut self, cause: Cause, phase: Phase) {
        let cancellation = self.cancellation();
        let record = &mut self.record;
        let (cause, phase) = match cancellation {
            // Keep `LR`: health checks read only the start of a report.
            None if self.is_report => return,
            None => (cause, phase),
            // As in HAProxy, also while the response head is awaited.
            Some(Cause::ClientAbort) if record.connect >= 0 => (Cause::ClientAbort, Phase::Data),
            Some(cause) => (cause, if record.http { phase } else { Phase::None }),
        };
        record.termination = Termination { cause, phase };
    }

    /// Counts an exchange that ended early, and sets its termination state.
    pub(crate) fn record_halt(&mut self, halt: Halt, phase: Phase) {
        let cause = match halt {
            Halt::ClientAbort => Cause::ClientAbort,
            Halt::ServerAbort => Cause::ServerAbort,
            Halt::BadClient | Halt::BadServer => Cause::ProxyAbort,
            Halt::ClientTimeout => Cause::ClientTimeout,
            Halt::ServerTimeout => Cause::ServerTimeout,
        };
        let back = self.back.as_ref().map(|back| &back.back);
        let server = self.server.as_ref().map(|server| &server.counters);
        let counters = [Some(&self.front.front), back, server];
        for counters in counters.into_iter().flatten() {
            match halt {
                _ if self.is_stream_reset() => count(&counters.client_aborts),
                _ if self.cancellation().is_some() => {}
                Halt::ClientAbort | Halt::ClientTimeout => count(&counters.client_aborts),
                Halt::BadClient => {}
                Halt::ServerAbort | Halt::ServerTimeout | Halt::BadServer => {
                    if phase == Phase::Data && halt != Halt::BadServer {
                        count(&counters.server_aborts);
                        if halt == Halt::ServerAbort {
                            count(&counters.response_errors);
                        }
                    } else if self.record.http {
                        count(&counters.response_errors);
                    }
                }
            }
        }
        if halt == Halt::BadClient {
            self.count_front(|counters| &counters.request_errors);
            self.count(proxy_select::stick::Data::GlitchCount, 1);
        }
        self.set_termination(cause, phase);
    }

    /// Ends the request with the page of a status.
    pub(crate) fn error(&mut self, status: u16) -> Abort {
        match self.record.http && !self.is_stream_reset() {
            true => Abort::Respond(crate::txn::local_response::error(self, status)),
            false => Abort::Close,
        }
    }

    /// Checks for cancellation, which ends every wait as if it had timed out.
    ///
    /// # Errors
    /// The session is cancelled, and ends in this phase.
    pub(crate) fn check_cancelled(&mut self, phase: Phase) -> Result<(), Abort> {
        if self.cancellation().is_none() {
            return Ok(());
        }
        self.record_halt(Halt::ClientAbort, phase);
        Err(self.error(503))
    }

    /// Checks for a stream reset after a rule has waited. A reset ends the wait as if it had timed out.
    ///
    /// # Errors
    /// The stream is reset, and ends in this phase. Later rules would rely on data that was not waited for.
    pub(crate) fn check_stream_reset(&mut self, phase: Phase) -> Result<(), Abort> {
        if self.is_stream_reset() { self.check_cancelled(phase) } else { Ok(()) }
    }

    /// `option abortonclose`: whether the request is aborted when its client closes the connection.
    pub(crate) fn aborts_on_close(&self) -> bool {
        self.back.as_ref().unwrap_or(&self.front).config.options.abort_on_close
            && self.record.http
            && self.trace.is_none()
            // Scripts that request statistics often half-close at once.
            && !self.is_report
    }

    /// Which kind of client disconnect aborts an attempt to connect to a server. `None`: no kind does.
    pub(crate) fn connect_abort_policy(&self, back: &ProxyState) -> Option<Gone> {
        let aborts = back.config.options.abort_on_close;
        // The first attempt is more lenient: a client that half-closes at once may still want a response.
        let is_retry = self.record.retries > 0;
        match back.config.mode {
            Mode::Udp => None,
            _ if aborts && (self.record.http || is_retry) => Some(Gone::Always),
            Mode::Tcp if is_retry => Some(Gone::IfResetOrEmpty),
            _ => aborts.then_some(Gone::IfResetOrEmpty),
        }
    }

    /// Records that the proxy responds itself (`LR`). Without a backend, the frontend counts the request as
    /// intercepted.
    pub(crate) fn mark_local_response(&mut self) {
        self.set_termination(Cause::LocalResponse, Phase::Request);
        if self.back.is_none() {
            count(&self.front.front.intercepted);
        }
    }

    /// Counts a request that a rule of `proxy` denied.
    pub(crate) fn count_denied_request(&mut self, proxy: &ProxyState) {
        self.capture_cookie();
        self.count_front(|counters| &counters.denied_requests);
        if !Arc::ptr_eq(&proxy.front, &self.front.front) {
            count(&proxy.back.denied_requests);
        }
    }

    /// Counts a denied response in the frontend, backend and server.
    pub(crate) fn count_denied_response(&self) {
        self.count_front(|counters| &counters.denied_responses);
        let back = self.back.as_ref().map(|back| &back.back);
        let server = self.server.as_ref().map(|server| &server.counters);
        for counters in [back, server].into_iter().flatten() {
            count(&counters.denied_responses);
        }
    }
}
