//! Interleaves a thread's handshakes with its other work. Each costs as much CPU as dozens of requests: when thousands
//! of clients arrive at once, established connections would wait for all of them at each step.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// How many handshakes start before the thread polls its sockets again. With fewer, a thread that is busy with requests
/// would starve new clients.
const AT_ONCE: usize = 16;

thread_local! {
    static TURNS: Arc<Semaphore> = Arc::new(Semaphore::new(AT_ONCE));
}

/// Waits until a client's hello may be processed, in order of arrival.
pub(super) async fn wait() {
    let _turn = TURNS.with(Arc::clone).acquire_owned().await;
    tokio::task::yield_now().await;
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[tokio::test]
    async fn other_work_does_not_wait_for_all_handshakes() {
        let (sender, mut begun) = unbounded_channel();
        for number in 0..1000 {
            let sender = sender.clone();
            tokio::spawn(async move {
                wait().await;
                sender.send(number)
            });
        }
        let other = tokio::spawn(async move {
            tokio::task::yield_now().await;
            let before = begun.len();
            for _ in 0..1000 {
                begun.recv().await;
            }
            before
        });
        assert!(other.await.unwrap() < 500);
    }
}
