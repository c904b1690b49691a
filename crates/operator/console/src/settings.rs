//! Derives from the role's settings the TLS mode for TCP clients, and how to query other nodes.

use std::net::SocketAddr;

use keepalived_conf::api_settings::{ApiSettings, TokenKind};

use crate::node_client::QuerySettings;
use crate::node_tls::NodeTokens;
use crate::transport::ClientTls;

/// Whether TCP clients must use TLS, and with which certificate.
pub(crate) fn client_tls(settings: &ApiSettings) -> ClientTls {
    let Some(tls) = &settings.tls else { return ClientTls::Off };
    let pem = &tls.pem;
    if let Err(reason) = pem {
        log::error!(
            "api_listen serves only other nodes, because its certificate cannot be used: {reason}"
        );
    }
    let tls = pem.as_ref().ok().and_then(|pem| ClientTls::with(pem.bytes()));
    tls.unwrap_or(ClientTls::Unusable)
}

/// Whether this node exchanges overrides with others.
pub(crate) fn is_in_group(settings: &ApiSettings) -> bool {
    !settings.nodes.is_empty() && settings.tokens.iter().any(|it| it.kind == TokenKind::Write)
}

/// How other nodes are queried: on the same port and with the same tokens as this one.
pub(crate) fn for_queries(settings: &ApiSettings) -> QuerySettings {
    let port = settings.listen.iter().find(|address| !address.ip().is_loopback());
    let token = |kind| settings.tokens.iter().find(|it| it.kind == kind)?.secret.clone();
    let tokens = NodeTokens { read: token(TokenKind::Read), write: token(TokenKind::Write) };
    let has_token = tokens.read.is_some() || tokens.write.is_some();
    QuerySettings {
        port: port.filter(|_| has_token).map(SocketAddr::port),
        tokens,
        nodes: settings.nodes.clone(),
    }
}
