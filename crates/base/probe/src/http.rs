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

pub use expect::{Answer, HttpFailure, Judge, Page, Search};
pub use request::{Version, request};

use crate::connect::connect_tcp;
use crate::deadline::{Deadline, within};
use crate::outcome::{Cause, Failure, Success};
use crate::regex::Expressions;
use crate::target::Target;
use crate::tls::{self, cause};
use response::{End, Progress, Response};

/// The whole answer may take this many timeouts. The timeout itself applies to the connection, to
/// each step of the TLS handshake and to each pause within the answer. Keepalived has no such
/// limit.
pub const MAX_TIMEOUTS: u32 = 10;
/// How long a server may go on sending when its answer has been read as far as needed.
const LINGER: Duration = Duration::from_millis(500);
/// How much it may send then.
const LINGER_BYTES: u64 = 1024 * 1024;

/// Pages of a web server; each probe requests one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Http {
    /// Where.
    pub target: Target,
    /// `None`: without TLS.
    pub tls: Option<Settings>,
    /// The server name for TLS; `None`: the page's host.
    pub tls_name: Option<String>,
    /// How to ask.
    pub version: Version,
    /// The pages to request.
    pub pages: Vec<Page>,
}

/// What looks share.
#[derive(Debug, Default)]
pub struct Shared {
    tls: Clients,
    expressions: Expressions,
}

impl Shared {
    /// Has certificates and keys read again for the next looks.
    pub fn read_files_again(&self) {
        self.tls.read_files_again();
    }
}

/// Asks for `check.pages[page]`.
///
/// # Errors
/// The difference between expected and actual answer.
pub async fn run(check: &Http, page: usize, shared: &Shared) -> Result<Success, Failure> {
    let began = Instant::now();
    let to = check.target.to;
    let fail = |cause: Cause| Failure::new(cause, to, began.elapsed());
    let Some(page) = check.pages.get(page) else {
        return Err(fail(HttpFailure::NoUrl(page).into()));
    };
    let (host, step) = (page.host.as_deref(), check.target.timeout);
    let exchange = Exchange {
        request: request(check.version, &page.path, host, to),
        version: check.version,
        page,
        expressions: &shared.expressions,
        step,
        until: began + step * MAX_TIMEOUTS,
        tls: check.tls.is_some(),
        closes_first: check.target.bind_port.is_none(),
    };
    let tcp = connect_tcp(&check.target).await?;
    let answer = if let Some(settings) = &check.tls {
        let name = check.tls_name.as_deref().or(host.map(without_port));
        match tls::handshake(&shared.tls, settings, name, to.ip(), tcp, step).await {
            Ok(stream) => exchange.over_tls(stream).await,
            Err(cause) => Err(tls::explain(cause, &check.target, settings, name).await),
        }
    } else {
        exchange.carry_out(tcp).await
    };
    match answer {
        Ok(answer) => Ok(Success::new(answer.to_string(), began.elapsed())),
        Err(cause) => Err(fail(cause)),
    }
}

/// A request and its answer on an open connection.
struct Exchange<'a> {
    request: Vec<u8>,
    version: Version,
    page: &'a Page,
    expressions: &'a Expressions,
    /// For each step.
    step: Duration,
    /// For the whole.
    until: Instant,
    tls: bool,
    /// Not from a fixed port: without TCP timestamps, TIME_WAIT would keep the next probes from it for a minute.
    closes_first: bool,
}

