//! Responses that grow with the number of servers. They are streamed in chunks as fast as the client reads. A stalled
//! client holds only a few chunks, and other clients are served between chunks.

use std::io;
use std::sync::Arc;

use haproxy_cfg::model::Proxy;
use http::h1::{Framing, write_chunk_size};
use proxy_core::state::World;
use proxy_core::state::control::{self, LocalFuture, PIECE};
use proxy_io::socket::Socket;
use tokio::io::AsyncWriteExt as _;

use super::object::{Selection, objects};
use super::output::{self, Form, Listing};
use super::{Wanted, page, prometheus};

/// The report to generate.
#[derive(Debug)]
pub(crate) enum Report {
    /// The HTML page, with the settings of this proxy.
    Page { proxy: Arc<Proxy>, wanted: Wanted, selection: Selection, admin: bool },
    /// `;csv`, `;typed` or `;json`
    Objects(Selection, Form),
    /// `;json-schema`
    Schema,
    /// For Prometheus.
    Metrics(prometheus::Query),
}

impl Report {
    async fn write(&self, world: &World, out: &mut Pieces) -> io::Result<()> {
        match self {
            Self::Page { proxy, wanted, selection, admin } => {
                let Some(settings) = &proxy.stats else { return Ok(()) };
                page::write(out, world, settings, wanted, selection, *admin).await?;
            }
            Self::Objects(selection, form) => {
                let mut listing = Listing::begin(&mut out.text, *form, false);
                for object in objects(world, selection) {
                    listing.add(&mut out.text, &object);
                    out.pass_on().await?;
                }
                listing.end(&mut out.text);
            }
            Self::Schema => out.text = format!("{}\n", output::schema()),
            Self::Metrics(query) => prometheus::write(out, world, query).await?,
        }
        Ok(())
    }
}

impl control::Report for Report {
    fn is_ruled(&self) -> bool {
        matches!(self, Self::Metrics(_))
    }

    fn send<'a>(
        &'a self,
        world: &'a World,
        pipe: Socket,
        framing: Framing,
    ) -> LocalFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let mut out = Pieces { text: String::new(), to: Some((pipe, framing)) };
            self.write(world, &mut out).await?;
            out.send(b"0\r\n\r\n").await
        })
    }

    fn whole<'a>(&'a self, world: &'a World) -> LocalFuture<'a, String> {
        Box::pin(async move {
            let mut out = Pieces { text: String::new(), to: None };
            // Without a pipe nothing can fail.
            let _ = self.write(world, &mut out).await;
            out.text
        })
    }
}

/// Where a report is written.
pub(super) struct Pieces {
    /// Text that has not been sent yet.
    pub(super) text: String,
    to: Option<(Socket, Framing)>,
}

impl Pieces {
    /// Sends the buffered text if it fills a chunk, waits until it is written, and yields.
    pub(super) async fn pass_on(&mut self) -> io::Result<()> {
        if self.text.len() >= PIECE && self.to.is_some() {
            self.send(b"").await?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Sends the buffered text. With chunked framing, `trailer` follows it.
    async fn send(&mut self, behind: &[u8]) -> io::Result<()> {
        let Some((pipe, framing)) = &mut self.to else { return Ok(()) };
        let (mut size, text) = (Vec::new(), self.text.as_bytes());
        write_chunk_size(text.len() as u64, &mut size);
        let parts: &[&[u8]] = match framing {
            // An empty chunk would be the last one.
            Framing::Chunked if text.is_empty() => &[behind],
            Framing::Chunked => &[&size, text, b"\r\n", behind],
            _ => &[text],
        };
        for part in parts.iter().filter(|part| !part.is_empty()) {
            pipe.write_all(part).await?;
        }
        self.text.clear();
        Ok(())
    }
}
