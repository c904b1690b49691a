//! Requests one page from a web server and checks the response.
//!
//! ```text
//!   request ─► connection (TLS) ─► response (parser) ─► expect (status, digest, text) ─► result
//! ```
//!
//! Only [`run`] does I/O. A response counts as complete when its headers say so; Keepalived waits
//! until the connection closes, and times out if the server keeps it open.

mod expect;
mod request;
pub mod response;

use std::io;
use std::time::Duration;

use ::tls::{Clients, Settings, TlsFailure};
use http::url::without_port;
use serde::{Deserialize, Serialize};
use tokio::io::{
    AsyncBufRead, AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader,
};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::client::TlsStream;

pub use expect::{HttpFailure, Page, Search, Summary, Validator};
pub use request::{Version, request};

use crate::connect::connect_tcp;
use crate::deadline::{Deadline, within};
use crate::outcome::{Cause, Failure, Success};
use crate::regex::Expressions;
use crate::target::Target;
use crate::tls::{self, cause};
use response::{End, Progress, Response};

/// The whole response may take this many timeouts. The timeout itself applies to the connection, to
/// each step of the TLS handshake and to each pause within the response. Keepalived has no such
/// limit.
pub const MAX_TIMEOUTS: u32 = 10;
/// How long further data is discarded after the needed part of a response has been read.
const LINGER: Duration = Duration::from_millis(500);
/// The maximum amount of such data.
const LINGER_BYTES: u64 = 1024 * 1024;

/// Pages of a web server; each probe requests one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Http {
    pub target: Target,
    /// `None`: without TLS.
    pub tls: Option<Settings>,
    /// The server name for TLS; `None`: the page's host.
    pub tls_name: Option<String>,
    pub version: Version,
    pub pages: Vec<Page>,
}

/// The state that HTTP probes share.
#[derive(Debug, Default)]
pub struct Shared {
    tls: Clients,
    expressions: Expressions,
}

impl Shared {
    /// Reloads certificates and keys before the next probes.
    pub fn reload_files(&self) {
        self.tls.reload_files();
    }
}

/// Requests `check.pages[page]`.
pub async fn run(check: &Http, page: usize, shared: &Shared) -> Result<Success, Failure> {
    let started = Instant::now();
    let to = check.target.to;
    let fail = |cause: Cause| Failure::new(cause, to, started.elapsed());
    let Some(page) = check.pages.get(page) else {
        return Err(fail(HttpFailure::NoUrl(page).into()));
    };
    let (host, step_timeout) = (page.host.as_deref(), check.target.timeout);
    let exchange = Exchange {
        request: request(check.version, &page.path, host, to),
        version: check.version,
        page,
        expressions: &shared.expressions,
        step_timeout,
        until: started + step_timeout * MAX_TIMEOUTS,
        tls: check.tls.is_some(),
        closes_first: check.target.bind_port.is_none(),
    };
    let tcp = connect_tcp(&check.target).await?;
    let result = if let Some(settings) = &check.tls {
        let name = check.tls_name.as_deref().or(host.map(without_port));
        match tls::handshake(&shared.tls, settings, name, to.ip(), tcp, step_timeout).await {
            Ok(stream) => exchange.over_tls(stream).await,
            Err(cause) => Err(tls::diagnose(cause, &check.target, settings, name).await),
        }
    } else {
        exchange.over_plain(tcp).await
    };
    match result {
        Ok(summary) => Ok(Success::new(summary.to_string(), started.elapsed())),
        Err(cause) => Err(fail(cause)),
    }
}

/// A request and its response on an open connection.
struct Exchange<'a> {
    request: Vec<u8>,
    version: Version,
    page: &'a Page,
    expressions: &'a Expressions,
    step_timeout: Duration,
    /// The deadline of the whole exchange.
    until: Instant,
    tls: bool,
    /// False with a fixed source port: without TCP timestamps, TIME_WAIT would block that port for a minute.
    closes_first: bool,
}

