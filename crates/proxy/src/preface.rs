//! What stands before the first byte of a client whom another proxy passed on: NetScaler's header, then a PROXY
//! header.

use std::io;
use std::net::SocketAddr;

use tokio::io::AsyncReadExt as _;

use crate::buffer::Buffer;
use crate::clock::Millis;
use crate::stream::{Socket, Stream};
use crate::timer::Timer;
use crate::transaction::Transaction;
use crate::{netscaler, proxy_protocol};

/// Which headers must come.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Preface {
    /// NetScaler's, with this number.
    pub(crate) netscaler: Option<u32>,
    /// A PROXY header.
    pub(crate) proxy: bool,
}

/// Why there is no client behind a connection: HAProxy's number (`fc_err`) and text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoHeader(pub u8, pub &'static str);

impl Preface {
    /// Reads them, and lets the client be who they say.
    ///
    /// # Errors
    /// One is missing or makes no sense.
    pub(crate) async fn read(
        self,
        stream: &mut Stream,
        txn: &mut Transaction,
        (timer, deadline): (&mut Timer, Millis),
    ) -> Result<(), NoHeader> {
        if let Some(magic) = self.netscaler {
            let lacks = netscaler::LACKS;
            let header = header(stream, lacks, |input| {
                Ok(netscaler::read(input, magic)?.map(|header| (header.length, header.addresses)))
            });
            let (from, to) = timer.within(deadline, header).await.unwrap_or(Err(lacks[2]))?;
            pass_for(txn, from, to);
        }
        if self.proxy {
            let lacks = proxy_protocol::LACKS;
            let header = header(stream, lacks, |input| {
                Ok(proxy_protocol::read(input)?.map(|header| (header.length, header)))
            });
            let found = timer.within(deadline, header).await.unwrap_or(Err(lacks[2]))?;
            txn.client.proxied = true;
            if let Some((from, to)) = found.addresses {
                pass_for(txn, from, to);
            }
            if !found.options.is_empty() {
                let origin = txn.client.keep_origin();
                (origin.authority, origin.unique_id) = (found.authority, found.unique_id);
                origin.namespace = found.namespace;
                origin.options = Some(found.options.into());
            }
        }
        Ok(())
    }
}

/// Passes over a PROXY header, for who does not care whom it names. `false`: there is none, and all stays to be read.
///
/// # Errors
/// The connection has ended before that was known.
pub(crate) async fn skip_proxy_header(socket: &mut Socket) -> io::Result<bool> {
    let mut input = Vec::new();
    loop {
        if socket.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let length = match proxy_protocol::read(&input) {
            Ok(None) => continue,
            Ok(Some(header)) => header.length,
            Err(_) => 0,
        };
        socket.unread(&input[length..]);
        return Ok(length > 0);
    }
}

fn pass_for(txn: &mut Transaction, from: SocketAddr, to: SocketAddr) {
    txn.set_ends([Some(from), Some(to)]);
}

/// Reads a header: `parse` tells how long it is and what it says. What follows it stays to be read.
async fn header<T>(
    stream: &mut Stream,
    [closed, cut, _]: [NoHeader; 3],
    parse: impl Fn(&[u8]) -> Result<Option<(usize, T)>, NoHeader>,
) -> Result<T, NoHeader> {
    let mut input = Buffer::default();
    loop {
        if !matches!(input.fill(stream).await, Ok(1..)) {
            return Err(if input.bytes().is_empty() { closed } else { cut });
        }
        if let Some((length, found)) = parse(input.bytes())? {
            if let Stream::Plain(socket) = stream {
                socket.unread(&input.bytes()[length..]);
            }
            return Ok(found);
        }
    }
}
