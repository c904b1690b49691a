//! A client that sends requests in a loop and records the results.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::journal::Journal;
use crate::{Lab, Namespace};

/// The connect timeout. A handshake on the same switch takes far less, even on a busy machine.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(300);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// One request and its result.
#[derive(Debug, Clone)]
pub struct Visit {
    /// When the request started, on the lab's clock.
    pub started: Duration,
    /// When the response arrived or the client gave up.
    pub ended: Duration,
    /// The response, or the error.
    pub response: Result<String, String>,
}

/// The impact on clients in a period.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Impact {
    /// The number of failed requests.
    pub failed: usize,
    /// The longest time between two successful responses.
    pub longest: Duration,
}

/// A running client. It stops when dropped.
#[derive(Debug)]
pub struct Visitor {
    stop: Arc<AtomicBool>,
    visits: Journal<Visit>,
    thread: Option<JoinHandle<()>>,
}

impl Visitor {
    /// Calls `request` on `machine` in a loop, with a pause after each call. `request` must have a timeout.
    pub fn start(
        lab: &Lab,
        machine: &Namespace,
        pause: Duration,
        mut request: impl FnMut() -> Result<String, String> + Send + 'static,
    ) -> Self {
        let (stop, visits) = (Arc::new(AtomicBool::new(false)), Journal::default());
        let (thread_stop, log, clock) = (Arc::clone(&stop), visits.clone(), lab.clock());
        let visit = move || {
            while !thread_stop.load(Ordering::Relaxed) {
                let started = clock.now();
                let response = request();
                log.push(Visit { started, ended: clock.now(), response });
                thread::sleep(pause);
            }
        };
        let thread = Some(machine.run(|| thread::spawn(visit)));
        Self { stop, visits, thread }
    }

    /// Waits for a successful response that `wanted` accepts, to a request sent after `since`.
    #[must_use]
    pub fn wait(
        &self,
        since: Duration,
        limit: Duration,
        wanted: impl Fn(&str) -> bool,
    ) -> Option<String> {
        self.visits.wait(limit, |visits| {
            let after = visits.iter().rev().take_while(|it| it.started >= since);
            after.filter_map(|it| it.response.as_ref().ok()).find(|it| wanted(it)).cloned()
        })
    }

    /// Waits for `count` successful responses to requests sent after `since`, and returns them.
    #[must_use]
    pub fn next(&self, count: usize, since: Duration, limit: Duration) -> Option<Vec<String>> {
        self.visits.wait(limit, |visits| {
            let after = visits.iter().skip(visits.partition_point(|it| it.started < since));
            let good: Vec<_> =
                after.filter_map(|it| it.response.clone().ok()).take(count).collect();
            (good.len() == count).then_some(good)
        })
    }

    /// The impact since `since`. An outage that has not ended counts up to the last request.
    #[must_use]
    pub fn impact(&self, since: Duration) -> Impact {
        self.visits.with_entries(|visits| impact(visits, since))
    }

    /// All successful responses so far.
    #[must_use]
    pub fn responses(&self) -> Vec<String> {
        self.visits.with_entries(|visits| {
            visits.iter().filter_map(|it| it.response.clone().ok()).collect()
        })
    }

    /// The error of the last failed request.
    #[must_use]
    pub fn last_error(&self) -> Option<String> {
        self.visits
            .with_entries(|visits| visits.iter().rev().find_map(|it| it.response.clone().err()))
    }
}

impl Drop for Visitor {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn impact(visits: &[Visit], since: Duration) -> Impact {
    let first = visits.partition_point(|it| it.ended < since);
    let good = |it: &&Visit| it.response.is_ok();
    let mut last = visits[..first].iter().rev().find(good).map_or(since, |it| it.ended);
    let mut impact = Impact::default();
    for visit in &visits[first..] {
        impact.longest = impact.longest.max(visit.ended.saturating_sub(last));
        match visit.response {
            Ok(_) => last = visit.ended,
            Err(_) => impact.failed += 1,
        }
    }
    impact
}

/// Requests a page over a new connection each time, and keeps the last cookie that it received.
#[derive(Debug, Clone)]
pub struct Browser {
    server: SocketAddr,
    path: &'static str,
    cookie: Option<String>,
}

impl Browser {
    /// A browser without a cookie.
    #[must_use]
    pub fn new(server: SocketAddr) -> Self {
        Self { server, path: "/", cookie: None }
    }

    /// Requests `path` instead of `/`.
    #[must_use]
    pub fn at(self, path: &'static str) -> Self {
        Self { path, ..self }
    }

    /// The body of the page, or the error that a user would see.
    pub fn page(&mut self) -> Result<String, String> {
        let response = self.fetch().map_err(|error| error.to_string())?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
        let mut lines = head.lines();
        let status = lines.next().unwrap_or_default();
        if status.split(' ').nth(1) != Some("200") {
            return Err(status.to_owned());
        }
        for (name, value) in lines.filter_map(|line| line.split_once(": ")) {
            if name.eq_ignore_ascii_case("set-cookie") {
                self.cookie = value.split(';').next().map(str::to_owned);
            }
        }
        Ok(body.trim_end().to_owned())
    }

    fn fetch(&self) -> std::io::Result<String> {
        let mut stream = TcpStream::connect_timeout(&self.server, CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let cookie = self.cookie.as_ref().map(|it| format!("Cookie: {it}\r\n")).unwrap_or_default();
        let (host, path) = (self.server, self.path);
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{cookie}Connection: close\r\n\r\n");
        stream.write_all(request.as_bytes())?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        Ok(String::from_utf8_lossy(&response).into_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_starts_at_last_success_before_the_period() {
        let ms = Duration::from_millis;
        let visit = |started, ended, good| Visit {
            started: ms(started),
            ended: ms(ended),
            response: if good { Ok(String::new()) } else { Err(String::new()) },
        };
        let visits = [
            visit(0, 1, false),
            visit(10, 11, true),
            visit(20, 320, false),
            visit(330, 331, true),
            visit(340, 345, true),
        ];
        assert_eq!(impact(&visits, ms(15)), Impact { failed: 1, longest: ms(320) });
        assert_eq!(impact(&visits, ms(335)), Impact { failed: 0, longest: ms(14) });
        // The outage has not ended yet.
        assert_eq!(impact(&visits[..3], ms(15)), Impact { failed: 1, longest: ms(309) });
    }
}
