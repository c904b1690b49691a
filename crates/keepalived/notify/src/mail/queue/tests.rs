//! The queue in virtual time.

use super::*;

const OPS: &str = "ops@example.net";
const NIGHT: &str = "night@example.net";

fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

fn alert(name: &str) -> Alert {
    Alert { mail: Mail::new(name, "=> text <="), at: SystemTime::UNIX_EPOCH }
}

fn accepted() -> Attempt {
    Attempt::Completed { refused: Vec::new(), deferred: Vec::new() }
}

fn failed() -> Attempt {
    Attempt::Failed("Connection refused".into())
}

const WINDOW: Duration = Duration::from_secs(2);

struct Fixture {
    queue: Queue,
    start: Instant,
    now: Instant,
    reports: Vec<MailReport>,
}

impl Fixture {
    fn new(recipients: &[&str]) -> Self {
        Self::with(RetryPolicy::default(), recipients)
    }

    fn with(retry: RetryPolicy, recipients: &[&str]) -> Self {
        let recipients: Vec<String> = recipients.iter().map(ToString::to_string).collect();
        let start = Instant::now();
        let queue = Queue::new(WINDOW, retry, &recipients);
        Self { queue, start, now: start, reports: Vec::new() }
    }

    /// Sets the time, in milliseconds after the start.
    fn at(&mut self, ms: u64) -> &mut Self {
        self.now = self.start + Duration::from_millis(ms);
        self
    }

    fn push(&mut self, name: &str) {
        self.queue.push(alert(name), self.now, &mut self.reports);
    }

    /// The subjects and recipients of the message that is due now.
    fn take(&mut self) -> Option<(Vec<String>, Vec<String>)> {
        let content = self.queue.take(self.now, &mut self.reports)?;
        let subjects = content.alerts.iter().map(|alert| alert.mail.subject.clone()).collect();
        Some((subjects, content.to.to_vec()))
    }

    fn subjects(&mut self) -> Vec<String> {
        self.take().map(|(subjects, _)| subjects).unwrap_or_default()
    }

    fn finish(&mut self, attempt: Attempt) {
        self.queue.finish(attempt, self.now, &mut self.reports);
    }

    fn deadline(&self) -> Option<u128> {
        self.queue.deadline().map(|at| at.duration_since(self.start).as_millis())
    }
}

#[test]
fn burst_shares_a_message_and_a_later_alert_gets_its_own() {
    let mut fixture = Fixture::new(&[OPS]);
    fixture.push("a");
    assert_eq!(fixture.deadline(), Some(2_000));
    fixture.at(1_500).push("b");
    assert_eq!(fixture.at(1_999).take(), None);
    assert_eq!(fixture.at(2_000).subjects(), ["a", "b"]);
    fixture.push("c");
    assert_eq!(fixture.at(9_000).take(), None, "one attempt at a time");
    fixture.finish(accepted());
    assert_eq!(fixture.subjects(), ["c"]);
    fixture.finish(accepted());
    assert_eq!((fixture.queue.unsent(), fixture.deadline()), (0, None));
    let delivered = |alerts| MailReport::Delivered { alerts, recipients: 1 };
    assert_eq!(fixture.reports, [delivered(2), delivered(1)]);
}

#[test]
fn unreachable_server_is_retried_with_backoff_and_gets_one_message() {
    let mut fixture = Fixture::new(&[OPS]);
    fixture.push("0");
    let mut at = 2_000;
    for (n, delay) in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300].into_iter().enumerate() {
        assert_eq!(fixture.deadline(), Some(at.into()));
        assert_eq!(fixture.at(at - 1).take(), None);
        let waiting: Vec<String> = (0..=n).map(|n| n.to_string()).collect();
        assert_eq!(fixture.at(at).subjects(), waiting);
        fixture.finish(failed());
        assert_eq!(
            fixture.reports.pop(),
            Some(MailReport::Failed {
                alerts: n + 1,
                why: "Connection refused".into(),
                again_in: seconds(delay)
            })
        );
        // A new alert joins the queue.
        fixture.push(&(n + 1).to_string());
        at += delay * 1_000;
        // Its window ends in 2 s at the earliest, but the older alerts need not wait for it.
    }
    assert_eq!(fixture.at(at).subjects().len(), 12);
    fixture.finish(accepted());
    // After a success, the next failure starts with the shortest delay.
    fixture.push("x");
    assert_eq!(fixture.at(at + 2_000).subjects(), ["x"]);
    fixture.finish(failed());
    assert_eq!(fixture.deadline(), Some((at + 3_000).into()));
}

