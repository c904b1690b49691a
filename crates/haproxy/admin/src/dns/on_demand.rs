//! On-demand lookups, for a request, a script or the ACME client.

use std::net::IpAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use haproxy_cfg::model::section::Resolvers;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::client::{Client, parse_fqdn};
use super::{FamilyOrder, ResolveError, addresses, first_response, lacks_ipv4, order};

/// The delay before retrying a query that found no free descriptor.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long only the system resolver is queried: enough for `/etc/hosts` on a busy machine.
const HEAD_START: Duration = Duration::from_millis(250);

/// The system resolver's result, or the section's if that is empty or late. On every lookup, the system resolver waits
/// 5 s for an unresponsive name server before it tries the next.
pub(super) async fn system_or_section<T>(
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

/// All addresses of a name, if any. Name servers that are restarting or overloaded fail at once; they get as many tries
/// and as much time as unresponsive ones.
pub(super) async fn resolve_all(section: &Resolvers, ipv4_first: bool, name: &str) -> Vec<IpAddr> {
    let (started, order) = (Instant::now(), order(section, ipv4_first));
    let can_query = || !section.servers.is_empty() && parse_fqdn(name).is_some();
    for tried in 1..section.retries {
        let answer = resolve_once(section, order, name).await;
        match (answer, section.timeout.saturating_mul(tried).checked_sub(started.elapsed())) {
            (Err(why), Some(left)) if !why.is_denial() && can_query() => sleep(left).await,
            // The error came late, or the time was spent on another, unresponsive name server.
            (Err(ResolveError::Refused | ResolveError::Other), None) => {}
            (answer, _) => return answer.unwrap_or_default(),
        }
    }
    resolve_once(section, order, name).await.unwrap_or_default()
}

/// Queries all name servers at once, because a client is waiting and one may be down. The result is negative only if
/// all say so: a failing name server may be the one that knows the name.
async fn resolve_once(
    section: &Resolvers,
    order: FamilyOrder,
    name: &str,
) -> Result<Vec<IpAddr>, ResolveError> {
    let (mut queries, denials) = (JoinSet::new(), Arc::new(AtomicUsize::new(0)));
    let (started, total_timeout) =
        (Instant::now(), section.timeout.saturating_mul(section.retries.max(1)));
    for server in &section.servers {
        let Ok(resolver) = Client::new(section, server).map(Client::for_one_off_lookups) else {
            continue;
        };
        let (name, denials) = (name.to_owned(), Arc::clone(&denials));
        queries.spawn(async move {
            // Retry if no descriptor is free: other queries end soon.
            loop {
                match addresses(&resolver, order, &name).await {
                    Err(ResolveError::OutOfResources) if started.elapsed() < total_timeout => {
                        sleep(RETRY_DELAY).await;
                    }
                    Err(why) if why.is_denial() => {
                        denials.fetch_add(1, Ordering::Relaxed);
                        return Err(why);
                    }
                    answer => return answer,
                }
            }
        });
    }
    let is_incomplete = |ips: &Vec<IpAddr>| lacks_ipv4(order, ips);
    let queried = queries.len();
    match first_response(queries, section.timeout, section.timeout, is_incomplete).await {
        Err(why) if why.is_denial() && denials.load(Ordering::Relaxed) < queried => {
            Err(ResolveError::Other)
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
    async fn real_time_system_resolver_is_preferred_unless_it_is_late() {
        assert_eq!(system_or_section(ready(vec![1_u8]), ready(vec![2])).await, [1]);
        assert_eq!(system_or_section(ready(Vec::new()), ready(vec![2_u8])).await, [2]);
        assert_eq!(system_or_section(pending(), ready(vec![2_u8])).await, [2]);
        assert_eq!(system_or_section(late(vec![1]), ready(Vec::new())).await, [1]);
        assert_eq!(system_or_section(late(vec![1]), pending()).await, [1]);
        assert_eq!(system_or_section(late(Vec::new()), late(vec![2])).await, [2]);
    }
}
