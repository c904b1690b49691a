//! I/O buffers. They belong to the thread and are lent to a connection only while it has data, so an idle connection
//! holds none. The most recently used buffer, which is still in the CPU cache, is reused first.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::ops::{Deref, DerefMut};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Waker, ready};

use tokio::io::ReadBuf;
use tokio::task::coop::unconstrained;

use crate::memory;

/// The default capacity of a buffer. More would not speed up long bodies.
pub(crate) const CAPACITY: usize = 65536;
/// The upper limit of a buffer's capacity.
const MAX_CAPACITY: usize = 64 << 20;
/// The capacity that `tune.bufsize` asks for: a head must fit. A [small](Buffer::keep_small) buffer has exactly this.
static BUFSIZE: AtomicUsize = AtomicUsize::new(CAPACITY);
/// A thread keeps this many unused buffers of each kind, and frees the rest.
const MAX_SPARES: usize = 256;
/// A [`Text`] that grew larger than this is not reused.
const MAX_SPARE_TEXT: usize = 16384;

thread_local! {
    /// Large buffers, and small ones.
    static BUFFERS: RefCell<[Vec<Box<[u8]>>; 2]> = const { RefCell::new([Vec::new(), Vec::new()]) };
    static TEXTS: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
    static LARGE_TEXT: Cell<Option<Vec<u8>>> = const { Cell::new(None) };
}

/// Keeps a spare, unless there are enough.
#[inline]
fn recycle<T>(spares: &mut Vec<T>, spare: T) {
    if spares.len() < MAX_SPARES {
        spares.push(spare);
    }
}

/// Frees this thread's unused buffers.
#[cold]
pub fn free_spares() {
    BUFFERS.take();
    TEXTS.with_borrow_mut(Vec::clear);
    LARGE_TEXT.set(None);
}

/// Calls `operation` with this thread's unused buffers of this size, unless the thread is exiting.
#[inline]
fn with_spares<T>(room: usize, operation: impl FnOnce(&mut Vec<Box<[u8]>>) -> T) -> Option<T> {
    BUFFERS.try_with(|both| operation(&mut both.borrow_mut()[usize::from(room < CAPACITY)])).ok()
}

/// A short text: a head to be sent, a line for the log.
#[derive(Debug)]
pub struct Text(Vec<u8>);

impl Text {
    /// An empty text with the capacity of a [`Buffer`].
    pub(crate) fn large() -> Self {
        Self(LARGE_TEXT.take().unwrap_or_else(|| Vec::with_capacity(CAPACITY)))
    }
}

impl Default for Text {
    #[inline]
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
    #[inline]
    fn drop(&mut self) {
        let mut text = std::mem::take(&mut self.0);
        text.clear();
        match text.capacity() {
            // The spares are gone while a thread exits.
            1..=MAX_SPARE_TEXT => drop(TEXTS.try_with(|it| recycle(&mut it.borrow_mut(), text))),
            CAPACITY => drop(LARGE_TEXT.try_with(|spare| spare.set(Some(text)))),
            _ => {}
        }
    }
}

/// Sets the minimum capacity of new buffers, in bytes.
pub fn set_min_capacity(min_capacity: usize) {
    BUFSIZE.store(min_capacity.min(MAX_CAPACITY), Ordering::Relaxed);
}

/// A connection that a [`Buffer`] can read from.
pub trait Source {
    /// Reads once. Reads nothing at the end of the stream.
    fn poll_read_into(
        &mut self,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>>;
}

/// Received bytes that are not consumed yet. An empty buffer holds no memory.
#[derive(Debug, Default)]
pub struct Buffer {
    data: Box<[u8]>,
    start: usize,
    end: usize,
    is_small: bool,
    /// The memory has an unusual size, and is not reused.
    has_grown: bool,
}

impl Buffer {
    /// Limits the buffer to the size that a head needs, from its next allocation on. A long body then costs more reads.
    pub fn keep_small(&mut self, is_small: bool) {
        self.is_small = is_small;
    }

    /// The unconsumed bytes.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.data[self.start..self.end]
    }

