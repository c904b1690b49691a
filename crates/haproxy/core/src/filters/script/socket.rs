//! The `Socket` class. A connection is owned by its Lua value, which the script may keep for other requests, on any
//! thread. A connection that is neither closed nor kept is closed by garbage collection.

use std::future::poll_fn;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, LazyLock, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use lua::{Datum, Handle, Scripts};
use proxy_io::clock::Millis;
use proxy_io::lock::lock;
use proxy_io::timer::{sleep, timeout};
use proxy_transport::linger::Lingering;
use proxy_transport::side::Side;
use proxy_transport::transport::Transport;
use tokio::sync::{Mutex as AsyncMutex, Notify, watch};

use super::wait::{FOREVER, MAX_READ, within};

/// The bounds of the pause before a garbage collection. The pause is ten times as long as the last collection, during
/// which no script runs. The upper bound applies only once [`MANY_LEFT_OPEN`] descriptors may be waiting to be
/// collected.
const GC_PAUSE: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(100));
const MANY_LEFT_OPEN: u64 = 64;
/// [`lingering_close`] gives up on a server that accepts no data for this long.
const LINGER_TIMEOUT: Millis = 5000;
/// The kernel does not signal when all data is acknowledged, so it is polled at this interval.
const LINGER_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How many connections scripts have left open at their end.
static LEFT_OPEN: LazyLock<watch::Sender<u64>> = LazyLock::new(|| watch::Sender::new(0));

/// Performs an operation on the connection in the first argument. `None`: the connection has ended.
pub(super) async fn perform(operation: &str, args: &[Datum], used: &mut Used) -> Option<Datum> {
    let Datum::Handle(Handle(handle)) = args.first()? else { return None };
    let connection: Arc<Connection> = Arc::clone(handle).downcast().ok()?;
    let time = args.get(2).and_then(Datum::int).filter(|it| *it > 0);
    match operation {
        "ends" => connection.address(args.get(1)?.is_true()).map(Datum::from),
        "write" => {
            let text = args.get(1)?.text()?;
            connection.or_close(within(time, FOREVER, connection.write(&text))).await.ok()?;
            used.add(&connection, true);
            connection.last_was_read.store(false, Relaxed);
            Some(Datum::Int(text.len() as i64))
        }
        "read" => {
            let mut text = Vec::new();
            let read = connection.or_close(connection.read(args.get(1)?, time, &mut text)).await;
            used.add(&connection, false);
            connection.last_was_read.store(true, Relaxed);
            // Data received before EOF or the timeout is a result too.
            (read.is_ok() || !text.is_empty()).then(|| text.into())
        }
        _ => {
            let mut side = connection.end()?;
            // The server sees the FIN first. Without a reset after it, our port would be held for a minute.
            if connection.last_was_read.load(Relaxed) && side.backlog().is_none() {
                side.transport.reset_on_drop();
            }
            let _ = side.transport.close().await;
            lingering_close(side);
            None
        }
    }
}

/// Keeps a connection open while the server receives what was sent. Closing with unread input would make the kernel
/// reset it, and drop the rest.
fn lingering_close(mut side: Side) {
    fn is_sending(side: &Side) -> bool {
        side.backlog().is_some_and(|it| it.has_data && it.pause < LINGER_TIMEOUT)
    }
    if !is_sending(&side) {
        return;
    }
    let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
    let Some(permit) = Lingering::acquire() else { return };
    // Garbage collection calls this on any thread, where the proxy's timers may not run. Only real sockets get here.
    runtime.spawn(async move {
        let _permit = permit;
        while is_sending(&side) {
            side.input.clear();
            let received =
                tokio::time::timeout(LINGER_POLL_INTERVAL, side.input.fill(&mut side.transport))
                    .await;
            if matches!(received, Ok(Ok(0) | Err(_))) {
                return;
            }
            tokio::task::yield_now().await;
        }
    });
}

