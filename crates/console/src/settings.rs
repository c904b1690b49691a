//! The role's part of the configuration: tokens for TCP clients, and how to query other nodes.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use keepalived_conf::model::{Model, Outside, Secret};
use serde::{Deserialize, Serialize};

use crate::access::Right;
use crate::neighbours::QuerySettings;

/// The role's part of the configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Settings {
    pub(crate) tokens: Vec<Token>,
    /// Where this node's API is; the others have the same port.
    listen: Vec<SocketAddr>,
    /// Other nodes.
    nodes: Vec<IpAddr>,
}

/// A token, and what it allows.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Token {
    pub(crate) right: Right,
    file: PathBuf,
    /// `None` while the file cannot be read.
    pub(crate) secret: Option<Secret>,
}

impl Settings {
    /// Takes the settings from a model.
    pub fn of(model: &Model) -> Self {
        let api = &model.global.api;
        let files = [(Right::Read, &api.read_token), (Right::Change, &api.token)];
        let token = |(right, file): (Right, &Option<PathBuf>)| {
            Some(Token { right, file: file.clone()?, secret: None })
        };
        let tokens = files.into_iter().filter_map(token).collect();
        let (listen, nodes) = (api.listen.clone(), api.nodes.clone());
        Self { tokens, listen, nodes }.with(&model.outside)
    }

    /// The same, with new answers about the machine.
    #[must_use]
    pub fn with(mut self, known: &Outside) -> Self {
        for token in &mut self.tokens {
            token.secret = known.key(&token.file).ok().cloned();
        }
        self
    }

    /// How other nodes are asked: as this one could be, with a token that all have.
    pub(crate) fn way(&self) -> QuerySettings {
        let port = self.listen.iter().find(|address| !address.ip().is_loopback());
        let token = self.tokens.iter().find_map(|token| token.secret.as_ref());
        QuerySettings {
            port: port.filter(|_| token.is_some()).map(SocketAddr::port),
            token: token.map(|secret| secret.bytes().to_vec()).unwrap_or_default(),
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
