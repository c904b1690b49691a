//! The role's part of the configuration: tokens for TCP clients, and how to query other nodes.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use keepalived_conf::model::{Model, Outside, Secret};
use serde::{Deserialize, Serialize};

use crate::access::Right;
use crate::node_client::QuerySettings;
use crate::node_tls::NodeTokens;
use crate::transport::ClientTls;

/// The role's part of the configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Settings {
    pub(crate) tokens: Vec<Token>,
    /// Where this node's API is; the others have the same port.
    listen: Vec<SocketAddr>,
    /// Other nodes.
    nodes: Vec<IpAddr>,
    /// The certificate and the key for TCP clients.
    tls: Option<Identity>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Identity {
    key_file: PathBuf,
    /// The key and the certificates, or why their files cannot be used.
    pem: Result<Secret, String>,
}

/// A token, and what it allows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Token {
    pub(crate) right: Right,
    file: PathBuf,
    /// `None` while the file cannot be read.
    pub(crate) secret: Option<Secret>,
    /// The backends of a token with [`Right::Override`].
    pub(crate) backends: Vec<String>,
}

impl Token {
    /// Its name in the journal: the name of its file.
    pub(crate) fn name(&self) -> impl std::fmt::Display {
        self.file.file_name().unwrap_or_default().display()
    }
}

impl Settings {
    /// Takes the settings from a model.
    pub fn of(model: &Model) -> Self {
        let api = &model.global.api;
        let token = |right, file: &PathBuf, backends: &[String]| Token {
            right,
            file: file.clone(),
            secret: None,
            backends: backends.to_vec(),
        };
        let read = api.read_token.iter().map(|file| token(Right::Read, file, &[]));
        let write = api.token.iter().map(|file| token(Right::Change, file, &[]));
        let limited =
            api.backend_tokens.iter().map(|it| token(Right::Override, &it.file, &it.backends));
        let tokens = read.chain(write).chain(limited).collect();
        let tls = api
            .tls_files()
            .map(|[_, key]| Identity { key_file: key.clone(), pem: Err(String::new()) });
        let (listen, nodes) = (api.listen.clone(), api.nodes.clone());
        Self { tokens, listen, nodes, tls }.with(&model.outside)
    }

    /// The same, with new answers about the machine.
    #[must_use]
    pub fn with(mut self, known: &Outside) -> Self {
        for token in &mut self.tokens {
            let is_revoked = known.revoked.contains(&token.file);
            token.secret = known.key(&token.file).ok().filter(|_| !is_revoked).cloned();
        }
        if let Some(tls) = &mut self.tls {
            tls.pem = known.key(&tls.key_file).cloned().map_err(str::to_owned);
        }
        self
    }

    /// What TCP clients must speak.
    pub(crate) fn client_tls(&self) -> ClientTls {
        let Some(Identity { pem, .. }) = &self.tls else { return ClientTls::Off };
        if let Err(reason) = pem {
            log::error!(
                "api_listen serves only other nodes, because its certificate cannot be used: {reason}"
            );
        }
        let tls = pem.as_ref().ok().and_then(|pem| ClientTls::with(pem.bytes()));
        tls.unwrap_or(ClientTls::Unusable)
    }

    /// Whether this node exchanges overrides with others.
    pub(crate) fn is_in_group(&self) -> bool {
        !self.nodes.is_empty() && self.tokens.iter().any(|it| it.right == Right::Change)
    }

    /// How other nodes are asked: as this one could be, with a token that all have.
    pub(crate) fn way(&self) -> QuerySettings {
        let port = self.listen.iter().find(|address| !address.ip().is_loopback());
        let token = |right| self.tokens.iter().find(|it| it.right == right)?.secret.clone();
        let tokens = NodeTokens { read: token(Right::Read), write: token(Right::Change) };
        let has_token = tokens.read.is_some() || tokens.write.is_some();
        QuerySettings {
            port: port.filter(|_| has_token).map(SocketAddr::port),
            tokens,
            nodes: self.nodes.clone(),
        }
    }

    /// Reads what [`Self::write`] has written.
    ///
    /// # Errors
    /// It is something else.
    pub fn read(bytes: &[u8]) -> io::Result<Self> {
        Ok(serde_json::from_slice(bytes)?)
    }

    /// Writes the settings for the role.
    ///
    /// # Errors
    /// Writing failed.
    pub fn write(&self, to: &mut dyn Write) -> io::Result<()> {
        Ok(serde_json::to_writer(to, self)?)
    }
}