/// Collects garbage whenever scripts may have leaked connections. Runs forever.
pub(super) async fn collect_leaked(scripts: &Scripts) {
    let mut left_open = LEFT_OPEN.subscribe();
    let (mut seen, mut pause) = (0, Duration::ZERO);
    while left_open.wait_for(|&all| all > seen).await.is_ok() {
        let many = left_open.wait_for(|&all| all >= seen + MANY_LEFT_OPEN);
        let _ = timeout(pause.saturating_sub(GC_PAUSE.1), many).await;
        // Connections counted later may belong to a run that has not released its values yet.
        seen = *left_open.borrow();
        sleep(pause.clamp(GC_PAUSE.0, GC_PAUSE.1)).await;
        let started = Instant::now();
        scripts.collect();
        pause = started.elapsed() * 10;
    }
}

/// The connections that one run of a script has made.
#[derive(Debug, Default)]
pub(super) struct Opened(Vec<Weak<Connection>>);

impl Opened {
    /// Adds a connection, and returns the script's handle to it.
    pub(super) fn add(&mut self, stream: Transport) -> Datum {
        let connection = Arc::new(Connection::default());
        *lock(&connection.side) = Some(Side::new(stream));
        self.0.push(Arc::downgrade(&connection));
        Datum::Handle(Handle(connection))
    }

    /// How many of them are still open.
    pub(super) fn count(&mut self) -> usize {
        self.0.retain(|it| it.upgrade().is_some_and(|it| lock(&it.side).is_some()));
        self.0.len()
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        let open = self.count() as u64;
        if open > 0 {
            LEFT_OPEN.send_modify(|all| *all += open);
        }
    }
}

/// The connections that one run of a script was the last to use. If the run is aborted or fails, the responses that it
/// has not read must not go to another run.
#[derive(Debug, Default)]
pub(super) struct Used(Vec<Use>);

#[derive(Debug)]
struct Use {
    connection: Weak<Connection>,
    /// See [`Connection::uses`].
    number: u64,
    was_write: bool,
}

impl Used {
    /// The script has ended normally, so any unread data is left to other runs on purpose.
    pub(super) fn release(&mut self) {
        self.0.clear();
    }

    fn add(&mut self, connection: &Arc<Connection>, was_write: bool) {
        let number = connection.uses.fetch_add(1, Relaxed) + 1;
        self.0.retain(|it| it.if_last().is_some());
        self.0.push(Use { connection: Arc::downgrade(connection), number, was_write });
    }
}

impl Drop for Used {
    fn drop(&mut self) {
        for used in &self.0 {
            let Some(connection) = used.if_last() else { continue };
            let has_rest = lock(&connection.side).as_ref().is_some_and(|it| !it.input.is_empty());
            // A script that is already reading handles the responses to other scripts' requests.
            if (used.was_write || has_rest) && connection.reading.try_lock().is_ok() {
                connection.is_out_of_sync.store(true, Relaxed);
            }
        }
    }
}

impl Use {
    /// The connection, if it is open and no other run has used it since.
    fn if_last(&self) -> Option<Arc<Connection>> {
        let connection = self.connection.upgrade();
        connection.filter(|it| it.uses.load(Relaxed) == self.number && lock(&it.side).is_some())
    }
}

#[derive(Debug, Default)]
struct Connection {
    /// `None`: the connection has ended.
    side: Mutex<Option<Side>>,
    /// Serializes the reads of scripts that share the connection, as `writing` does their writes. `true`: a script has
    /// read.
    reading: AsyncMutex<bool>,
    writing: AsyncMutex<()>,
    ended: Notify,
    /// How often scripts have read or written.
    uses: AtomicU64,
    /// The last use was a read.
    last_was_read: AtomicBool,
    /// The next input was meant for a script that is gone. Harmless to scripts that only write.
    is_out_of_sync: AtomicBool,
}

impl Connection {
    fn address(&self, remote: bool) -> Option<String> {
        let side = lock(&self.side);
        let socket = side.as_ref()?.transport.options()?;
        let address = if remote { socket.peer_addr() } else { socket.local_addr() };
        Some(address.ok()?.as_socket()?.to_string())
    }