impl Exchange<'_> {
    /// Whether the TLS session must end with close_notify.
    fn is_orderly(&self) -> bool {
        self.tls && self.page.orderly
    }

    async fn carry_out(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> Result<Answer, Cause> {
        self.ask(&mut stream).await?;
        self.answer(BufReader::new(stream), &mut Response::to(self.version)).await
    }

    /// Who fails after we have refused to renegotiate is not to blame, unless it says that its application is
    /// missing.
    async fn over_tls(&self, mut stream: TlsStream<TcpStream>) -> Result<Answer, Cause> {
        self.ask(&mut stream).await?;
        let renegotiates = within(self.step, tls::renegotiates(&stream)).await;
        let renegotiates = renegotiates.ok_or(Cause::NoAnswer { within: self.step })?;
        let renegotiates = renegotiates.map_err(|error| cause(&error))?;
        // Apache waits for our handshake. After close_notify it goes on without, if it may. Others would give up then.
        if renegotiates && within(self.step, tls::goes_on(&stream)).await.is_none() {
            let _ = timeout(self.step, stream.shutdown()).await;
        }
        let mut response = Response::to(self.version);
        match self.answer(stream, &mut response).await {
            Err(_) if renegotiates && !matches!(response.status(), Some(404 | 502..=504)) => {
                Err(TlsFailure::Outdated("a second handshake".to_owned()).into())
            }
            answer => answer,
        }
    }

    async fn ask(&self, stream: &mut (impl AsyncWrite + Unpin)) -> Result<(), Cause> {
        match within(self.step, send(stream, &self.request)).await {
            Some(sent) => sent.map_err(|error| cause(&error)),
            None => Err(Cause::NoAnswer { within: self.step }),
        }
    }

    async fn answer(
        &self,
        mut stream: impl AsyncBufRead + AsyncWrite + Unpin,
        response: &mut Response,
    ) -> Result<Answer, Cause> {
        let mut judge = Judge::new(self.page);
        let end = self.read(&mut stream, response, &mut judge).await;
        if end.is_ok() && self.is_orderly() {
            self.read_to_the_end(&mut stream, response).await?;
        }
        if end.is_ok() || response.status().is_some_and(|it| judge.status(it).is_err()) {
            let _ = timeout(self.step.min(LINGER), close(&mut stream, self.closes_first)).await;
        }
        drop(stream);
        let end = end?;

        let status = response.status().unwrap_or_default();
        if let Some(Search { answer, head }) = judge.body(end)?
            && let Some(regex) = &self.page.regex
        {
            let expression = self.expressions.get(regex);
            judge.found(expression.search(answer, head, self.step).await, end)?;
        }
        Ok(Answer { status, bytes: judge.bytes() })
    }

    /// Reads the answer. An unexpected status ends it at once.
    async fn read(
        &self,
        stream: &mut (impl AsyncBufRead + Unpin),
        response: &mut Response,
        judge: &mut Judge<'_>,
    ) -> Result<End, Cause> {
        let mut judged = false;
        loop {
            let Some(came) = self.portion(stream, response).await? else {
                return Ok(response.end().map_err(HttpFailure::from)?);
            };
            let progress =
                response.take(came, &mut |piece| judge.take(&piece)).map_err(HttpFailure::from)?;
            let count = came.len();
            stream.consume(count);
            if self.tls {
                judge.end_of_record();
            }
            if let (false, Some(status)) = (judged, response.status()) {
                judge.status(status)?;
                judged = true;
            }
            if progress == Progress::Complete {
                return Ok(End::Complete);
            }
        }
    }

    /// Reads until TLS ends with close_notify.
    async fn read_to_the_end(
        &self,
        stream: &mut (impl AsyncBufRead + Unpin),
        response: &Response,
    ) -> Result<(), Cause> {
        while let Some(came) = self.portion(stream, response).await? {
            let count = came.len();
            stream.consume(count);
        }
        Ok(())
    }

    /// The next bytes, of one record with TLS, for the caller to consume; `None` at the end of the connection.
    async fn portion<'b>(
        &self,
        stream: &'b mut (impl AsyncBufRead + Unpin),
        response: &Response,
    ) -> Result<Option<&'b [u8]>, Cause> {
        let mut deadline = Deadline::new(self.step).and_until(self.until);
        let whole = deadline.until() >= self.until;
        match deadline.wait(stream.fill_buf()).await {
            Some(Ok([])) => Ok(None),
            Some(Ok(came)) => Ok(Some(came)),
            Some(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                if self.is_orderly() { Err(TlsFailure::NoCloseNotify.into()) } else { Ok(None) }
            }
            // Many servers close without close_notify. Like Keepalived, accept any end of the
            // session as the end of the page.
            Some(Err(_)) if self.tls && !self.is_orderly() && response.has_headers() => Ok(None),
            Some(Err(error)) => Err(cause(&error)),
            None if response.taken() == 0 => Err(Cause::NoAnswer { within: self.step }),
            None if whole => {
                let within = self.step * MAX_TIMEOUTS;
                Err(HttpFailure::TooSlow { within, bytes: response.taken() }.into())
            }
            None => Err(HttpFailure::Stalled { within: self.step, bytes: response.taken() }.into()),
        }
    }
}

/// Sends close_notify and FIN, and discards what still comes. A closed socket would answer that with a reset,
/// and simple servers die of the broken pipe. `first`: without waiting for the server's end.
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
