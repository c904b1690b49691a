//! Memory for bytes on their way. It belongs to the thread and is lent to a connection while
//! the connection has something to say: one that waits holds none, and what was used last, which is
//! still in the processor's cache, is used again first.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::ops::{Deref, DerefMut};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};
use std::thread::LocalKey;

use tokio::io::ReadBuf;
use tokio::task::coop::unconstrained;

use crate::{memory, thread};

/// Room of a buffer: as large as is worth it for long bodies.
const ROOM: usize = 65536;
/// More than this no connection gets.
const LARGEST: usize = 64 << 20;
/// The room that `tune.bufsize` asks for: a head must fit. A [small](Buffer::keep_small) buffer has no more.
static WANTED: AtomicUsize = AtomicUsize::new(ROOM);
/// More than so many unused ones of each kind a thread gives back to the system.
const SPARE: usize = 256;
/// A text that grew larger is not kept.
const LONG: usize = 16384;

thread_local! {
    static BUFFERS: Spares<Box<[u8]>> = const { RefCell::new(Vec::new()) };
    static SMALL_BUFFERS: Spares<Box<[u8]>> = const { RefCell::new(Vec::new()) };
    static TEXTS: Spares<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

type Spares<T> = RefCell<Vec<T>>;

fn give_back<T>(spares: &'static LocalKey<Spares<T>>, one: T) {
    // A thread that ends has no spares any more.
    let _ = spares.try_with(|spares| {
        let mut spares = spares.borrow_mut();
        if spares.len() < SPARE {
            spares.push(one);
        }
    });
}

/// Frees this thread's unused buffers.
pub fn free_spares() {
    BUFFERS.with_borrow_mut(Vec::clear);
    SMALL_BUFFERS.with_borrow_mut(Vec::clear);
    TEXTS.with_borrow_mut(Vec::clear);
}

/// Decides whether a read gets a buffer while memory is short. Health checks, peers and the runtime API always do.
#[cold]
fn admit_read() -> io::Result<()> {
    free_spares();
    if thread::is_serving() && memory::refuses_buffer() {
        return Err(io::ErrorKind::OutOfMemory.into());
    }
    Ok(())
}

/// Where unused buffers of this size wait.
fn spares(room: usize) -> &'static LocalKey<Spares<Box<[u8]>>> {
    if room < ROOM { &SMALL_BUFFERS } else { &BUFFERS }
}

/// A short text: a head to be sent, a line for the log.
#[derive(Debug)]
pub struct Text(Vec<u8>);

impl Default for Text {
    fn default() -> Self {
        Self(TEXTS.with_borrow_mut(Vec::pop).unwrap_or_default())
    }
}

impl From<Vec<u8>> for Text {
    fn from(text: Vec<u8>) -> Self {
        Self(text)
    }
}

impl From<Text> for Vec<u8> {
    fn from(mut text: Text) -> Self {
        std::mem::take(&mut text.0)
    }
}

impl Deref for Text {
    type Target = Vec<u8>;

    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for Text {
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}

impl Drop for Text {
    fn drop(&mut self) {
        if (1..=LONG).contains(&self.0.capacity()) {
            self.0.clear();
            give_back(&TEXTS, std::mem::take(&mut self.0));
        }
    }
}

/// From now on buffers have room for so many bytes at least.
pub fn make_room(least: usize) {
    WANTED.store(least.min(LARGEST), Ordering::Relaxed);
}

/// A connection that a [`Buffer`] can read from.
pub trait Source {
    /// Reads once. Nothing is read at the end of the stream.
    fn poll_read_into(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>>;
}

/// Bytes that came and were not used yet. Without any it holds no memory.
#[derive(Debug, Default)]
pub struct Buffer {
    data: Box<[u8]>,
    start: usize,
    end: usize,
    is_small: bool,
}

impl Buffer {
    /// Whether it takes no more memory than a head needs, from the next time that it takes any. A long body then costs
    /// more reads.
    pub fn keep_small(&mut self, is_small: bool) {
        self.is_small = is_small;
    }

    /// What is there.
    pub fn bytes(&self) -> &[u8] {
        &self.data[self.start..self.end]
    }

    /// Nothing is there.
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// No more has room.
    pub fn is_full(&self) -> bool {
        !self.is_empty() && self.end - self.start == self.data.len()
    }

    /// Whoever looks at the beginning waits for no more than `most` bytes.
    pub fn has_enough(&self, most: usize) -> bool {
        self.end - self.start >= most || self.is_full()
    }

    /// Forgets the first bytes, and gives the memory back with the last.
    pub fn consume(&mut self, length: usize) {
        self.start += length;
        debug_assert!(self.start <= self.end);
        if self.is_empty() {
            self.release();
        }
    }

    /// Has these bytes in place of what is there, as far as there is room.
    pub fn replace(&mut self, bytes: &[u8]) {
        self.make_room();
        let length = bytes.len().min(self.data.len());
        self.data[..length].copy_from_slice(&bytes[..length]);
        (self.start, self.end) = (0, length);
        if self.is_empty() {
            self.release();
        }
    }

    fn make_room(&mut self) {
        if self.data.is_empty() {
            let wanted = WANTED.load(Ordering::Relaxed);
            let room = if self.is_small { wanted } else { wanted.max(ROOM) };
            let spare = spares(room).with_borrow_mut(Vec::pop).filter(|spare| spare.len() == room);
            self.data = spare.unwrap_or_else(|| vec![0; room].into());
        }
    }

    /// Forgets everything.
    pub fn clear(&mut self) {
        self.consume(self.end - self.start);
    }

    fn release(&mut self) {
        self.start = 0;
        self.end = 0;
        if !self.data.is_empty() {
            give_back(spares(self.data.len()), std::mem::take(&mut self.data));
        }
    }

    /// Reads once. 0: nothing more will come, or there is no room ([`Self::is_full`]).
    pub fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut impl Source,
    ) -> Poll<io::Result<usize>> {
        if memory::is_short() && self.data.is_empty() {
            admit_read()?;
        }
        self.make_room();
        let room = self.data.len();
        if self.start > 0 && room - self.end < room / 4 {
            self.data.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        let mut room = ReadBuf::new(&mut self.data[self.end..]);
        let read = stream.poll_read_into(context, &mut room);
        let length = room.filled().len();
        self.end += length;
        if self.is_empty() {
            self.release();
        }
        ready!(read)?;
        Poll::Ready(Ok(length))
    }

    /// As [`Self::poll_fill`], for callers that do not wait. `Pending` always means that nothing has come:
    /// tokio's budget of operations for a task, which also yields `Pending`, does not apply.
    pub fn fill_now(&mut self, stream: &mut impl Source) -> Poll<io::Result<usize>> {
        let reading = pin!(unconstrained(poll_fn(|context| self.poll_fill(context, stream))));
        reading.poll(&mut Context::from_waker(Waker::noop()))
    }

    /// See [`Self::poll_fill`].
    ///
    /// # Errors
    /// The other side has gone.
    pub async fn fill(&mut self, stream: &mut impl Source) -> io::Result<usize> {
        poll_fn(|context| self.poll_fill(context, stream)).await
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        self.release();
    }
}
