//! TLS between nodes, authenticated by a shared token instead of a CA.
//!
//! ```text
//!  client                                                      server
//!     ◄───────── TLS 1.3, ALPN "standfast-node/1" ─────────►   with a throwaway key
//!     two proofs: api_read_token, api_token ───────────────►
//!     ◄─────────────────────────────────────────────────────   a proof of the best token that matched, or zeros
//!     one HTTP request ────────────────────────────────────►
//!
//!  proof = HMAC-SHA256(token, side, channel binding)           RFC 9266
//! ```
//!
//! A proof is valid on one connection only, so it can be neither replayed nor relayed, and no clock is involved. The
//! client proves first: a host that merely connects receives nothing that depends on a token.

use std::io;
use std::sync::{Arc, LazyLock};

use aws_lc_rs::signature::Ed25519KeyPair;
use hmac::{Hmac, KeyInit as _, Mac as _};
use keepalived_conf::model::Secret;
use rustls::client::Resumption;
use rustls::pki_types::{PrivateKeyDer, ServerName};
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ConnectionCommon, ServerConfig};
use sha2::Sha256;
use tls::verifier::AnyRawKey;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::server::StartHandshake;
use tokio_rustls::{TlsConnector, client, server};

/// The ALPN name that distinguishes a node from other TLS clients.
pub(crate) const PROTOCOL: &[u8] = b"standfast-node/1";

const CLIENT: &[u8] = b"standfast client";
const SERVER: &[u8] = b"standfast server";

type Proof = [u8; 32];
/// Sent in place of a proof.
const NO_PROOF: Proof = [0; 32];

/// Which token two nodes share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    /// `api_read_token`
    Read,
    /// `api_token`
    Write,
}

/// The tokens with which a node authenticates.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeTokens {
    pub(crate) read: Option<Secret>,
    pub(crate) write: Option<Secret>,
}

impl NodeTokens {
    /// Only the less powerful token.
    pub(crate) fn weakest(&self) -> Self {
        Self { read: self.read.clone().or_else(|| self.write.clone()), write: None }
    }

    /// The token that gives this access.
    pub(crate) fn of(&self, access: Access) -> Option<&Secret> {
        match access {
            Access::Read => self.read.as_ref(),
            Access::Write => self.write.as_ref(),
        }
    }

    /// The most powerful token for which one of `proofs` is valid.
    fn proven(&self, side: &[u8], binding: &[u8], proofs: &[Proof]) -> Option<(Access, &Secret)> {
        [(Access::Write, &self.write), (Access::Read, &self.read)].into_iter().find_map(
            |(access, token)| {
                let token = token.as_ref()?;
                let is_valid = |proof| mac(token, side, binding).verify_slice(proof).is_ok();
                proofs.iter().any(|proof| is_valid(proof)).then_some((access, token))
            },
        )
    }
}

/// Secures a connection to another node. Returns `None` if that node proves none of the tokens.
pub(crate) async fn connect(
    stream: TcpStream,
    tokens: &NodeTokens,
) -> io::Result<Option<(client::TlsStream<TcpStream>, Access)>> {
    let name = ServerName::from(stream.peer_addr()?.ip());
    let config = CLIENT_CONFIG.clone().map_err(io::Error::other)?;
    let mut stream = TlsConnector::from(config).connect(name, stream).await?;
    let binding = channel_binding(stream.get_ref().1)?;
    let ours = [&tokens.read, &tokens.write].map(|token| proof(token.as_ref(), CLIENT, &binding));
    stream.write_all(ours.as_flattened()).await?;
    stream.flush().await?;
    let mut theirs = NO_PROOF;
    stream.read_exact(&mut theirs).await?;
    Ok(tokens.proven(SERVER, &binding, &[theirs]).map(|(access, _)| (stream, access)))
}

/// Completes the handshake of a client that offers [`PROTOCOL`]. Returns `None` if it proves none of the tokens.
pub(crate) async fn accept(
    start: StartHandshake<TcpStream>,
    tokens: &NodeTokens,
) -> io::Result<Option<(server::TlsStream<TcpStream>, Access)>> {
    let mut stream = start.into_stream(SERVER_CONFIG.clone().map_err(io::Error::other)?).await?;
    let binding = channel_binding(stream.get_ref().1)?;
    let mut theirs = [NO_PROOF; 2];
    stream.read_exact(theirs.as_flattened_mut()).await?;
    let proven = tokens.proven(CLIENT, &binding, &theirs);
    stream.write_all(&proof(proven.map(|(_, token)| token), SERVER, &binding)).await?;
    stream.flush().await?;
    Ok(proven.map(|(access, _)| (stream, access)))
}

fn channel_binding<D>(connection: &ConnectionCommon<D>) -> io::Result<[u8; 32]> {
    let binding = connection.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None);
    binding.map_err(io::Error::other)
}

fn proof(token: Option<&Secret>, side: &[u8], binding: &[u8]) -> Proof {
    token.map_or(NO_PROOF, |token| mac(token, side, binding).finalize().into_bytes().into())
}

fn mac(token: &Secret, side: &[u8], binding: &[u8]) -> Hmac<Sha256> {
    let mac = Hmac::new_from_slice(token.bytes()).expect("HMAC accepts keys of any length");
    mac.chain_update(side).chain_update(binding)
}

static CLIENT_CONFIG: LazyLock<Result<Arc<ClientConfig>, rustls::Error>> = LazyLock::new(|| {
    let mut config = ClientConfig::builder_with_provider(tls::provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AnyRawKey))
        .with_no_client_auth();
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
});

/// Without session tickets there is no resumption, and so no early data.
static SERVER_CONFIG: LazyLock<Result<Arc<ServerConfig>, rustls::Error>> = LazyLock::new(|| {
    let provider = tls::provider();
    let no_key = || rustls::Error::General("cannot generate a key".to_owned());
    let key = Ed25519KeyPair::generate().and_then(|pair| pair.to_pkcs8v1());
    let key = PrivateKeyDer::Pkcs8(key.map_err(|_| no_key())?.as_ref().to_vec().into());
    let key = provider.key_provider.load_private_key(key)?;
    let public = key.public_key().ok_or_else(no_key)?.to_vec();
    let key = Arc::new(CertifiedKey::new(vec![public.into()], key));
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(key)));
    config.alpn_protocols = vec![PROTOCOL.to_vec()];
    config.send_tls13_tickets = 0;
    Ok(Arc::new(config))
});

#[cfg(test)]
mod tests;
