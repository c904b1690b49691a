//! Looks up the extensions of a certificate or CRL. They are decoded on demand, so that a fetch of the
//! subject does not pay for them.

use crate::der::{decode, is_true};
use crate::oid;
use crate::schema::{self, AuthorityKeyIdentifier, Extension};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Extensions<'a>(pub Option<schema::Extensions<'a>>);

impl<'a> Extensions<'a> {
    /// The value of the first extension with this identifier.
    pub(crate) fn value(self, oid: &[u8]) -> Option<&'a [u8]> {
        self.iter().find(|it| it.id.content == oid).map(|it| it.value.content)
    }

    /// The identifiers of the critical extensions.
    pub(crate) fn critical(self) -> impl Iterator<Item = &'a [u8]> {
        self.iter().filter(|it| is_true(it.critical)).map(|it| it.id.content)
    }

    pub(crate) fn authority_key_id(self) -> Option<&'a [u8]> {
        let id: AuthorityKeyIdentifier<'_> = decode(self.value(oid::AUTHORITY_KEY_ID)?)?;
        Some(id.key_identifier?.content)
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = Extension<'a>> {
        self.0.into_iter().flat_map(schema::Extensions::items)
    }
}
