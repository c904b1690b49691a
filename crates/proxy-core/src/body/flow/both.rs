//! Runs both directions of an exchange at the same time, and decides when it ends and which side has timed out.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use proxy_io::clock::{self, Millis, NEVER};
use proxy_io::timer::Elapsed;
use proxy_transport::transport::Stream;

use super::{Fault, Flow, Side, State};
use crate::state::sessions::Timer;
use crate::txn::termination::Halt;

/// The inactivity timeouts of an exchange.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SilenceLimits {
    /// The client's timeout.
    pub client: Millis,
    /// The server's timeout.
    pub server: Millis,
    /// The client's timeout after the server has closed its direction.
    pub client_fin: Millis,
    /// The server's timeout after the client has closed its direction.
    pub server_fin: Millis,
    /// A client that closes its connection aborts the request.
    pub may_leave: bool,
    /// A client that times out may still get a response, as if it had closed its direction.
    pub may_listen: bool,
    /// A pause in the request body counts against the client's timeout, not the server's.
    pub request_first: bool,
}

/// Waits for more of a response while the request is forwarded. 0: nothing more will arrive. [`Halt`]: the client has
/// closed with `abort_on_close`, has aborted its tunnel, or has sent data that must not be forwarded.
///
/// # Errors
/// The deadline has passed.
pub(crate) async fn more(
    (client, may_leave): (&mut Side, bool),
    server: &mut Side,
    up: &mut Flow,
    (timer, deadline): (&mut Timer, Millis),
) -> Result<Result<usize, Halt>, Elapsed> {
    let more = poll_fn(|context| {
        match up.poll(context, client, server) {
            Poll::Ready(Err(Fault::Broken)) => return Poll::Ready(Err(Halt::BadClient)),
            Poll::Ready(Err(Fault::Source)) if up.tunnel => return Poll::Ready(Err(Halt::Client)),
            // The response may still arrive. The flow will report its failure again.
            _ => {}
        }
        let Poll::Ready(read) = server.input.poll_fill(context, &mut server.stream) else {
            let is_gone = may_leave && up.is_done() && client.poll_gone(context).is_ready();
            return if is_gone { Poll::Ready(Err(Halt::Client)) } else { Poll::Pending };
        };
        server.failed |= read.is_err();
        Poll::Ready(Ok(read.unwrap_or(0)))
    });
    timer.within(deadline, more).await
}

/// The buffered rest of a response that the server has sent completely. The server connection can be reused meanwhile.
#[derive(Debug)]
pub(crate) struct Remainder(Side);

impl Remainder {
    /// Takes the rest from the server's buffer, after [`Exchange::finish`] has left `down` unfinished. Bytes beyond the
    /// response are discarded, and `false` reports that there were some.
    pub(crate) fn take(down: &mut Flow, server: &mut Side) -> (Box<Self>, bool) {
        let mut side = Side::new(Stream::nowhere());
        side.input = std::mem::take(&mut server.input);
        down.ahead = 0;
        let is_all = side.input.bytes().len() == down.pass;
        (Box::new(Self(side)), is_all)
    }

    /// Sends the rest to the client.
    ///
    /// # Errors
    /// The client has closed or timed out.
    pub(crate) async fn deliver(
        &mut self,
        client: &mut Side,
        (up, down): (&mut Flow, &mut Flow),
        limits: SilenceLimits,
        timer: &mut Timer,
    ) -> Result<(), Halt> {
        Exchange { client, server: &mut self.0, up, limits }.finish(down, timer).await
    }
}

/// Two connections, and the flow of the request between them.
#[derive(Debug)]
pub(crate) struct Exchange<'a> {
    /// The client.
    pub client: &'a mut Side,
    /// The server.
    pub server: &'a mut Side,
    /// From the client to the server.
    pub up: &'a mut Flow,
    /// The inactivity timeouts.
    pub limits: SilenceLimits,
}

