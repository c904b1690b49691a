//! A queue that is safe for a real-time receiver.
//!
//! The standard library's `try_recv` spins while a sender is in the middle of a message. A real-time thread that
//! has preempted that sender spins until the kernel throttles it, which takes a second. This receiver only reads
//! complete messages.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, SendError, TryRecvError};
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// Makes a queue without a limit.
pub fn channel<T>() -> (Sender<T>, Receiver<T>) {
    let (sender, queue) = mpsc::channel();
    let sender = Sender { queue: Arc::new(Mutex::new(sender)), complete: Arc::default() };
    let (senders, complete) = (Arc::downgrade(&sender.queue), Arc::clone(&sender.complete));
    (sender, Receiver { queue, senders, complete })
}

/// The sending end, for threads that are not real-time.
#[derive(Debug)]
pub struct Sender<T> {
    /// Senders are serialised, so that the complete messages are always the oldest ones.
    queue: Arc<Mutex<mpsc::Sender<T>>>,
    complete: Arc<AtomicUsize>,
}

impl<T> Sender<T> {
    /// Adds a message.
    ///
    /// # Errors
    /// The receiver is gone.
    pub fn send(&self, message: T) -> Result<(), SendError<T>> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner).send(message)?;
        self.complete.fetch_add(1, Ordering::Release);
        Ok(())
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self { queue: Arc::clone(&self.queue), complete: Arc::clone(&self.complete) }
    }
}

/// The receiving end, which never blocks.
#[derive(Debug)]
pub struct Receiver<T> {
    queue: mpsc::Receiver<T>,
    senders: Weak<Mutex<mpsc::Sender<T>>>,
    complete: Arc<AtomicUsize>,
}

impl<T> Receiver<T> {
    /// Takes the oldest message.
    ///
    /// # Errors
    /// The queue is empty, or all senders are gone.
    pub fn try_recv(&self) -> Result<T, TryRecvError> {
        if self.complete.load(Ordering::Acquire) > 0 {
            self.complete.fetch_sub(1, Ordering::Relaxed);
        } else if self.senders.strong_count() > 0 {
            return Err(TryRecvError::Empty);
        }
        self.queue.try_recv()
    }

    /// Takes all pending messages.
    pub fn try_iter(&self) -> impl Iterator<Item = T> {
        std::iter::from_fn(|| self.try_recv().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_outlive_their_senders() {
        let (sender, receiver) = channel();
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Empty));
        sender.clone().send(1).unwrap();
        sender.send(2).unwrap();
        drop(sender);
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [1, 2]);
        assert_eq!(receiver.try_recv(), Err(TryRecvError::Disconnected));
    }

    #[test]
    fn receiver_skips_a_message_that_is_still_being_sent() {
        let (sender, receiver) = channel();
        sender.send(1).unwrap();
        let interrupted = sender.queue.lock().unwrap();
        interrupted.send(2).unwrap();
        assert_eq!(receiver.try_iter().collect::<Vec<_>>(), [1]);
    }
}
