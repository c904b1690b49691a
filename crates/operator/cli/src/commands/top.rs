//! `standfast top`: a live view of requests, servers and nodes, redrawn every second.
//!
//! | task | module |
//! |---|---|
//! | computing rates and percentiles from two samples | `figures` |
//! | rendering | `view` |
//! | terminal control | `screen` |

mod figures;
mod screen;
mod view;

use std::collections::VecDeque;
use std::sync::mpsc::{TryRecvError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use control::Timestamp;
use control::daemon::Status;
use control::overview::{Node, Nodes, Problem, Weight};

use self::figures::{Figures, Sample};
use self::screen::{Key, Screen};
use self::view::View;
use super::{Api, Error, pretty, proxies};

/// The interval between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// Figures of this age are marked as stale. The console waits much longer for a role that hangs.
const STALE_AFTER: Duration = Duration::from_secs(3);
/// Number of samples that are kept, so that rates cover the last few seconds.
const MAX_SAMPLES: usize = 6;

/// The output options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TopFormat {
    /// Print JSON once.
    pub(crate) json: bool,
    /// Print text once.
    pub(crate) once: bool,
    pub(crate) colour: bool,
}

/// Shows the view until the user quits, or prints it once.
pub(crate) fn top(api: &Api, format: TopFormat) -> Result<String, Error> {
    if !format.json && !format.once && screen::is_possible() {
        return watch(api, format.colour).map(|()| String::new());
    }
    let before = take_sample(api)?;
    thread::sleep(SAMPLE_INTERVAL);
    let figures = Figures::new(&before, &take_sample(api)?);
    if format.json {
        return pretty(&figures);
    }
    let lines = View::default().lines(&figures, None);
    Ok(lines.iter().map(|line| line.painted(format.colour) + "\n").collect())
}

fn watch(api: &Api, colour: bool) -> Result<(), Error> {
    let mut samples = VecDeque::from([take_sample(api)?]);
    let mut had_daemon = has_daemon(&samples[0]);
    let mut screen = Screen::open()?;
    let (sender, receiver) = sync_channel(1);
    let sampler_api = api.clone();
    // A node that does not respond must not block keyboard input.
    thread::spawn(move || {
        loop {
            thread::sleep(SAMPLE_INTERVAL);
            if sender.send(take_sample(&sampler_api)).is_err() {
                return;
            }
        }
    });
    let mut view = View::default();
    let mut drawn = (0, 0);
    let mut is_new = true;
    let mut responded = Instant::now();
    loop {
        match receiver.try_recv().inspect(|_| responded = Instant::now()) {
            Ok(Ok(mut sample)) => {
                let lost = lost_daemon(&mut had_daemon, has_daemon(&sample));
                sample.nodes.problems.extend(lost);
                view.error = None;
                if !view.is_paused {
                    samples.push_back(sample);
                    if samples.len() > MAX_SAMPLES {
                        samples.pop_front();
                    }
                    is_new = true;
                }
            }
            Ok(Err(error)) => {
                view.error = Some(error.to_string());
                is_new = true;
            }
            Err(TryRecvError::Empty) => {
                let late = stale_warning(responded.elapsed());
                if late.is_some() && late != view.error {
                    (view.error, is_new) = (late, true);
                }
            }
            Err(TryRecvError::Disconnected) => {
                return Err(Error::Unattainable(
                    "the thread that collects the statistics has exited".to_owned(),
                ));
            }
        }
        let size = screen::size();
        if is_new || size != drawn {
            let (Some(first), Some(last)) = (samples.front(), samples.back()) else {
                return Ok(());
            };
            let lines = view.lines(&Figures::new(first, last), Some(size));
            screen.draw(&lines, size, colour)?;
            (drawn, is_new) = (size, false);
        }
        match screen.key()? {
            Some(Key::Quit) => return Ok(()),
            Some(key) => {
                view.press(key);
                is_new = true;
            }
            None => {}
        }
    }
}

/// The warning for stale figures, so that a frozen view is not mistaken for the current state.
fn stale_warning(waited: Duration) -> Option<String> {
    (waited >= STALE_AFTER)
        .then(|| format!("no response for {} s; a process may be hung", waited.as_secs()))
}

fn has_daemon(sample: &Sample) -> bool {
    sample.status.daemon.started > Timestamp::default()
}

/// Reports a daemon that has exited, so that the machine does not look like one with only a proxy.
fn lost_daemon(was_seen: &mut bool, runs: bool) -> Option<Problem> {
    *was_seen |= runs;
    (*was_seen && !runs).then(|| Problem {
        weight: Weight::Outage,
        what: "the daemon has exited".to_owned(),
        why: "the state of virtual IPs and other nodes is unknown".to_owned(),
        ..Problem::default()
    })
}

/// Takes a sample of the current state.
fn take_sample(api: &Api) -> Result<Sample, Error> {
    let (status, nodes) = match api.read::<Status>("/v1/status") {
        Ok(status) => (status, api.read::<Nodes>("/v1/nodes")?),
        Err(error) if error.is_daemon_absent() => match proxies::running() {
            proxies if !proxies.is_empty() => without_daemon(proxies),
            _ => return Err(error),
        },
        Err(error) => return Err(error),
    };
    Ok(Sample { at: Instant::now(), time: now(), status, nodes })
}

/// The state of a machine on which only the proxy runs.
fn without_daemon(proxies: Vec<control::proxy::ProxyStatus>) -> (Status, Nodes) {
    let status = Status { proxies, ..Status::default() };
    let (name, problems) = (sys::users::host_name(), console::problems::of(&status, now()));
    let nodes = vec![Node { name, problems, ..Node::default() }];
    (status, Nodes { nodes, ..Nodes::default() })
}

fn now() -> Timestamp {
    Timestamp::from_micros(sys::clock::unix_now().as_micros() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_response_causes_a_warning() {
        assert_eq!(stale_warning(SAMPLE_INTERVAL * 2), None);
        assert_eq!(
            stale_warning(STALE_AFTER).unwrap(),
            "no response for 3 s; a process may be hung"
        );
    }

    #[test]
    fn exited_daemon_is_reported_until_it_returns() {
        let mut was_seen = false;
        let missed = [false, true, false, false, true]
            .map(|runs| lost_daemon(&mut was_seen, runs).is_some());
        assert_eq!(missed, [false, false, true, true, false]);
    }
}