impl Exchange<'_> {
    fn poll_up(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Halt>> {
        self.up.poll(context, self.client, self.server).map_err(|fault| match fault {
            Fault::Source => Halt::Client,
            Fault::Broken => Halt::BadClient,
            Fault::Sink => Halt::Server,
        })
    }

    /// When the timeout starts for a server that has been inactive since `idle_since`. [`NEVER`]: the server is waiting
    /// for the request.
    fn server_awaited_since(&self, silent: Millis) -> Millis {
        match self.up.state {
            _ if !self.limits.request_first => silent,
            State::Reading | State::Held => NEVER,
            _ => self.server.moved(),
        }
    }

    /// When the timeout for the rest of the request starts. A client that is receiving the response counts as active.
    fn request_awaited_since(&self) -> Millis {
        match self.limits.request_first {
            true => self.client.moved().max(self.server.moved()),
            false => self.client.last,
        }
    }

    /// Whether this may be a gRPC call with `timeout server 0`: until the response ends, the request may pause
    /// indefinitely.
    fn is_endless_call(&self) -> bool {
        let is_stream = |side: &Side| matches!(&side.stream, Stream::Http2(it) if !it.is_script());
        self.limits.server >= NEVER
            && !self.limits.request_first
            && is_stream(self.client)
            && is_stream(self.server)
    }

    /// Reads more of the response. 0 bytes: the server has closed.
    ///
    /// # Errors
    /// The request cannot be forwarded, or a side has timed out.
    pub(crate) async fn answer(&mut self, timer: &mut Timer) -> Result<usize, Halt> {
        poll_fn(|context| {
            match self.poll_up(context) {
                // The server may have responded before it closed: that response is valid.
                Poll::Ready(Err(Halt::Server)) => self.up.abandon(),
                Poll::Ready(Err(halt)) => return Poll::Ready(Err(halt)),
                _ => {}
            }
            match self.server.poll_answer(context) {
                // A partial head does not restart the timeout: the whole head must arrive in time.
                Poll::Ready(Ok(length)) => return Poll::Ready(Ok(length)),
                Poll::Ready(Err(_)) => return Poll::Ready(Err(Halt::Server)),
                Poll::Pending => {}
            }
            if self.limits.may_leave
                && self.up.is_done()
                && self.client.poll_gone(context).is_ready()
            {
                return Poll::Ready(Err(Halt::Client));
            }
            let server = match self.up.state {
                State::Held => NEVER,
                _ => self.server_awaited_since(self.server.last).saturating_add(self.limits.server),
            };
            // While waiting for the server, only its timeout applies: uploads and message streams may pause.
            let may_pause = server < NEVER || self.is_endless_call();
            let client = match !self.up.is_done() && self.up.is_reading() && !may_pause {
                true => self.request_awaited_since().saturating_add(self.limits.client),
                false => NEVER,
            };
            ready!(timer.poll(context, server.min(client)));
            Poll::Ready(Err(if server <= client {
                Halt::ServerTimeout
            } else {
                Halt::ClientTimeout
            }))
        })
        .await
    }

    /// Forwards until both directions are done or, with [`Flow::read_ahead_limit`], until the server is.
    ///
    /// # Errors
    /// The exchange was aborted or timed out.
    pub(crate) async fn finish(&mut self, down: &mut Flow, timer: &mut Timer) -> Result<(), Halt> {
        // Time spent waiting for a queue, for rules or for the other side's head is not inactivity.
        (self.client.last, self.server.last) = (clock::now(), clock::now());
        let (mut broken, mut was_half) = (false, false);
        let ended = poll_fn(|context| {
            let up = match self.poll_up(context) {
                // What the server sent before it closed must still be read.
                Poll::Ready(Err(Halt::Server)) => {
                    broken = self.up.tunnel;
                    self.up.abandon();
                    Poll::Ready(())
                }
                up => up?,
            };
            // If a write has consumed a reset, the next read looks like a normal end of the response: do not cache it.
            if !self.up.is_whole() && down.body.may_close() {
                down.copies.clear();
            }
            let back =
                down.poll(context, self.server, self.client).map_err(|fault| match fault {
                    Fault::Source => Halt::Server,
                    Fault::Broken => Halt::BadServer,
                    Fault::Sink => Halt::Client,
                })?;
            // A server that has responded may not want the rest of the request.
            if back.is_ready()
                && up.is_pending()
                && (down.ends_request || self.server.is_broken(context))
            {
                self.up.abandon();
                return Poll::Ready(Ok(()));
            }
            // A server that closes a WebSocket receives nothing more: do not wait for the client.
            if back.is_ready() && self.up.is_upgrade && self.up.is_reading() {
                (self.up.state, self.up.cut) = (State::Ended, true);
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if self.up.ends_by_reset && self.up.is_whole() && down.is_reading() {
                down.end().map_err(|_| Halt::BadServer)?;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if up.is_ready() && back.is_ready() {
                return Poll::Ready(if broken { Err(Halt::Server) } else { Ok(()) });
            }
            if down.ahead > 0
                && self.up.is_whole()
                && down.is_writing()
                && down.read_ahead(context, self.server).map_err(|_| Halt::BadServer)?
            {
                return Poll::Ready(Ok(()));
            }
            if self.limits.may_leave
                && !self.up.tunnel
                && up.is_ready()
                && down.is_reading()
                && self.client.poll_gone(context).is_ready()
            {
                return Poll::Ready(Err(Halt::Client));
            }
            // Find out which side is awaited, and whether one direction is closed already.
            let half = self.up.tunnel && (up.is_ready() || back.is_ready());
            let waits = |reads: &Flow, writes: &Flow| reads.is_reading() || writes.is_writing();
            let deadline = |waits: bool, last: Millis, span: Millis| match waits {
                true => last.saturating_add(span),
                false => NEVER,
            };
            let SilenceLimits { client, server, client_fin, server_fin, .. } = self.limits;
            if half && !std::mem::replace(&mut was_half, true) {
                // Separate half-close timeouts start now, however long the connection was idle.
                if client_fin != client {
                    self.client.last = clock::now();
                }
                if server_fin != server {
                    self.server.last = clock::now();
                }
            }
            // The side that closed first keeps its normal timeout to receive the rest.
            let client = if half && back.is_ready() { client_fin } else { client };
            let server = if half && up.is_ready() { server_fin } else { server };
            let since = self.server_awaited_since(self.server.awaited_since(down.is_reading()));
            let server = deadline(waits(down, self.up), since, server);
            // See `read_response`. In a tunnel each side has its own timeout.
            let may_pause = !self.up.tunnel
                && !down.is_writing()
                && (server < NEVER || (back.is_pending() && self.is_endless_call()));
            let since = match self.up.is_reading() {
                true => self.request_awaited_since(),
                false => self.client.moved(),
            };
            let client = deadline(waits(self.up, down) && !may_pause, since, client);
            ready!(timer.poll(context, client.min(server)));
            let has_moved = match client > server {
                true => self.server.note_progress(down.is_reading()),
                false => self.client.note_progress(self.up.is_reading()),
            };
            if has_moved && timer.cut().is_none() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let may_listen = self.limits.may_listen && timer.cut().is_none();
            if client > server {
                // The client may still be sending (`option independent-streams`), or pausing within its own timeout.
                let has_time = self.limits.client > self.limits.server && !self.up.is_upgrade;
                let may_talk = self.server.listens || has_time;
                let goes_on = may_talk && self.up.tunnel && !half && !self.up.silent;
                if !may_listen || !goes_on || !down.is_reading() {
                    return Poll::Ready(Err(Halt::ServerTimeout));
                }
                down.silent = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            // With `option independent-streams`, the client may have kept reading while it sent nothing.
            let is_stuck = down.is_writing() && self.client.moved() <= since;
            if !may_listen || !self.up.tunnel || !self.up.is_reading() || is_stuck {
                return Poll::Ready(Err(Halt::ClientTimeout));
            }
            self.up.silent = true;
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        match (down.silent, self.up.silent) {
            (true, _) => Err(Halt::ServerTimeout),
            (_, true) => Err(Halt::ClientTimeout),
            _ => ended,
        }
    }
}
