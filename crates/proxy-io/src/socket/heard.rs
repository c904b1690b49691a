//! Listening in on the beginning of a connection, for what the TLS library does not tell or take.

use super::Socket;

/// The first bytes of a connection in both directions, for who wants to know how its TLS session began.
#[derive(Debug, Default)]
pub struct Heard {
    pub read: Vec<u8>,
    pub written: Vec<u8>,
    /// With the number of reads that it is still for.
    pub edit: Option<(Edit, u8)>,
}

/// Changes bytes before their reader gets them. It is given all that was heard, where they begin in that, and the bytes.
pub(crate) type Edit = fn(&[u8], usize, &mut [u8]);

impl Heard {
    /// More than the first messages of both sides need.
    const MOST: usize = 32 * 1024;
    /// More reads than two hellos need. An edit goes through all that was heard, and a client may send byte by byte.
    const MOST_EDITS: u8 = 64;

    /// Keeps what was just read, and edits it.
    pub(super) fn hear(&mut self, fresh: &mut [u8]) {
        let start = self.read.len();
        Self::note(&mut self.read, fresh);
        if let Some((edit, left @ 1..)) = &mut self.edit
            && !fresh.is_empty()
        {
            *left -= 1;
            edit(&self.read, start, fresh);
        }
    }

    pub(super) fn note(kept: &mut Vec<u8>, bytes: &[u8]) {
        kept.extend_from_slice(&bytes[..bytes.len().min(Self::MOST - kept.len())]);
    }
}

impl Socket {
    /// Keeps the first bytes from now on, until [`Self::heard`] takes them.
    pub fn listen_in(&mut self) {
        self.kept.get_or_insert_default().heard.get_or_insert_default();
    }

    pub fn listens_in(&self) -> bool {
        self.kept.as_ref().is_some_and(|kept| kept.heard.is_some())
    }

    /// What was read since [`Self::listen_in`].
    pub fn heard_so_far(&self) -> Option<&[u8]> {
        Some(&self.kept.as_ref()?.heard.as_ref()?.read)
    }

    /// What was heard is read once more. The reader gets it, and the first reads that follow, as `edit` leaves them.
    pub fn read_again(&mut self, edit: Edit) {
        let heard = self.heard().unwrap_or_default();
        self.unread(&heard.read);
        self.kept.get_or_insert_default().heard =
            Some(Heard { edit: Some((edit, Heard::MOST_EDITS)), ..Heard::default() });
    }

    /// What [`Self::listen_in`] has kept.
    pub fn heard(&mut self) -> Option<Heard> {
        let heard = self.kept.as_mut()?.heard.take();
        self.kept.take_if(|kept| kept.early.is_empty());
        heard
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_sends_byte_by_byte_causes_only_so_many_edits() {
        let edit: Edit = |_, _, fresh| fresh.fill(1);
        let mut heard = Heard { edit: Some((edit, Heard::MOST_EDITS)), ..Heard::default() };
        let mut bytes = [0; 1000];
        for byte in bytes.chunks_mut(1) {
            // A read that has to wait does not count.
            heard.hear(&mut []);
            heard.hear(byte);
        }
        assert_eq!(bytes.iter().position(|byte| *byte == 0), Some(Heard::MOST_EDITS.into()));
        assert_eq!(heard.read, [0; 1000]);
    }
}
