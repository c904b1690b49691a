//! Clients and servers on loopback. Both compare every body with what was sent.

pub(super) mod client;
mod http1;
pub(super) mod server;

use std::fmt::Write as _;
use std::io;
use std::sync::{Arc, LazyLock};

use rustls::NamedGroup;
use rustls::crypto::{CryptoProvider, aws_lc_rs};

/// The size of the usual response.
pub(super) const SMALL: usize = 64;
/// The size of a response in chunks, and of the other large ones.
pub(super) const LARGE: usize = 100_000;
/// The size of an upload.
pub(super) const HUGE: usize = 1_000_000;

/// The body of every message is the start of one text, which compresses as well as HTML does.
pub(super) fn content(length: usize) -> &'static [u8] {
    static TEXT: LazyLock<String> = LazyLock::new(|| {
        let mut text = String::new();
        for item in (1..=HUGE as u32 / 64).map(|it| it.wrapping_mul(2_654_435_761) >> 12) {
            let (group, price) = (item % 17, item % 997);
            let _ = write!(text, r#"<li class="group-{group}"><a href="/items/{item:x}">"#);
            let _ = writeln!(text, "Item {item}</a> <b>{price}.00</b></li>");
        }
        text
    });
    &TEXT.as_bytes()[..length]
}

/// The `Cookie` header of a browser: ten cookies, 1 kB in all.
pub(super) static COOKIES: LazyLock<String> = LazyLock::new(|| {
    let value = |cookie: u64| format!("{:016x}", cookie.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let cookies = (1..=10).map(|it| format!("cookie{it}={:.90}", value(it).repeat(6)));
    cookies.collect::<Vec<_>>().join("; ")
});

/// Compares a body with [`content`] while it arrives.
struct BodyCheck {
    rest: &'static [u8],
}

impl BodyCheck {
    fn new(length: usize) -> Self {
        Self { rest: content(length) }
    }

    fn finish(self) -> io::Result<()> {
        match self.rest.len() {
            0 => Ok(()),
            missing => Err(io::Error::other(format!("a body lacks {missing} bytes"))),
        }
    }
}

impl io::Write for BodyCheck {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let rest = self.rest.strip_prefix(data);
        self.rest = rest.ok_or_else(|| io::Error::other("a body has the wrong content"))?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// One cipher and one key exchange, so that both proxies do the same cryptography.
fn crypto() -> Arc<CryptoProvider> {
    let mut provider = aws_lc_rs::default_provider();
    provider.cipher_suites = vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256];
    provider.kx_groups.retain(|group| group.name() == NamedGroup::X25519);
    Arc::new(provider)
}

/// The HTTP/2 windows of clients and servers, large enough not to limit any workload.
const WINDOW: u32 = 16 << 20;

/// Reads an HTTP/2 body into `sink`.
async fn read_http2_body(body: &mut h2::RecvStream, sink: &mut BodyCheck) -> super::Result<()> {
    while let Some(data) = body.data().await.transpose()? {
        io::Write::write_all(sink, &data)?;
        body.flow_control().release_capacity(data.len())?;
    }
    Ok(())
}
