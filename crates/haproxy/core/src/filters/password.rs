//! Hashes the passwords of `userlist` users on a thread of its own, so that only the requests that need a hash wait for
//! one.
//!
//! Client addresses take turns, and so do the user names of one address. A client that floods the queue therefore
//! delays each check of another client by at most one hash, and a full queue drops the flooding client's checks.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};

use proxy_io::lock::lock;
use sample::record::RuleError;
use sample::users::Check;
use sorting::Arrange as _;
use tokio::sync::watch;

use crate::txn::Transaction;

/// How many checks may wait.
const MAX_WAITING: usize = 256;
/// How many results are remembered.
const MAX_RESULTS: usize = 16_384;
/// The thread's stack, which counts toward memory limits.
const STACK: usize = 256 << 10;

/// Whether the request must wait for a hash before anything else reads it.
#[inline]
pub(crate) fn is_due(txn: &Transaction) -> bool {
    let (config, checks) = (&txn.generation.config, &txn.record.password_checks);
    if config.checks_passwords_early {
        checks.request_all(&config.users, &txn.plain_inputs());
    }
    checks.has_pending() && txn.response.status() == 0
}

/// Whether the condition that was just evaluated lacked a hash. If so, its result is void, and it must be evaluated again
/// after the wait.
pub(crate) fn has_interrupted(txn: &Transaction) -> bool {
    let is_interrupted = txn.record.rule_error.get() == Some(RuleError::Password) && is_due(txn);
    if is_interrupted {
        txn.record.rule_error.set(None);
    }
    is_interrupted
}

/// Whether the password is correct. `None`: the queue was full, or no thread could be started. Dropping the future
/// withdraws the check.
pub(crate) async fn run(txn: &Transaction, check: &Check) -> Option<bool> {
    let Hasher(shared) = txn.generation.process.extension();
    let mut result = {
        let mut queue = lock(shared);
        if let Some(is_correct) = queue.results.get(check.digest()) {
            return Some(*is_correct);
        }
        if !queue.has_thread {
            let shared = Arc::clone(shared);
            let thread = std::thread::Builder::new().name("password".to_owned()).stack_size(STACK);
            thread.spawn(move || hash_all(&shared)).ok()?;
            queue.has_thread = true;
        }
        queue.add(txn.client.source.map(|it| network(it.ip())), check)
    };
    result.changed().await.ok()?;
    Some(*result.borrow())
}

/// An IPv6 client can use all addresses of its /64.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
        ipv4 @ IpAddr::V4(_) => ipv4,
    }
}

/// The body of the hashing thread. It ends when the queue is empty.
fn hash_all(shared: &Mutex<Queue>) {
    // With `cpu-map`, it would share the processor of the worker that started it.
    let _ = sys::sched::reset_affinity();
    loop {
        let Some(check) = lock(shared).start_next() else { return };
        let result = check.run();
        lock(shared).finish(result);
    }
}

/// An extension of the process, so results outlast a reload.
#[derive(Default)]
struct Hasher(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    /// The first job's address and user have the next turn. Their jobs are in the order of arrival.
    waiting: Vec<Job>,
    running: Option<Job>,
    /// Whether a password is correct, by [`Check::digest`].
    results: HashMap<Vec<u8>, bool>,
    has_thread: bool,
}

/// A check, and the requests that wait for it.
struct Job {
    address: Option<IpAddr>,
    check: Check,
    result: watch::Sender<bool>,
}

impl Job {
    fn client(&self) -> (Option<IpAddr>, &str) {
        (self.address, self.check.user())
    }
}

impl Queue {
    /// Adds a check, or joins an equal one. The channel closes without a change if the check is dropped.
    fn add(&mut self, address: Option<IpAddr>, check: &Check) -> watch::Receiver<bool> {
        let mut jobs = self.running.iter().chain(&self.waiting);
        if let Some(equal) = jobs.find(|it| it.check.digest() == check.digest()) {
            return equal.result.subscribe();
        }
        let (result, receiver) = watch::channel(false);
        self.waiting.retain(|it| !it.result.is_closed());
        self.waiting.push(Job { address, check: check.clone(), result });
        if self.waiting.len() > MAX_WAITING {
            self.waiting.remove(self.oldest_of_busiest());
        }
        receiver
    }

    /// The index of the oldest job of the address, and within it the user, that has the most.
    fn oldest_of_busiest(&self) -> usize {
        let (mut by_address, mut by_user) = (HashMap::new(), HashMap::new());
        for job in &self.waiting {
            *by_address.entry(job.address).or_insert(0) += 1;
            *by_user.entry(job.client()).or_insert(0) += 1;
        }
        let load = |job: &Job| (by_address[&job.address], by_user[&job.client()]);
        // Of equal elements `max_by_key` returns the last.
        let jobs = self.waiting.iter().enumerate().rev();
        jobs.max_by_key(|(_, job)| load(job)).map_or(0, |(index, _)| index)
    }

