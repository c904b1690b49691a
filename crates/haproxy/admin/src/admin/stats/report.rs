//! Responses that grow with the number of servers. They are streamed in chunks as fast as the client reads. A stalled
//! client holds only a few chunks, and other clients are served between chunks.

use std::io;
use std::sync::Arc;

use haproxy_cfg::model::Proxy;
use http::h1::{Framing, write_chunk_size};
use proxy_core::state::Generation;
use proxy_core::state::control::{self, LocalFuture, REPORT_CHUNK_SIZE};
use proxy_io::socket::Socket;
use tokio::io::AsyncWriteExt as _;

use super::object::{Selection, objects};
use super::output::{self, Listing, OutputFormat};
use super::{UriOptions, page, prometheus};

/// The report to generate.
#[derive(Debug)]
pub(crate) enum Report {
    /// The HTML page, with the settings of this proxy.
    Page { proxy: Arc<Proxy>, options: UriOptions, selection: Selection, admin: bool },
    /// `;csv`, `;typed` or `;json`
    Objects(Selection, OutputFormat),
    /// `;json-schema`
    Schema,
    /// For Prometheus.
    Metrics(prometheus::Query),
}

impl Report {
    async fn write(&self, generation: &Generation, out: &mut ReportWriter) -> io::Result<()> {
        match self {
            Self::Page { proxy, options, selection, admin } => {
                let Some(settings) = &proxy.stats else { return Ok(()) };
                page::write(out, generation, settings, options, selection, *admin).await?;
            }
            Self::Objects(selection, form) => {
                let version = generation.config.global.version;
                let mut listing = Listing::start(&mut out.text, version, *form, false);
                for object in objects(generation, selection) {
                    listing.add(&mut out.text, &object);
                    out.flush_if_full().await?;
                }
                listing.end(&mut out.text);
            }
            Self::Schema => out.text = format!("{}\n", output::schema()),
            Self::Metrics(query) => prometheus::write(out, generation, query).await?,
        }
        Ok(())
    }
}

impl control::Report for Report {
    fn applies_response_rules(&self) -> bool {
        matches!(self, Self::Metrics(_))
    }

    fn send<'a>(
        &'a self,
        generation: &'a Generation,
        pipe: Socket,
        framing: Framing,
    ) -> LocalFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let mut out = ReportWriter { text: String::new(), destination: Some((pipe, framing)) };
            self.write(generation, &mut out).await?;
            out.send(b"0\r\n\r\n").await
        })
    }

    fn to_text<'a>(&'a self, generation: &'a Generation) -> LocalFuture<'a, String> {
        Box::pin(async move {
            let mut out = ReportWriter { text: String::new(), destination: None };
            // Without a pipe nothing can fail.
            let _ = self.write(generation, &mut out).await;
            out.text
        })
    }
}

/// Where a report is written.
pub(super) struct ReportWriter {
    /// Text that has not been sent yet.
    pub(super) text: String,
    destination: Option<(Socket, Framing)>,
}

impl ReportWriter {
    /// Sends the buffered text if it fills a chunk, waits until it is written, and yields.
    pub(super) async fn flush_if_full(&mut self) -> io::Result<()> {
        if self.text.len() >= REPORT_CHUNK_SIZE && self.destination.is_some() {
            self.send(b"").await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Sends the buffered text. With chunked framing, `trailer` follows it.
    async fn send(&mut self, trailer: &[u8]) -> io::Result<()> {
        let Some((pipe, framing)) = &mut self.destination else { return Ok(()) };
        let (mut size, text) = (Vec::new(), self.text.as_bytes());
        write_chunk_size(text.len() as u64, &mut size);
        let parts: &[&[u8]] = match framing {
            // An empty chunk would be the last one.
            Framing::Chunked if text.is_empty() => &[trailer],
            Framing::Chunked => &[&size, text, b"\r\n", trailer],
            _ => &[text],
        };
        for part in parts.iter().filter(|part| !part.is_empty()) {
            pipe.write_all(part).await?;
        }
        self.text.clear();
        Ok(())
    }
}