#[test]
fn deferred_recipient_does_not_affect_the_other() {
    let mut fixture = Fixture::new(&[OPS, NIGHT]);
    fixture.push("a");
    fixture.at(2_000).take().unwrap();
    let deferred = vec![(NIGHT.to_owned(), "450 later".to_owned())];
    fixture.finish(Attempt::Completed { refused: Vec::new(), deferred: deferred.clone() });
    fixture.push("b");
    // The deferred recipient gets only the alert that is due.
    assert_eq!(fixture.at(3_000).take(), Some((vec!["a".into()], vec![NIGHT.into()])));
    fixture.finish(Attempt::Completed { refused: Vec::new(), deferred });
    assert_eq!(
        fixture.at(4_000).take(),
        Some((vec!["b".into()], vec![OPS.into(), NIGHT.into()])),
        "new alerts are for both"
    );
    fixture.finish(accepted());
    assert_eq!(fixture.deadline(), Some(5_000), "the second time, after 2 s");
    assert_eq!(fixture.at(5_000).take(), Some((vec!["a".into()], vec![NIGHT.into()])));
    fixture.finish(Attempt::Completed {
        refused: vec![(NIGHT.to_owned(), "550 no such user".to_owned())],
        deferred: Vec::new(),
    });
    assert_eq!(fixture.queue.unsent(), 0);
    assert!(matches!(fixture.reports.last(), Some(MailReport::Refused { alerts: 1, .. })));
}

#[test]
fn alert_expires_after_a_day_and_the_next_message_reports_it() {
    let mut fixture = Fixture::new(&[OPS]);
    fixture.push("a");
    fixture.at(2_000).take().unwrap();
    fixture.finish(failed());
    fixture.at(24 * 3_600_000 - 1);
    fixture.take().unwrap();
    fixture.finish(failed());
    fixture.at(24 * 3_600_000);
    assert_eq!(fixture.take(), None);
    assert!(matches!(fixture.reports.last(), Some(MailReport::GivenUp { alerts: 1, .. })));
    fixture.push("b");
    fixture.at(24 * 3_600_000 + 10_000);
    let content = fixture.queue.take(fixture.now, &mut fixture.reports).unwrap();
    assert_eq!((content.alerts.len(), content.lost), (1, 1));
    fixture.finish(accepted());
    fixture.push("c");
    fixture.at(24 * 3_600_000 + 20_000);
    assert_eq!(
        fixture.queue.take(fixture.now, &mut fixture.reports).unwrap().lost,
        0,
        "reported once"
    );
}

#[test]
fn overflow_drops_the_oldest_and_is_reported_once() {
    let mut fixture = Fixture::with(RetryPolicy { queue: 3, ..RetryPolicy::default() }, &[OPS]);
    for name in ["a", "b", "c", "d", "e"] {
        fixture.push(name);
    }
    assert_eq!(fixture.reports, [MailReport::Overflow { waiting: 3 }]);
    fixture.at(2_000);
    let content = fixture.queue.take(fixture.now, &mut fixture.reports).unwrap();
    assert_eq!((content.alerts[0].mail.subject.as_str(), content.lost), ("c", 2));
    assert_eq!(fixture.queue.unsent(), 3);
}

#[test]
fn a_refused_message_is_not_repeated() {
    let mut fixture = Fixture::new(&[OPS]);
    fixture.push("a");
    fixture.at(2_000).take().unwrap();
    fixture.finish(Attempt::Refused("554 no".into()));
    assert_eq!((fixture.queue.unsent(), fixture.deadline()), (0, None));
}

#[test]
fn stop_skips_windows_and_long_delays() {
    let mut fixture = Fixture::new(&[OPS]);
    fixture.push("a");
    fixture.at(2_000).take().unwrap();
    fixture.finish(failed());
    fixture.push("b");
    fixture.at(2_100);
    fixture.queue.begin_stop(fixture.now);
    assert_eq!(fixture.subjects(), ["a", "b"]);
    fixture.finish(failed());
    fixture.push("c");
    assert_eq!(fixture.deadline(), Some(2_350), "a short delay still applies");
    assert_eq!(fixture.at(2_350).subjects(), ["a", "b", "c"]);
    let deferred = vec![(OPS.to_owned(), "450 later".to_owned())];
    fixture.finish(Attempt::Completed { refused: Vec::new(), deferred });
    assert_eq!(fixture.take(), None, "a deferral is not retried without a delay");
    assert_eq!(fixture.deadline(), Some(2_600));
    assert!(!fixture.queue.has_given_up());
    fixture.at(2_600).take().unwrap();
    fixture.finish(failed());
    assert!(fixture.queue.has_given_up());
    let failures =
        fixture.reports.iter().filter(|r| matches!(r, MailReport::Failed { .. })).count();
    assert_eq!(failures, 2, "once before the stop and once in it");
}