    /// Starts the next turn. It goes to the client's newest job, so that a correct password need not wait for a backlog of
    /// wrong ones.
    fn start_next(&mut self) -> Option<Check> {
        self.waiting.retain(|it| !it.result.is_closed());
        let client = self.waiting.first().map(Job::client);
        let newest = self.waiting.iter().rposition(|it| Some(it.client()) == client);
        self.running = newest.map(|index| self.waiting.remove(index));
        self.has_thread = self.running.is_some();
        self.running.as_ref().map(|job| job.check.clone())
    }

    /// Ends the turn with the result of [`Check::run`], and moves the client's other jobs to the back.
    fn finish(&mut self, result: Option<bool>) {
        let Some(job) = self.running.take() else { return };
        self.waiting.arrange_by_key(|it| (it.address == job.address, it.client() == job.client()));
        if self.results.len() >= MAX_RESULTS {
            // Wrong passwords must not displace correct ones.
            self.results.retain(|_, is_correct| *is_correct);
            if self.results.len() > MAX_RESULTS / 2 {
                self.results.clear();
            }
        }
        // A failure of crypt(3) may be temporary.
        self.results.extend(result.map(|it| (job.check.digest().to_vec(), it)));
        job.result.send_replace(result == Some(true));
    }
}

#[cfg(test)]
mod tests {
    use sample::users::Hash;

    use super::*;

    fn check(user: &str, password: usize) -> Check {
        Check::new(user, &Hash::new(user.to_owned()), password.to_string().as_bytes())
    }

    fn add(queue: &mut Queue, host: u8, user: &str, password: usize) -> watch::Receiver<bool> {
        queue.add(Some([198, 51, 100, host].into()), &check(user, password))
    }

    /// Asserts which checks run next.
    fn expect_turns(queue: &mut Queue, turns: &[(&str, usize)]) {
        for &(user, password) in turns {
            let next = queue.start_next().unwrap();
            assert_eq!(next.digest(), check(user, password).digest(), "{user} {password}");
            queue.finish(Some(false));
        }
    }

    #[test]
    fn addresses_take_turns_and_so_do_the_users_of_one_address() {
        let mut queue = Queue::default();
        let jobs = [(1, "ann", 1), (1, "ann", 2), (1, "ann", 3), (1, "bob", 4), (2, "ann", 5)];
        let _waiting = jobs.map(|(host, user, password)| add(&mut queue, host, user, password));
        expect_turns(&mut queue, &[("ann", 3), ("ann", 5), ("bob", 4), ("ann", 2), ("ann", 1)]);
        assert!(queue.start_next().is_none() && !queue.has_thread);
    }

    #[test]
    fn a_full_queue_drops_the_oldest_check_of_the_busiest_client() {
        let mut queue = Queue::default();
        let others = [add(&mut queue, 2, "ann", 9000), add(&mut queue, 1, "bob", 9001)];
        let flood: Vec<_> = (0..MAX_WAITING).map(|it| add(&mut queue, 1, "ann", it)).collect();
        let late = add(&mut queue, 3, "ann", 9002);
        let is_dropped = |it: &watch::Receiver<bool>| it.has_changed().is_err();
        assert_eq!(queue.waiting.len(), MAX_WAITING);
        assert!(flood[..3].iter().all(is_dropped));
        assert!(!flood[3..].iter().chain(&others).chain([&late]).any(is_dropped));
    }

    #[test]
    fn equal_checks_share_one_hash() {
        let mut queue = Queue::default();
        let mut all: Vec<_> = (0..2 * MAX_WAITING).map(|_| add(&mut queue, 1, "ann", 1)).collect();
        queue.start_next().unwrap();
        all.push(add(&mut queue, 2, "ann", 1));
        queue.finish(Some(true));
        assert!(all.iter().all(|it| *it.borrow()));
        assert!(queue.start_next().is_none());
    }

    #[test]
    fn a_check_that_no_request_waits_for_is_not_run() {
        let mut queue = Queue::default();
        let _waiting = add(&mut queue, 1, "ann", 1);
        drop(add(&mut queue, 1, "ann", 2));
        expect_turns(&mut queue, &[("ann", 1)]);
        assert!(queue.start_next().is_none());
    }

    #[test]
    fn results_are_bounded_and_keep_correct_passwords_but_no_failures() {
        let mut queue = Queue::default();
        let results = [Some(true)].into_iter().chain([Some(false); MAX_RESULTS]).chain([None]);
        for (password, result) in results.enumerate() {
            let _waiting = add(&mut queue, 1, "ann", password);
            queue.start_next().unwrap();
            queue.finish(result);
        }
        let known = |password| queue.results.get(check("ann", password).digest()).copied();
        assert_eq!(
            [0, 1, MAX_RESULTS, MAX_RESULTS + 1].map(known),
            [Some(true), None, Some(false), None]
        );
    }

    #[test]
    fn an_ipv6_network_is_one_client() {
        let of = |text: &str| network(text.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:0:0:2"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_ne!(of("::ffff:198.51.100.1"), of("::ffff:198.51.100.2"));
    }
}
