//! Runs both directions of an exchange at the same time, and decides when it ends and which side has timed out.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use proxy_io::clock::{self, Millis, NEVER};
use proxy_io::timer::Elapsed;
use proxy_transport::transport::Transport;

use super::{Fault, Flow, Side, State};
use crate::state::sessions::Timer;
use crate::txn::termination::Halt;

/// How long a response may take before a client's socket joins the event loop only to notice a close. That costs three
/// system calls, and most short connections have ended by then.
const WATCH_DELAY: Millis = 50;

/// The inactivity timeouts of an exchange.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InactivityTimeouts {
    pub client: Millis,
    pub server: Millis,
    /// The client's timeout after the server has closed its direction.
    pub client_fin: Millis,
    /// The server's timeout after the client has closed its direction.
    pub server_fin: Millis,
    /// A client that closes its connection aborts the request.
    pub abort_on_close: bool,
    /// A client that times out may still get a response, as if it had closed its direction.
    pub half_close_on_timeout: bool,
    /// Each side's timeout runs on its own. Otherwise a pause in the request body counts only against the client's.
    pub is_tunnel: bool,
    /// See [`haproxy_cfg::Change::ClientTimeoutInCalls`].
    pub allows_endless_calls: bool,
}

/// Waits for more of a response while the request is forwarded. 0: nothing more will arrive. [`Halt`]: the client has
/// closed with `abort_on_close`, has aborted its tunnel, or has sent data that must not be forwarded.
///
/// # Errors
/// The deadline has passed.
pub(crate) async fn read_more_response(
    (client, abort_on_close): (&mut Side, bool),
    server: &mut Side,
    up: &mut Flow,
    (timer, deadline): (&mut Timer, Millis),
) -> Result<Result<usize, Halt>, Elapsed> {
    let more = poll_fn(|context| {
        match up.poll(context, client, server) {
            Poll::Ready(Err(Fault::InvalidBody)) => return Poll::Ready(Err(Halt::BadClient)),
            Poll::Ready(Err(Fault::Source)) if up.tunnel => {
                return Poll::Ready(Err(Halt::ClientAbort));
            }
            // The response may still arrive. The flow will report its failure again.
            _ => {}
        }
        let Poll::Ready(read) = server.input.poll_fill(context, &mut server.transport) else {
            let is_gone = abort_on_close && up.is_done() && client.poll_gone(context).is_ready();
            return if is_gone { Poll::Ready(Err(Halt::ClientAbort)) } else { Poll::Pending };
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
        let mut side = Side::new(Transport::disconnected());
        side.input = std::mem::take(&mut server.input);
        down.read_ahead_limit = 0;
        let is_all = side.input.bytes().len() == down.passthrough;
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
        limits: InactivityTimeouts,
        timer: &mut Timer,
    ) -> Result<(), Halt> {
        Exchange { client, server: &mut self.0, up, limits }.finish(down, timer).await
    }
}

/// Two connections, and the flow of the request between them.
#[derive(Debug)]
pub(crate) struct Exchange<'a> {
    pub client: &'a mut Side,
    pub server: &'a mut Side,
    /// From the client to the server.
    pub up: &'a mut Flow,
    pub limits: InactivityTimeouts,
}

impl Exchange<'_> {
    fn poll_up(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Halt>> {
        self.up.poll(context, self.client, self.server).map_err(|fault| match fault {
            Fault::Source => Halt::ClientAbort,
            Fault::InvalidBody => Halt::BadClient,
            Fault::Sink => Halt::ServerAbort,
        })
    }

    /// When the timeout starts for a server that has been inactive since `idle_since`. [`NEVER`]: the server is waiting
    /// for the request.
    fn server_awaited_since(&self, idle_since: Millis) -> Millis {
        match self.up.state {
            _ if self.limits.is_tunnel => idle_since,
            State::Reading | State::Throttled => NEVER,
            _ => self.server.last_transfer(),
        }
    }

    /// When the timeout for the rest of the request starts. A client that is receiving the response counts as active.
    fn request_awaited_since(&self) -> Millis {
        match self.limits.is_tunnel {
            true => self.client.last_activity,
            false => self.client.last_transfer().max(self.server.last_transfer()),
        }
    }

    /// Whether this may be a gRPC call with `timeout server 0`: until the response ends, the request may pause
    /// indefinitely.
    fn is_endless_call(&self) -> bool {
        let is_stream =
            |side: &Side| matches!(&side.transport, Transport::Multiplexed(it) if !it.is_fastcgi());
        self.limits.server >= NEVER
            && self.limits.allows_endless_calls
            && is_stream(self.client)
            && is_stream(self.server)
    }

    /// From when a close of the client aborts the wait for the response.
    fn client_watched_from(&self) -> Millis {
        match self.limits.abort_on_close && self.up.is_done() {
            true if self.client.transport.is_fresh() => self.client.last_activity + WATCH_DELAY,
            true => 0,
            false => NEVER,
        }
    }

    /// Reads more of the response. 0 bytes: the server has closed.
    ///
    /// # Errors
    /// The request cannot be forwarded, or a side has timed out.
    pub(crate) async fn read_response(&mut self, timer: &mut Timer) -> Result<usize, Halt> {
        poll_fn(|context| {
            match self.poll_up(context) {
                // The server may have responded before it closed: that response is valid.
                Poll::Ready(Err(Halt::ServerAbort)) => self.up.abandon(),
                Poll::Ready(Err(halt)) => return Poll::Ready(Err(halt)),
                _ => {}
            }
            match self.server.poll_response(context, self.client) {
                // A partial head does not restart the timeout: the whole head must arrive in time.
                Poll::Ready(Ok(length)) => return Poll::Ready(Ok(length)),
                Poll::Ready(Err(_)) => return Poll::Ready(Err(Halt::ServerAbort)),
                Poll::Pending => {}
            }
            let mut watch_at = self.client_watched_from();
            if watch_at <= clock::now() {
                watch_at = NEVER;
                if self.client.poll_gone(context).is_ready() {
                    return Poll::Ready(Err(Halt::ClientAbort));
                }
            }
            let server = match self.up.state {
                State::Throttled => NEVER,
                _ => self
                    .server_awaited_since(self.server.last_activity)
                    .saturating_add(self.limits.server),
            };
            // While waiting for the server, only its timeout applies: uploads and message streams may pause.
            let may_pause = server < NEVER || self.is_endless_call();
            let client = match !self.up.is_done() && self.up.is_reading() && !may_pause {
                true => self.request_awaited_since().saturating_add(self.limits.client),
                false => NEVER,
            };
            ready!(timer.poll(context, server.min(client).min(watch_at)));
            if watch_at < server.min(client) && timer.cancellation().is_none() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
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
        (self.client.last_activity, self.server.last_activity) = (clock::now(), clock::now());
        let (mut broken, mut was_half_closed) = (false, false);
        let ended = poll_fn(|context| {
            let up = match self.poll_up(context) {
                // What the server sent before it closed must still be read.
                Poll::Ready(Err(Halt::ServerAbort)) => {
                    broken = self.up.tunnel;
                    self.up.abandon();
                    Poll::Ready(())
                }
                up => up?,
            };
            // If a write has consumed a reset, the next read looks like a normal end of the response: do not cache it.
            if !self.up.is_complete() && down.body.may_close() {
                down.copies.clear();
            }
            let downstream =
                down.poll(context, self.server, self.client).map_err(|fault| match fault {
                    Fault::Source => Halt::ServerAbort,
                    Fault::InvalidBody => Halt::BadServer,
                    Fault::Sink => Halt::ClientAbort,
                })?;
            // A server that has responded may not want the rest of the request.
            if downstream.is_ready()
                && up.is_pending()
                && (down.ends_request || self.server.is_broken(context))
            {
                self.up.abandon();
                return Poll::Ready(Ok(()));
            }
            // A server that closes a WebSocket receives nothing more: do not wait for the client.
            if downstream.is_ready() && self.up.is_upgrade && self.up.is_reading() {
                (self.up.state, self.up.abandoned) = (State::Ended, true);
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if self.up.ends_by_reset && self.up.is_complete() && down.is_reading() {
                down.handle_eof().map_err(|_| Halt::BadServer)?;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if up.is_ready() && downstream.is_ready() {
                return Poll::Ready(if broken { Err(Halt::ServerAbort) } else { Ok(()) });
            }
            if down.read_ahead_limit > 0
                && self.up.is_complete()
                && down.is_writing()
                && down.read_ahead(context, self.server).map_err(|_| Halt::BadServer)?
            {
                return Poll::Ready(Ok(()));
            }
            if self.limits.abort_on_close
                && !self.up.tunnel
                && up.is_ready()
                && down.is_reading()
                && self.client.poll_gone(context).is_ready()
            {
                return Poll::Ready(Err(Halt::ClientAbort));
            }
            // Find out which side is awaited, and whether one direction is closed already.
            let half_closed = self.up.tunnel && (up.is_ready() || downstream.is_ready());
            let waits = |reads: &Flow, writes: &Flow| reads.is_reading() || writes.is_writing();
            let deadline = |waits: bool, last: Millis, span: Millis| match waits {
                true => last.saturating_add(span),
                false => NEVER,
            };
            let InactivityTimeouts { client, server, client_fin, server_fin, .. } = self.limits;
            if half_closed && !std::mem::replace(&mut was_half_closed, true) {
                // Separate half-close timeouts start now, however long the connection was idle.
                if client_fin != client {
                    self.client.last_activity = clock::now();
                }
                if server_fin != server {
                    self.server.last_activity = clock::now();
                }
            }
            // The side that closed first keeps its normal timeout to receive the rest.
            let client = if half_closed && downstream.is_ready() { client_fin } else { client };
            let server = if half_closed && up.is_ready() { server_fin } else { server };
            let since = self.server_awaited_since(self.server.awaited_since(down.is_reading()));
            let server = deadline(waits(down, self.up), since, server);
            // See `read_response`. In a tunnel each side has its own timeout.
            let may_pause = !self.up.tunnel
                && !down.is_writing()
                && (server < NEVER || (downstream.is_pending() && self.is_endless_call()));
            let since = match self.up.is_reading() {
                true => self.request_awaited_since(),
                false => self.client.last_transfer(),
            };
            let client = deadline(waits(self.up, down) && !may_pause, since, client);
            ready!(timer.poll(context, client.min(server)));
            let has_moved = match client > server {
                true => self.server.note_progress(down.is_reading()),
                false => self.client.note_progress(self.up.is_reading()),
            };
            if has_moved && timer.cancellation().is_none() {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let half_close_on_timeout =
                self.limits.half_close_on_timeout && timer.cancellation().is_none();
            if client > server {
                // The client may still be sending (`option independent-streams`), or pausing within its own timeout.
                let has_time = self.limits.client > self.limits.server && !self.up.is_upgrade;
                let client_may_send = self.server.is_independent || has_time;
                let stays_open =
                    client_may_send && self.up.tunnel && !half_closed && !self.up.timed_out;
                if !half_close_on_timeout || !stays_open || !down.is_reading() {
                    return Poll::Ready(Err(Halt::ServerTimeout));
                }
                down.timed_out = true;
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            // With `option independent-streams`, the client may have kept reading while it sent nothing.
            let is_stuck = down.is_writing() && self.client.last_transfer() <= since;
            if !half_close_on_timeout || !self.up.tunnel || !self.up.is_reading() || is_stuck {
                return Poll::Ready(Err(Halt::ClientTimeout));
            }
            self.up.timed_out = true;
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;
        match (down.timed_out, self.up.timed_out) {
            (true, _) => Err(Halt::ServerTimeout),
            (_, true) => Err(Halt::ClientTimeout),
            _ => ended,
        }
    }
}
