//! Handshakes of a thread take turns with its other work. Each computes as long as dozens of requests do: when
//! thousands of clients come at once, those who are connected would wait for all of them at each step.

use std::sync::Arc;

use tokio::sync::Semaphore;

/// So many begin before the thread looks at its sockets again. With fewer, a thread that is busy with requests would
/// leave new clients too little.
const AT_ONCE: usize = 16;

thread_local! {
    static TURNS: Arc<Semaphore> = Arc::new(Semaphore::new(AT_ONCE));
}

/// Until the hello of a client may be answered: in the order in which they came.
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
