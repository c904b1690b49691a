//! Listening in on the beginning of a connection, for what the TLS library does not tell or take.

use super::Socket;

/// The first bytes of a connection in both directions, for who wants to know how its TLS session began.
#[derive(Debug, Default)]
pub(crate) struct Heard {
    pub(crate) read: Vec<u8>,
    pub(crate) written: Vec<u8>,
    pub(crate) edit: Option<Edit>,
}

/// Changes bytes before their reader gets them. It is given all that was heard, where they begin in that, and the bytes.
pub(crate) type Edit = fn(&[u8], usize, &mut [u8]);

impl Heard {
    /// More than the first messages of both sides need.
    const MOST: usize = 32 * 1024;

    pub(super) fn note(kept: &mut Vec<u8>, bytes: &[u8]) {
        kept.extend_from_slice(&bytes[..bytes.len().min(Self::MOST - kept.len())]);
    }
}

impl Socket {
    /// Keeps the first bytes from now on, until [`Self::heard`] takes them.
    pub(crate) fn listen_in(&mut self) {
        self.kept.get_or_insert_default().heard.get_or_insert_default();
    }

    pub(crate) fn listens_in(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.heard.is_some())
    }

    /// What was read since [`Self::listen_in`].
    pub(crate) fn heard_so_far(&self) -> Option<&[u8]> {
        Some(&self.kept.as_ref()?.heard.as_ref()?.read)
    }

    /// What was heard is read once more. Until [`Self::heard`] the reader gets it, and what follows, as `edit` leaves it.
    pub(crate) fn read_again(&mut self, edit: Edit) {
        let heard = self.heard().unwrap_or_default();
        self.unread(&heard.read);
        self.kept.get_or_insert_default().heard =
            Some(Heard { edit: Some(edit), ..Heard::default() });
    }

    /// What [`Self::listen_in`] has kept.
    pub(crate) fn heard(&mut self) -> Option<Heard> {
        let heard = self.kept.as_mut()?.heard.take();
        self.kept.take_if(|kept| kept.early.is_empty());
        heard
    }
}
