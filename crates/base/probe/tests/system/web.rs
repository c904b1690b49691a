//! Tests of HTTP probes and genhash against nginx and misbehaving servers. Needs `nginx`, `openssl`
//! and `genhash`, which `tools/deps test` installs.

mod certificates;
mod hostile;
mod nginx;
mod tls;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use ::tls::Settings;
use probe::http::{self, Http, Page, Shared, Version};
use probe::regex::Pattern;
use probe::{Failure, Success, Target};
use standfast_probe as probe;

use crate::plain_get;

/// A builder for a probe of one page.
struct Get {
    http: Http,
    shared: Shared,
}

fn get(to: SocketAddr, path: &str) -> Get {
    let mut target = Target::new(to);
    // A long timeout, so that a busy machine does not fail the test.
    target.timeout = Duration::from_secs(60);
    Get { http: plain_get::http(target, path), shared: Shared::default() }
}

impl Get {
    fn page(&mut self) -> &mut Page {
        &mut self.http.pages[0]
    }

    fn settings(&mut self) -> &mut Settings {
        self.http.tls.get_or_insert_default()
    }

    fn version(mut self, version: Version) -> Self {
        self.http.version = version;
        self
    }

    fn virtualhost(mut self, name: &str) -> Self {
        self.page().host = Some(name.to_owned());
        self
    }

    fn within(mut self, millis: u64) -> Self {
        self.http.target.timeout = Duration::from_millis(millis);
        self
    }

    fn tls(mut self) -> Self {
        self.settings();
        self
    }

    fn sni(mut self, name: Option<&str>) -> Self {
        self.settings().sni = true;
        self.http.tls_name = name.map(str::to_owned);
        self
    }

    fn verified(mut self) -> Self {
        self.settings().verify = true;
        self
    }

    fn verified_by(self, ca: PathBuf) -> Self {
        let mut this = self.verified();
        this.settings().ca = Some(ca);
        this
    }

    fn require_close_notify(mut self) -> Self {
        self.page().orderly = true;
        self
    }

    fn certificate(mut self, certificate: PathBuf, key: PathBuf) -> Self {
        self.settings().certificate = Some(certificate);
        self.settings().key = Some(key);
        self
    }

    fn status(mut self, first: u16, last: u16) -> Self {
        self.page().status = vec![(first, last)];
        self
    }

    fn digest(mut self, digits: &str) -> Self {
        let number = u128::from_str_radix(digits.trim(), 16).expect("32 digits");
        self.page().digest = Some(number.to_be_bytes());
        self
    }

    fn regex(mut self, pattern: &str) -> Self {
        let pattern = Pattern { text: pattern.to_owned(), ..Pattern::default() };
        self.page().regex = Some(Box::new(pattern));
        self
    }

    fn run(&self) -> Result<Success, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("build runtime").block_on(http::run(&self.http, 0, &self.shared))
    }

    /// The probe's result, without the address and the duration.
    fn result_text(&self) -> String {
        match self.run() {
            Ok(success) => success.detail.to_string(),
            Err(failure) => failure.cause.to_string(),
        }
    }
}
