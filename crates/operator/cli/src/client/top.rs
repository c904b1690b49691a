//! `standfast top`: a live view of requests, servers and nodes, redrawn every second.
//!
//! | task | module |
//! |---|---|
//! | computing rates and percentiles from two samples | `figures` |
//! | rendering | `picture` |
//! | terminal control | `screen` |

mod figures;
mod picture;
mod screen;

use std::collections::VecDeque;
use std::sync::mpsc::{TryRecvError, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use control::Timestamp;
use control::daemon::Status;
use control::overview::{Node, Nodes, Problem, Weight};

use self::figures::{Figures, Sample};
use self::picture::View;
use self::screen::{Key, Screen};
use super::{Api, Error, pretty, proxies};

/// The interval between two samples.
const PAUSE: Duration = Duration::from_secs(1);
/// Figures of this age are marked as stale. The console waits much longer for a role that hangs.
const OLD: Duration = Duration::from_secs(3);
/// Number of samples that are kept, so that rates cover the last few seconds.
const KEPT: usize = 6;

/// The output options.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shown {
    /// Print JSON once.
    pub(crate) json: bool,
    /// Print text once.
    pub(crate) once: bool,
    pub(crate) colour: bool,
}

/// Shows the view until the user quits, or prints it once.
pub(crate) fn top(api: &Api, shown: Shown) -> Result<String, Error> {
    if !shown.json && !shown.once && screen::is_possible() {
        return watch(api, shown.colour).map(|()| String::new());
    }
    let before = look(api)?;
    thread::sleep(PAUSE);
    let figures = Figures::new(&before, &look(api)?);
    if shown.json {
        return pretty(&figures);
    }
    let lines = View::default().lines(&figures, None);
    Ok(lines.iter().map(|line| line.painted(shown.colour) + "\n").collect())
}

fn watch(api: &Api, colour: bool) -> Result<(), Error> {
    let mut samples = VecDeque::from([look(api)?]);
    let mut had_daemon = has_daemon(&samples[0]);
    let mut screen = Screen::open()?;
    let (sender, looks) = sync_channel(1);
    let asked = api.clone();
    // A node that does not respond must not block keyboard input.
    thread::spawn(move || {
        loop {
            thread::sleep(PAUSE);
            if sender.send(look(&asked)).is_err() {
                return;
            }
        }
    });
    let mut view = View::default();
    let mut drawn = (0, 0);
    let mut is_new = true;
    let mut answered = Instant::now();
    loop {
        match looks.try_recv().inspect(|_| answered = Instant::now()) {
            Ok(Ok(mut sample)) => {
                let lost = lost_daemon(&mut had_daemon, has_daemon(&sample));
                sample.nodes.problems.extend(lost);
                view.trouble = None;
                if !view.is_paused {
                    samples.push_back(sample);
                    if samples.len() > KEPT {
                        samples.pop_front();
                    }
                    is_new = true;
                }
            }
            Ok(Err(error)) => {
                view.trouble = Some(error.to_string());
                is_new = true;
            }
            Err(TryRecvError::Empty) => {
                let late = lateness(answered.elapsed());
                if late.is_some() && late != view.trouble {
                    (view.trouble, is_new) = (late, true);
                }
            }
            Err(TryRecvError::Disconnected) => {
                return Err(Error::InVain(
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
fn lateness(waited: Duration) -> Option<String> {
    (waited >= OLD)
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
fn look(api: &Api) -> Result<Sample, Error> {
    let (status, nodes) = match api.read::<Status>("/v1/status") {
        Ok(status) => (status, api.read::<Nodes>("/v1/nodes")?),
        Err(error) if error.nobody_listens() => match proxies::running() {
            proxies if !proxies.is_empty() => alone(proxies),
            _ => return Err(error),
        },
        Err(error) => return Err(error),
    };
    Ok(Sample { at: Instant::now(), time: now(), status, nodes })
}

/// The state of a machine on which only the proxy runs.
fn alone(proxies: Vec<control::proxy::ProxyStatus>) -> (Status, Nodes) {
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
    fn a_late_answer_is_told_before_it_comes() {
        assert_eq!(lateness(PAUSE * 2), None);
        assert_eq!(lateness(OLD).unwrap(), "no response for 3 s; a process may be hung");
    }

    #[test]
    fn a_daemon_that_was_seen_is_missed_until_it_is_back() {
        let mut was_seen = false;
        let missed = [false, true, false, false, true]
            .map(|runs| lost_daemon(&mut was_seen, runs).is_some());
        assert_eq!(missed, [false, false, true, true, false]);
    }
}
