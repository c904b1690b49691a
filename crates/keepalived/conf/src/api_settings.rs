//! The console's part of the configuration: tokens for TCP clients, and how to query other nodes.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::model::{HostData, Model, Secret};

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ApiSettings {
    pub tokens: Vec<Token>,
    /// Where this node's API is; the others have the same port.
    pub listen: Vec<SocketAddr>,
    /// Other nodes.
    pub nodes: Vec<IpAddr>,
    /// The certificate and the key for TCP clients.
    pub tls: Option<Identity>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Identity {
    key_file: PathBuf,
    /// The key and the certificates, or why their files cannot be used.
    pub pem: Result<Secret, String>,
}

/// A token, and what it allows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Token {
    pub kind: TokenKind,
    file: PathBuf,
    /// `None` while the file cannot be read.
    pub secret: Option<Secret>,
    /// The backends of a token with [`TokenKind::Backend`].
    pub backends: Vec<String>,
}

/// The keyword that names a token: `api_read_token`, `api_token` or `api_backend_token`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenKind {
    Read,
    Write,
    Backend,
}

impl Token {
    /// Its name in the journal: the name of its file.
    pub fn name(&self) -> impl std::fmt::Display {
        self.file.file_name().unwrap_or_default().display()
    }
}

impl ApiSettings {
    /// Takes the settings from a model.
    pub fn of(model: &Model) -> Self {
        let api = &model.global.api;
        let token = |kind, file: &PathBuf, backends: &[String]| Token {
            kind,
            file: file.clone(),
            secret: None,
            backends: backends.to_vec(),
        };
        let read = api.read_token.iter().map(|file| token(TokenKind::Read, file, &[]));
        let write = api.token.iter().map(|file| token(TokenKind::Write, file, &[]));
        let limited =
            api.backend_tokens.iter().map(|it| token(TokenKind::Backend, &it.file, &it.backends));
        let tokens = read.chain(write).chain(limited).collect();
        let tls = api
            .tls_files()
            .map(|[_, key]| Identity { key_file: key.clone(), pem: Err(String::new()) });
        let (listen, nodes) = (api.listen.clone(), api.nodes.clone());
        Self { tokens, listen, nodes, tls }.with(&model.outside)
    }

    /// The same, with new answers about the machine.
    #[must_use]
    pub fn with(mut self, known: &HostData) -> Self {
        for token in &mut self.tokens {
            let is_revoked = known.revoked.contains(&token.file);
            token.secret = known.key(&token.file).ok().filter(|_| !is_revoked).cloned();
        }
        if let Some(tls) = &mut self.tls {
            tls.pem = known.key(&tls.key_file).cloned().map_err(str::to_owned);
        }
        self
    }

    /// Reads what [`Self::write`] has written.
    ///
    /// # Errors
    /// It is something else.
    pub fn read(bytes: &[u8]) -> io::Result<Self> {
        postcard::from_bytes(bytes).map_err(io::Error::other)
    }

    /// Writes the settings for the role.
    ///
    /// # Errors
    /// Writing failed.
    pub fn write(&self, to: &mut dyn Write) -> io::Result<()> {
        postcard::to_io(self, to).map(drop).map_err(io::Error::other)
    }
}