#[test]
fn new_settings_apply_to_queued_alerts() {
    let mut fixture = Fixture::new(&[OPS, NIGHT]);
    fixture.push("a");
    fixture.at(2_000).take().unwrap();
    let deferred = vec![(NIGHT.to_owned(), "450 later".to_owned())];
    fixture.finish(Attempt::Completed { refused: Vec::new(), deferred });
    fixture.push("b");
    let new: Vec<String> = vec!["day@example.net".into()];
    fixture.queue.configure(WINDOW, RetryPolicy::default(), &new, fixture.now);
    // NIGHT is no longer to get the first; the second goes to the new one.
    assert_eq!(fixture.at(10_000).take(), Some((vec!["b".into()], new)));
    fixture.finish(accepted());
    assert_eq!(fixture.queue.unsent(), 0);
}

/// Under random events, each alert is delivered, refused, counted as lost or still queued; no recipient gets it twice
/// unless an attempt failed as a whole; and the limits hold.
#[test]
fn every_alert_is_accounted_for() {
    for seed in 0..500 {
        let mut random = fastrand::Rng::with_seed(seed);
        let recipients = [OPS, NIGHT, "day@example.net"];
        let retry = RetryPolicy { queue: 20, max_age: seconds(600), ..RetryPolicy::default() };
        let mut fixture = Fixture::with(retry, &recipients);
        // Pending deliveries: alert and recipient.
        let mut pending: Vec<(String, String)> = Vec::new();
        let (mut pushed, mut ms) = (0, 0);
        let (mut total_lost, mut reported) = (0, 0);
        for _ in 0..400 {
            ms += random.u64(0..3_000);
            fixture.at(ms);
            if random.u8(0..3) > 0 {
                let name = pushed.to_string();
                fixture.push(&name);
                pending.extend(recipients.iter().map(|to| (name.clone(), (*to).to_owned())));
                pushed += 1;
            }
            if let Some((names, to)) = fixture.take() {
                assert!(names.len() <= 20 && !names.is_empty());
                for name in &names {
                    for to in &to {
                        assert!(
                            pending.contains(&(name.clone(), to.clone())),
                            "{name} twice to {to}"
                        );
                    }
                }
                let sorted = names.is_sorted_by_key(|name| name.parse::<u32>().unwrap());
                assert!(sorted, "seed {seed}: {names:?}");
                if random.bool() {
                    fixture.push(&format!("{pushed}"));
                    let all = recipients.iter().map(|to| (pushed.to_string(), (*to).to_owned()));
                    pending.extend(all);
                    pushed += 1;
                }
                let reporting_lost = fixture.queue.reporting_lost;
                match random.u8(0..4) {
                    0 => fixture.finish(failed()),
                    1 => {
                        fixture.finish(Attempt::Refused("554".into()));
                        pending.retain(|(name, r)| !(names.contains(name) && to.contains(r)));
                    }
                    _ => {
                        let (mut refused, mut deferred) = (Vec::new(), Vec::new());
                        for to in &to {
                            let done = match random.u8(0..4) {
                                0 => {
                                    refused.push((to.clone(), "550".to_owned()));
                                    true
                                }
                                1 => {
                                    deferred.push((to.clone(), "450".to_owned()));
                                    false
                                }
                                _ => true,
                            };
                            if done {
                                pending.retain(|(name, r)| !(names.contains(name) && r == to));
                            }
                        }
                        fixture.finish(Attempt::Completed { refused, deferred });
                    }
                }
                // A delivered message reports the earlier losses.
                reported += reporting_lost - fixture.queue.reporting_lost;
            } else if fixture.queue.unsent() > 0 {
                let at = fixture.queue.deadline().expect("a queued alert has a deadline");
                assert!(at > fixture.now, "seed {seed}: a deadline that has passed is a busy loop");
            }
            // A pending alert that is not queued was lost, and must be counted.
            let waiting: Vec<String> =
                fixture.queue.waiting.iter().map(|w| w.alert.mail.subject.clone()).collect();
            let mut lost: Vec<&String> = pending
                .iter()
                .map(|(name, _)| name)
                .filter(|name| !waiting.contains(name))
                .collect();
            lost.dedup();
            total_lost += lost.len() as u64;
            assert_eq!(total_lost, reported + fixture.queue.lost, "seed {seed}");
            pending.retain(|(name, _)| waiting.contains(name));
            assert!(waiting.len() <= 20, "seed {seed}: {} queued", waiting.len());
        }
    }
}
