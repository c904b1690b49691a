//! How a request ends early, and the termination state that the log gets for it.

use std::sync::Arc;

use haproxy_cfg::model::proxy::Mode;
use proxy_io::timer::Cancellation as _;
use proxy_transport::mux::GIVEN_UP;
use proxy_transport::side::Gone;

use super::Transaction;
use super::local_response::Body;
use crate::state::{ProxyState, count};

/// How a session or a request ends before its time. The log's letters are set already.
#[derive(Debug)]
pub(crate) enum End {
    /// Without a word.
    Close,
    /// With this answer, whose head stands in [`Transaction::response`]. `None`: nothing is sent.
    Answer(Option<Body>),
}

/// Why an exchange ended before its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Halt {
    /// The client closed or broke its connection.
    Client,
    /// The server did.
    Server,
    /// The client sent something that cannot be.
    BadClient,
    /// The server did.
    BadServer,
    /// The client was silent for too long.
    ClientTimeout,
    /// The server was.
    ServerTimeout,
}

impl Transaction {
    /// Why the request was cancelled from outside, as the first character of its termination state.
    #[inline]
    pub(crate) fn cut(&self) -> Option<u8> {
        self.served.as_ref()?.cause()
    }

    /// The client has given its stream up: it wants no answer.
    pub(crate) fn is_given_up(&self) -> bool {
        self.cut() == Some(GIVEN_UP)
    }

    /// Sets the log's letters: cause and phase.
    pub(crate) fn letters(&mut self, &[cause, phase]: &[u8; 2]) {
        let cut = self.cut();
        let record = &mut self.record;
        let letters = match cut {
            // `LR` stays: health checks take only the beginning of a report.
            None if self.is_report => return,
            None => [cause, phase],
            // As in HAProxy, also while the head of the answer is awaited.
            Some(GIVEN_UP) if record.connect >= 0 => *b"CD",
            Some(cause) => [cause, if record.http { phase } else { b'-' }],
        };
        record.termination[..2].copy_from_slice(&letters);
    }

    /// The letters of an exchange that was cut short: phase `D` with data, `H` before the response.
    pub(crate) fn halted(&mut self, halt: Halt, phase: u8) {
        let cause = match halt {
            Halt::Client => b'C',
            Halt::Server => b'S',
            Halt::BadClient | Halt::BadServer => b'P',
            Halt::ClientTimeout => b'c',
            Halt::ServerTimeout => b's',
        };
        let back = self.back.as_ref().map(|back| &back.back);
        let server = self.server.as_ref().map(|server| &server.counters);
        let counters = [Some(&self.front.front), back, server];
        for counters in counters.into_iter().flatten() {
            match halt {
                _ if self.is_given_up() => count(&counters.client_aborts),
                _ if self.cut().is_some() => {}
                Halt::Client | Halt::ClientTimeout => count(&counters.client_aborts),
                Halt::BadClient => {}
                Halt::Server | Halt::ServerTimeout | Halt::BadServer => {
                    if phase == b'D' && halt != Halt::BadServer {
                        count(&counters.server_aborts);
                        if halt == Halt::Server {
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
        }
        self.letters(&[cause, phase]);
    }

    /// Ends the request with the page of a status.
    pub(crate) fn error(&mut self, status: u16) -> End {
        match self.record.http && !self.is_given_up() {
            true => End::Answer(crate::txn::local_response::error(self, status)),
            false => End::Close,
        }
    }

    /// A session that is cut has no time left: what it waited for has ended as if that had timed out.
    ///
    /// # Errors
    /// It is cut, and ends in this phase.
    pub(crate) fn unless_cut(&mut self, phase: u8) -> Result<(), End> {
        if self.cut().is_none() {
            return Ok(());
        }
        self.halted(Halt::Client, phase);
        Err(self.error(503))
    }

    /// After a rule has waited: the wait of a stream that is given up ends as if its time were over.
    ///
    /// # Errors
    /// It is given up, and ends in this phase. Later rules would count on what was not waited for.
    pub(crate) fn unless_given_up(&mut self, phase: u8) -> Result<(), End> {
        if self.is_given_up() { self.unless_cut(phase) } else { Ok(()) }
    }

    /// `option abortonclose`: the request is given up when its client closes the connection.
    pub(crate) fn aborts_on_close(&self) -> bool {
        self.back.as_ref().unwrap_or(&self.front).config.options.abort_on_close
            && self.record.http
            && self.trace.is_none()
            // Scripts that ask for statistics often close their direction at once.
            && !self.is_report
    }

    /// When the client ends a try to connect to a server by leaving. `None`: never.
    pub(crate) fn gone_at_try(&self, back: &ProxyState) -> Option<Gone> {
        let aborts = back.config.options.abort_on_close;
        // The first try is more lenient: who closes its direction at once may still want an answer.
        let is_retry = self.record.retries > 0;
        match back.config.mode {
            Mode::Udp => None,
            _ if aborts && (self.record.http || is_retry) => Some(Gone::Anyhow),
            Mode::Tcp if is_retry => Some(Gone::Wordless),
            _ => aborts.then_some(Gone::Wordless),
        }
    }

    /// We answer, and no server does. The frontend counts what it did not pass to a backend.
    pub(crate) fn answer_here(&mut self) {
        self.letters(b"LR");
        if self.back.is_none() {
            count(&self.front.front.intercepted);
        }
    }

    /// A rule of this proxy denied the request.
    pub(crate) fn denied(&mut self, proxy: &ProxyState) {
        self.capture_cookie();
        self.count_front(|counters| &counters.denied_requests);
        if !Arc::ptr_eq(&proxy.front, &self.front.front) {
            count(&proxy.back.denied_requests);
        }
    }

    /// A rule denied the response: everybody counts that.
    pub(crate) fn denied_response(&self) {
        self.count_front(|counters| &counters.denied_responses);
        let back = self.back.as_ref().map(|back| &back.back);
        let server = self.server.as_ref().map(|server| &server.counters);
        for counters in [back, server].into_iter().flatten() {
            count(&counters.denied_responses);
        }
    }
}
