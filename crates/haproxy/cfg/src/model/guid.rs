//! GUIDs: names that are unique among all proxies, listeners and servers. A stats file identifies objects by them.

use super::{Name, Proxy, SharedList};

/// The maximum length of a GUID, in bytes.
const MAX_LENGTH: usize = 127;

/// The GUIDs in use, sorted, each with a description of its object.
#[derive(Clone, Debug, Default)]
pub struct Guids(SharedList<(Name, Name)>);

impl Guids {
    /// Reserves the GUID of a proxy, if it has one. Fails if it is invalid or in use.
    pub fn add_proxy(&mut self, proxy: &Proxy) -> Result<(), String> {
        let owner = || format!("{} {}", crate::resolve::kind(proxy.kind), proxy.name);
        self.add(proxy.guid.as_ref(), owner)
    }

    /// Reserves the GUID of a server, if it has one. Fails if it is invalid or in use.
    pub fn add_server(
        &mut self,
        backend: &str,
        server: &super::server::Server,
    ) -> Result<(), String> {
        self.add(server.guid.as_ref(), || format!("server {backend}/{}", server.name))
    }

    pub(crate) fn add(
        &mut self,
        guid: Option<&Name>,
        owner: impl FnOnce() -> String,
    ) -> Result<(), String> {
        let Some(guid) = guid else { return Ok(()) };
        validate(guid)?;
        match self.search(guid) {
            Ok(index) => return Err(format!("duplicate entry with {}", self.0[index].1)),
            Err(index) => self.0.insert(index, (Name::clone(guid), owner().into())),
        }
        Ok(())
    }

    /// Frees the GUID of a deleted object, if it has one.
    pub fn remove(&mut self, guid: Option<&Name>) {
        if let Some(Ok(index)) = guid.map(|guid| self.search(guid)) {
            self.0.remove(index);
        }
    }

    /// Like [`slice::binary_search`].
    fn search(&self, guid: &str) -> Result<usize, usize> {
        let index = self.0.partition_point(|(other, _)| **other < *guid);
        match self.0.get(index) {
            Some((other, _)) if **other == *guid => Ok(index),
            _ => Err(index),
        }
    }
}

/// Checks the length and the characters of a GUID.
pub(crate) fn validate(guid: &str) -> Result<(), String> {
    if !(1..=MAX_LENGTH).contains(&guid.len()) {
        return Err(format!("invalid length: a GUID has 1 to {MAX_LENGTH} characters"));
    }
    crate::invalid_character(guid).map_or(Ok(()), |it| Err(format!("invalid character '{it}'")))
}
