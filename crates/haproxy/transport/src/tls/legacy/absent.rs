//! Takes the place of `library` in a build without OpenSSL: no context can be made, and therefore no session.

use std::io;

use haproxy_cfg::algorithms::NO_OPENSSL;
use sample::inputs;

use super::clients::Listener;
use super::{Identity, PeerCheck, Policy, Records};

/// The name and version of the library for old peers, if the program has one.
pub fn version() -> Option<&'static str> {
    None
}

pub(super) fn check(_: &Policy) -> Result<(), String> {
    Err(NO_OPENSSL.to_owned())
}

#[derive(Clone, Debug)]
pub(super) enum Context {}

impl Context {
    pub(super) fn for_clients(_: &Listener<'_>) -> Result<Self, String> {
        Err(NO_OPENSSL.to_owned())
    }

    pub(super) fn for_server(_: &Policy, _: Option<&Identity>) -> Result<Self, String> {
        Err(NO_OPENSSL.to_owned())
    }

    pub(super) fn accept(&self, _: Option<PeerCheck>) -> io::Result<Session> {
        match *self {}
    }

    pub(super) fn connect(
        &self,
        _: Option<&str>,
        _: &[Vec<u8>],
        _: Option<PeerCheck>,
    ) -> io::Result<Session> {
        match *self {}
    }
}

#[derive(Debug)]
pub(super) struct Session(Context);

impl Session {
    pub(super) fn records(&mut self) -> &mut Records {
        match self.0 {}
    }

    pub(super) fn handshake(&mut self) -> io::Result<bool> {
        match self.0 {}
    }

    pub(super) fn read(&mut self, _: &mut [u8]) -> io::Result<Option<usize>> {
        match self.0 {}
    }

    pub(super) fn write(&mut self, _: &[u8]) -> io::Result<()> {
        match self.0 {}
    }

    pub(super) fn close(&mut self) {
        match self.0 {}
    }

    pub(super) fn is_client(&self) -> bool {
        match self.0 {}
    }

    pub(super) fn info(&self) -> Option<Box<inputs::Tls>> {
        match self.0 {}
    }

    pub(super) fn master_secret(&self) -> Option<Vec<u8>> {
        match self.0 {}
    }
}
