//! Names that somebody waits for: a request, a script, or the client of ACME.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use haproxy_cfg::model::section::Resolvers;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::client::{Client, full_name};
use super::{Order, Trouble, addresses, first_answer, lacks_ipv4, order};

/// When a question is tried again for which there was no descriptor.
const PUT_OFF: Duration = Duration::from_millis(100);
/// So long the system is asked alone: enough for `/etc/hosts` on a busy machine.
const HEAD_START: Duration = Duration::from_millis(250);

/// What the system finds; what a section finds if that is nothing, or late. The system waits 5 s for a silent name
/// server before it asks the next one, and does so each time.
pub(super) async fn either<T>(
    of_system: impl Future<Output = Vec<T>>,
    of_section: impl Future<Output = Vec<T>>,
) -> Vec<T> {
    let (mut of_system, mut of_section) = (pin!(of_system), Box::pin(of_section));
    if let Ok(found) = timeout(HEAD_START, &mut of_system).await {
        return if found.is_empty() { of_section.await } else { found };
    }
    tokio::select! {
        biased;
        found = &mut of_system => if found.is_empty() { of_section.await } else { found },
        found = &mut of_section => if found.is_empty() { of_system.await } else { found },
    }
}

/// All addresses of a name; none if nobody has any. Name servers that restart or are overloaded fail at once: they get as
/// many tries, and as much time, as silent ones.
pub(super) async fn ask_all(section: &Resolvers, ipv4_first: bool, name: &str) -> Vec<IpAddr> {
    let (began, order) = (Instant::now(), order(section, ipv4_first));
    let can_ask = || !section.servers.is_empty() && full_name(name).is_some();
    for tried in 1..section.retries {
        let answer = ask_once(section, order, name).await;
        match (answer, section.timeout.saturating_mul(tried).checked_sub(began.elapsed())) {
            (Err(why), Some(left)) if !why.is_denial() && can_ask() => sleep(left).await,
            // The error came slowly, or the time went on another name server that is silent.
            (Err(Trouble::Refused | Trouble::Other), None) if tried == 1 => {}
            (answer, _) => return answer.unwrap_or_default(),
        }
    }
    ask_once(section, order, name).await.unwrap_or_default()
}

/// All name servers are asked at the same time: a client waits, and one may be down. A name is denied only if all
/// deny it: the one that fails may be the one that knows it.
async fn ask_once(section: &Resolvers, order: Order, name: &str) -> Result<Vec<IpAddr>, Trouble> {
    let (mut questions, denials) = (JoinSet::new(), Arc::new(AtomicUsize::new(0)));
    let (began, longest) = (Instant::now(), section.timeout.saturating_mul(section.retries.max(1)));
    for server in &section.servers {
        let Ok(resolver) = Client::new(section, server).map(Client::sharing) else { continue };
        let (name, denials) = (name.to_owned(), Arc::clone(&denials));
        questions.spawn(async move {
            // If no descriptor is free: other questions end soon.
            loop {
                match addresses(&resolver, order, &name).await {
                    Err(Trouble::Unasked) if began.elapsed() < longest => sleep(PUT_OFF).await,
                    Err(why) if why.is_denial() => {
                        denials.fetch_add(1, Ordering::Relaxed);
                        return Err(why);
                    }
                    answer => return answer,
                }
            }
        });
    }
    let is_poor = |ips: &Vec<IpAddr>| lacks_ipv4(order, ips);
    let asked = questions.len();
    match first_answer(questions, section.timeout, section.timeout, is_poor).await {
        Err(why) if why.is_denial() && denials.load(Ordering::Relaxed) < asked => {
            Err(Trouble::Other)
        }
        answer => answer,
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    async fn late(found: Vec<u8>) -> Vec<u8> {
        sleep(HEAD_START * 2).await;
        found
    }

    #[tokio::test]
    async fn the_system_goes_first_unless_it_is_late() {
        assert_eq!(either(ready(vec![1_u8]), ready(vec![2])).await, [1]);
        assert_eq!(either(ready(Vec::new()), ready(vec![2_u8])).await, [2]);
        assert_eq!(either(pending(), ready(vec![2_u8])).await, [2]);
        assert_eq!(either(late(vec![1]), ready(Vec::new())).await, [1]);
        assert_eq!(either(late(vec![1]), pending()).await, [1]);
        assert_eq!(either(late(Vec::new()), late(vec![2])).await, [2]);
    }
}
