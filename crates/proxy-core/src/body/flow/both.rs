//! Both directions of an exchange at the same time: when it ends, and who was silent for too long.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};

use proxy_io::clock::{self, Millis, NEVER};
use proxy_io::timer::Elapsed;
use proxy_transport::transport::Stream;

use super::{Fault, Flow, Side, State};
use crate::state::sessions::Timer;
use crate::txn::termination::Halt;

/// Times of silence that are allowed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SilenceLimits {
    /// Of the client.
    pub client: Millis,
    /// Of the server.
    pub server: Millis,
    /// Of the client after its server has closed its direction.
    pub client_fin: Millis,
    /// Likewise, of the server.
    pub server_fin: Millis,
    /// A client that closes its connection does not want the answer any more.
    pub may_leave: bool,
    /// A client that is silent for too long may still get an answer, as if it had closed its direction.
    pub may_listen: bool,
    /// A pause in the body of the request is the client's silence, not the server's.
    pub request_first: bool,
}

/// Waits for more of an answer, while the request goes on. 0: nothing more will come. [`Halt`]: the client
/// `may_leave`, and has gone, or it has broken its tunnel off, or what it sends must not go on.
///
/// # Errors
/// It took too long.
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
            // The answer may still come. The flow tells of its failure again.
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

/// What is left of an answer whose server is done. Its connection may serve others meanwhile.
#[derive(Debug)]
pub(crate) struct Remainder(Side);

impl Remainder {
    /// Takes it from the server, after [`Exchange::finish`] has left `down` unfinished. What the server has said beyond
    /// its answer is thrown away, and `false` tells of that.
    pub(crate) fn take(down: &mut Flow, server: &mut Side) -> (Box<Self>, bool) {
        let mut side = Side::new(Stream::nowhere());
        side.input = std::mem::take(&mut server.input);
        down.ahead = 0;
        let is_all = side.input.bytes().len() == down.pass;
        (Box::new(Self(side)), is_all)
    }

    /// Until the client has it.
    ///
    /// # Errors
    /// It has gone, or has taken nothing for too long.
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

/// Two connections and what goes between them.
#[derive(Debug)]
pub(crate) struct Exchange<'a> {
    /// The client.
    pub client: &'a mut Side,
    /// The server.
    pub server: &'a mut Side,
    /// From the client to the server.
    pub up: &'a mut Flow,
    /// How long it may take.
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

    /// Since when the server is waited for, if it has been silent since `silent`. [`NEVER`]: it waits for the request.
    fn server_awaited_since(&self, silent: Millis) -> Millis {
        match self.up.state {
            _ if !self.limits.request_first => silent,
            State::Reading | State::Held => NEVER,
            _ => self.server.moved(),
        }
    }

    /// Since when the rest of the request is waited for. Who listens to the answer meanwhile is not silent.
    fn request_awaited_since(&self) -> Millis {
        match self.limits.request_first {
            true => self.client.moved().max(self.server.moved()),
            false => self.client.last,
        }
    }

    /// It may be a call of gRPC with `timeout server 0`: until its answer is over, the request may pause for any time.
    fn is_endless_call(&self) -> bool {
        let is_stream = |side: &Side| matches!(&side.stream, Stream::Http2(it) if !it.is_script());
        self.limits.server >= NEVER
            && !self.limits.request_first
            && is_stream(self.client)
            && is_stream(self.server)
    }

    /// Until more of the answer is there. 0 bytes: the server has closed.
    ///
    /// # Errors
    /// The request cannot go on, or somebody was silent for too long.
    pub(crate) async fn answer(&mut self, timer: &mut Timer) -> Result<usize, Halt> {
        poll_fn(|context| {
            match self.poll_up(context) {
                // The server may have answered before it closed: that counts.
                Poll::Ready(Err(Halt::Server)) => self.up.abandon(),
                Poll::Ready(Err(halt)) => return Poll::Ready(Err(halt)),
                _ => {}
            }
            match self.server.poll_answer(context) {
                // A few bytes of a head are no sign of life: the whole of it must be there in time.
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
            // While the server is waited for, its limit counts alone: uploads and streams of messages may pause.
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

    /// Until both directions are done, or with [`Flow::ahead`] until the server is.
    ///
    /// # Errors
    /// It ended before that.
    pub(crate) async fn finish(&mut self, down: &mut Flow, timer: &mut Timer) -> Result<(), Halt> {
        // Who has waited for a queue, for rules or for the other's head was not silent.
        (self.client.last, self.server.last) = (clock::now(), clock::now());
        let (mut broken, mut was_half) = (false, false);
        let ended = poll_fn(|context| {
            let up = match self.poll_up(context) {
                // What the server said before it closed is still to be read.
                Poll::Ready(Err(Halt::Server)) => {
                    broken = self.up.tunnel;
                    self.up.abandon();
                    Poll::Ready(())
                }
                up => up?,
            };
            // If a write is told of a reset, the read after it takes that for the proper end of the answer.
            if !self.up.is_whole() && down.body.may_close() {
                down.copies.clear();
            }
            let back =
                down.poll(context, self.server, self.client).map_err(|fault| match fault {
                    Fault::Source => Halt::Server,
                    Fault::Broken => Halt::BadServer,
                    Fault::Sink => Halt::Client,
                })?;
            // Who has answered may not want the rest of the request.
            if back.is_ready()
                && up.is_pending()
                && (down.ends_request || self.server.is_broken(context))
            {
                self.up.abandon();
                return Poll::Ready(Ok(()));
            }
            // A server that closes a WebSocket hears nothing more: its client is not waited for.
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
            // Who is waited for, and who has closed one direction already?
            let half = self.up.tunnel && (up.is_ready() || back.is_ready());
            let waits = |reads: &Flow, writes: &Flow| reads.is_reading() || writes.is_writing();
            let deadline = |waits: bool, last: Millis, span: Millis| match waits {
                true => last.saturating_add(span),
                false => NEVER,
            };
            let SilenceLimits { client, server, client_fin, server_fin, .. } = self.limits;
            if half && !std::mem::replace(&mut was_half, true) {
                // Limits of their own begin now, however long the connection was quiet.
                if client_fin != client {
                    self.client.last = clock::now();
                }
                if server_fin != server {
                    self.server.last = clock::now();
                }
            }
            // Who has closed first keeps its usual time to take the rest.
            let client = if half && back.is_ready() { client_fin } else { client };
            let server = if half && up.is_ready() { server_fin } else { server };
            let since = self.server_awaited_since(self.server.awaited_since(down.is_reading()));
            let server = deadline(waits(down, self.up), since, server);
            // See [`Self::answer`]. In a tunnel each side has its own limit.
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
                // Its client may be in the middle of what it says (`option independent-streams`), or in a pause that it is allowed.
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
            // With `option independent-streams` it may have gone on taking bytes while it was silent.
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