    /// Whether it has no bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.start == self.end
    }

    /// Whether it has no room for more bytes.
    pub fn is_full(&self) -> bool {
        !self.is_empty() && self.end - self.start == self.data.len()
    }

    /// Whether it is full or has `limit` bytes, so that a caller that inspects them should stop waiting.
    pub fn has_enough(&self, limit: usize) -> bool {
        self.end - self.start >= limit || self.is_full()
    }

    /// Discards the first `length` bytes, and releases the memory if none are left.
    #[inline]
    pub fn consume(&mut self, length: usize) {
        self.start += length;
        debug_assert!(self.start <= self.end);
        if self.is_empty() {
            self.release();
        }
    }

    /// Replaces the contents with as much of `bytes` as fits.
    pub fn replace(&mut self, bytes: &[u8]) {
        self.allocate();
        let length = bytes.len().min(self.data.len());
        self.data[..length].copy_from_slice(&bytes[..length]);
        (self.start, self.end) = (0, length);
        if self.is_empty() {
            self.release();
        }
    }

    #[inline]
    fn allocate(&mut self) {
        if self.data.is_empty() {
            let wanted = BUFSIZE.load(Ordering::Relaxed);
            let room = if self.is_small { wanted } else { wanted.max(CAPACITY) };
            let spare = with_spares(room, Vec::pop).flatten().filter(|spare| spare.len() == room);
            self.data = spare.unwrap_or_else(|| vec![0; room].into());
        }
    }

    /// Doubles the room of a full buffer, up to `capacity` bytes. Returns whether there is room now.
    pub fn grow(&mut self, capacity: usize) -> bool {
        let room = (2 * self.data.len()).min(capacity).min(MAX_CAPACITY);
        if self.is_full() && room > self.data.len() && !memory::is_short() {
            let mut data = std::mem::take(&mut self.data).into_vec();
            data.resize(room, 0);
            (self.data, self.has_grown) = (data.into(), true);
        }
        !self.is_full()
    }

    /// Discards all bytes.
    pub fn clear(&mut self) {
        self.consume(self.end - self.start);
    }

    #[inline]
    fn release(&mut self) {
        self.start = 0;
        self.end = 0;
        if !self.data.is_empty() {
            let data = std::mem::take(&mut self.data);
            if !std::mem::take(&mut self.has_grown) {
                with_spares(data.len(), |spares| recycle(spares, data));
            }
        }
    }

    /// Reads once. Returns 0 at the end of the stream, or if there is no room ([`Self::is_full`]).
    #[inline]
    pub fn poll_fill(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut impl Source,
    ) -> Poll<io::Result<usize>> {
        self.poll_fill_up_to(context, stream, usize::MAX)
    }

    /// Like [`Self::poll_fill`], but reads at most `limit` bytes.
    pub fn poll_fill_up_to(
        &mut self,
        context: &mut Context<'_>,
        stream: &mut impl Source,
        limit: usize,
    ) -> Poll<io::Result<usize>> {
        if memory::is_short() && self.data.is_empty() {
            free_spares();
            memory::admit_input()?;
        }
        self.allocate();
        let room = self.data.len();
        if self.start > 0 && room - self.end < room / 4 {
            self.data.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        let length = limit.min(room - self.end);
        let mut room = ReadBuf::new(&mut self.data[self.end..][..length]);
        let read = stream.poll_read_into(context, &mut room);
        let length = room.filled().len();
        self.end += length;
        if self.is_empty() {
            self.release();
        }
        ready!(read)?;
        Poll::Ready(Ok(length))
    }

    /// Like [`Self::poll_fill`], for callers that do not wait. `Pending` always means that no data has arrived: tokio's
    /// task budget, which also yields `Pending`, does not apply.
    pub fn fill_now(&mut self, stream: &mut impl Source) -> Poll<io::Result<usize>> {
        let reading = pin!(unconstrained(poll_fn(|context| self.poll_fill(context, stream))));
        reading.poll(&mut Context::from_waker(Waker::noop()))
    }

    /// See [`Self::poll_fill`].
    ///
    /// # Errors
    /// The connection failed.
    pub async fn fill(&mut self, stream: &mut impl Source) -> io::Result<usize> {
        poll_fn(|context| self.poll_fill(context, stream)).await
    }
}

impl Drop for Buffer {
    #[inline]
    fn drop(&mut self) {
        self.release();
    }
}