impl Exchange<'_> {
    /// Whether the TLS session must end with close_notify.
    fn requires_close_notify(&self) -> bool {
        self.tls && self.page.orderly
    }

    async fn over_plain(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> Result<Summary, Cause> {
        self.send_request(&mut stream).await?;
        self.check_response(BufReader::new(stream), &mut Response::to(self.version)).await
    }

    /// A failure after a refused renegotiation counts as local, unless the status shows that the application is down.
    async fn over_tls(&self, mut stream: TlsStream<TcpStream>) -> Result<Summary, Cause> {
        self.send_request(&mut stream).await?;
        let renegotiates = within(self.step_timeout, tls::renegotiates(&stream)).await;
        let renegotiates = renegotiates.ok_or(Cause::Timeout { within: self.step_timeout })?;
        let renegotiates = renegotiates.map_err(|error| cause(&error))?;
        // Apache waits for our handshake. After close_notify it continues if the certificate is optional. Other servers
        // would abort.
        if renegotiates
            && within(self.step_timeout, tls::wait_for_following_record(&stream)).await.is_none()
        {
            let _ = timeout(self.step_timeout, stream.shutdown()).await;
        }
        let mut response = Response::to(self.version);
        match self.check_response(stream, &mut response).await {
            Err(_) if renegotiates && !matches!(response.status(), Some(404 | 502..=504)) => {
                Err(TlsFailure::Outdated("a second handshake".to_owned()).into())
            }
            result => result,
        }
    }

    async fn send_request(&self, stream: &mut (impl AsyncWrite + Unpin)) -> Result<(), Cause> {
        match within(self.step_timeout, send(stream, &self.request)).await {
            Some(sent) => sent.map_err(|error| cause(&error)),
            None => Err(Cause::Timeout { within: self.step_timeout }),
        }
    }

    async fn check_response(
        &self,
        mut stream: impl AsyncBufRead + AsyncWrite + Unpin,
        response: &mut Response,
    ) -> Result<Summary, Cause> {
        let mut validator = Validator::new(self.page);
        let end = self.read(&mut stream, response, &mut validator).await;
        if end.is_ok() && self.requires_close_notify() {
            self.read_until_close_notify(&mut stream, response).await?;
        }
        if end.is_ok() || response.status().is_some_and(|it| validator.check_status(it).is_err()) {
            let _ =
                timeout(self.step_timeout.min(LINGER), close(&mut stream, self.closes_first)).await;
        }
        drop(stream);
        let end = end?;

        let status = response.status().unwrap_or_default();
        if let Some(Search { response: text, head }) = validator.check_body(end)?
            && let Some(regex) = &self.page.regex
        {
            let expression = self.expressions.get(regex);
            validator.check_match(expression.search(text, head, self.step_timeout).await, end)?;
        }
        Ok(Summary { status, bytes: validator.bytes() })
    }

    /// Reads the response. An unexpected status fails at once.
    async fn read(
        &self,
        stream: &mut (impl AsyncBufRead + Unpin),
        response: &mut Response,
        validator: &mut Validator<'_>,
    ) -> Result<End, Cause> {
        let mut is_status_checked = false;
        loop {
            let Some(received) = self.next_bytes(stream, response).await? else {
                return Ok(response.end().map_err(HttpFailure::from)?);
            };
            let progress = response
                .feed(received, &mut |piece| validator.feed(&piece))
                .map_err(HttpFailure::from)?;
            let count = received.len();
            stream.consume(count);
            if self.tls {
                validator.end_of_record();
            }
            if let (false, Some(status)) = (is_status_checked, response.status()) {
                validator.check_status(status)?;
                is_status_checked = true;
            }
            if progress == Progress::Complete {
                return Ok(End::Complete);
            }
        }
    }

    /// Reads until TLS ends with close_notify.
    async fn read_until_close_notify(
        &self,
        stream: &mut (impl AsyncBufRead + Unpin),
        response: &Response,
    ) -> Result<(), Cause> {
        while let Some(received) = self.next_bytes(stream, response).await? {
            let count = received.len();
            stream.consume(count);
        }
        Ok(())
    }

    /// The next bytes (with TLS, of one record), which the caller consumes; `None` at the end of the connection.
    async fn next_bytes<'b>(
        &self,
        stream: &'b mut (impl AsyncBufRead + Unpin),
        response: &Response,
    ) -> Result<Option<&'b [u8]>, Cause> {
        let mut deadline = Deadline::new(self.step_timeout).capped_at(self.until);
        let is_total_limit = deadline.until() >= self.until;
        match deadline.wait(stream.fill_buf()).await {
            Some(Ok([])) => Ok(None),
            Some(Ok(received)) => Ok(Some(received)),
            Some(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                if self.requires_close_notify() {
                    Err(TlsFailure::NoCloseNotify.into())
                } else {
                    Ok(None)
                }
            }
            // Many servers close without close_notify. Like Keepalived, accept any end of the
            // session as the end of the page.
            Some(Err(_)) if self.tls && !self.requires_close_notify() && response.has_headers() => {
                Ok(None)
            }
            Some(Err(error)) => Err(cause(&error)),
            None if response.bytes_received() == 0 => {
                Err(Cause::Timeout { within: self.step_timeout })
            }
            None if is_total_limit => {
                let within = self.step_timeout * MAX_TIMEOUTS;
                Err(HttpFailure::TooSlow { within, bytes: response.bytes_received() }.into())
            }
            None => Err(HttpFailure::Stalled {
                within: self.step_timeout,
                bytes: response.bytes_received(),
            }
            .into()),
        }
    }
}

/// Sends close_notify and FIN, and discards the remaining data. A closed socket would respond to it with a reset, and
/// simple servers crash on the broken pipe. `first`: do not wait for the server to close.
async fn close(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), first: bool) -> io::Result<()> {
    if first {
        stream.shutdown().await?;
    }
    let mut rest = AsyncReadExt::take(&mut *stream, LINGER_BYTES);
    tokio::io::copy(&mut rest, &mut tokio::io::sink()).await?;
    if first { Ok(()) } else { stream.shutdown().await }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests;