    /// Whether the connection is out of sync, or was closed since the last response. The kernel would accept one more
    /// request, but scripts reconnect only when `send` fails. A server that is never read from may have only
    /// half-closed.
    fn is_stale(&self) -> bool {
        let Ok(has_read) = self.reading.try_lock() else { return false };
        if *has_read && self.is_out_of_sync.load(Relaxed) {
            return true;
        }
        let mut side = lock(&self.side);
        side.as_mut().filter(|side| *has_read && side.input.is_empty()).is_some_and(|side| {
            matches!(side.input.fill_now(&mut side.transport), Poll::Ready(Ok(0) | Err(_)))
        })
    }

    async fn write(&self, mut text: &[u8]) -> io::Result<()> {
        let _guard = self.writing.lock().await;
        if self.is_stale() {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        while !text.is_empty() {
            let sent =
                self.wait(|side, context| side.transport.poll_send(context, text, b"")).await?;
            text = &text[sent..];
        }
        self.wait(|side, context| side.transport.poll_flush(context)).await
    }

    /// Reads a line (`*l`), everything (`*a`) or a number of bytes into `text`, which keeps partial data. Fails when
    /// the connection ends, or is inactive for `time` milliseconds.
    async fn read(&self, pattern: &Datum, time: Option<i64>, text: &mut Vec<u8>) -> Result<(), ()> {
        let mut has_read = self.reading.lock().await;
        *has_read = true;
        if self.is_out_of_sync.load(Relaxed) {
            return Err(());
        }
        while text.len() < MAX_READ {
            if take_matching(lock(&self.side).as_mut().ok_or(())?, pattern, text) {
                return Ok(());
            }
            let more =
                self.wait(|side, context| side.input.poll_fill(context, &mut side.transport));
            if within(time, FOREVER, more).await.map_err(drop)? == 0 {
                text.extend_from_slice(self.end().ok_or(())?.input.bytes());
                break;
            }
        }
        Err(())
    }

    /// Waits for `poll`, unless another script ends the connection.
    async fn wait<T>(
        &self,
        mut poll: impl FnMut(&mut Side, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> io::Result<T> {
        let gone = || Err(io::ErrorKind::NotConnected.into());
        let ended = self.ended.notified();
        let polling = poll_fn(|context| match lock(&self.side).as_mut() {
            Some(side) => poll(side, context),
            None => Poll::Ready(gone()),
        });
        tokio::select! {
            biased;
            done = polling => done,
            () = ended => gone(),
        }
    }

    /// Closes the connection if `work` fails or is cancelled: a late response must not be mistaken for the next one.
    async fn or_close<E>(&self, work: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        struct CloseOnDrop<'c>(&'c Connection);
        impl Drop for CloseOnDrop<'_> {
            fn drop(&mut self) {
                // The kernel must not deliver the request later either.
                if let Some(side) = self.0.end() {
                    side.transport.reset_on_drop();
                }
            }
        }
        let guard = CloseOnDrop(self);
        work.await?;
        std::mem::forget(guard);
        Ok(())
    }

    fn end(&self) -> Option<Side> {
        let side = lock(&self.side).take();
        self.ended.notify_waiters();
        side
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(side) = self.end() {
            lingering_close(side);
        }
    }
}

/// Moves the input that matches `pattern` to `text`; a partial line stays in the buffer. `true`: the match is complete.
fn take_matching(side: &mut Side, pattern: &Datum, text: &mut Vec<u8>) -> bool {
    let size = pattern.int().map(|size| size.max(0) as usize);
    let all = matches!(pattern, Datum::Text(text) if text.starts_with(b"*a"));
    let bytes = side.input.bytes();
    let (taken, done) = match size {
        Some(size) => {
            let taken = bytes.len().min(size - text.len());
            (taken, text.len() + taken == size)
        }
        None if all => (bytes.len(), false),
        None => match bytes.iter().position(|&byte| byte == b'\n') {
            Some(end) => (end + 1, true),
            None if side.input.is_full() => (bytes.len(), false),
            None => (0, false),
        },
    };
    text.extend_from_slice(&bytes[..taken]);
    side.input.consume(taken);
    if done && size.is_none() {
        text.pop();
        text.pop_if(|byte| *byte == b'\r');
    }
    done
}
