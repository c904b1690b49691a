//! The client's control and QPACK streams (RFC 9114, section 6.2; RFC 9204, section 4.2).

use super::{Code, kind, number};

/// The size limit of a control frame. Real clients' settings are far shorter.
const MOST: u64 = 4096;

/// The state that a client's unidirectional streams share. The client may open each type once.
#[derive(Debug, Default)]
pub struct Seen {
    control: bool,
    encoder: bool,
    decoder: bool,
    /// The client has sent `GOAWAY`.
    pub leaving: bool,
    /// The number of frames that made no progress.
    pub nuisance: u32,
}

/// The type of a unidirectional stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    /// Carries `SETTINGS` and `GOAWAY`.
    Control,
    /// Would fill our dynamic table, which has size 0.
    Encoder,
    /// Acknowledges our field sections.
    Decoder,
    Unknown,
}

/// The parser of one unidirectional stream.
#[derive(Debug, Default)]
pub struct Peer {
    what: Option<Use>,
    part: Vec<u8>,
    /// The remaining bytes of an ignored frame.
    skipped: u64,
    greeted: bool,
    /// The parser is inside a multi-byte integer.
    inside: bool,
    /// The last `MAX_PUSH_ID`.
    pushes: u64,
}

impl Peer {
    /// Processes received bytes. An error ends the connection.
    pub fn receive(&mut self, mut input: &[u8], seen: &mut Seen) -> Result<(), Code> {
        if self.what.is_none() {
            let whole = [&self.part[..], input].concat();
            let mut rest = &whole[..];
            let Some(what) = number(&mut rest) else {
                self.part = whole;
                return Ok(());
            };
            let known = match what {
                0 => Some((Use::Control, &mut seen.control)),
                2 => Some((Use::Encoder, &mut seen.encoder)),
                3 => Some((Use::Decoder, &mut seen.decoder)),
                // Only servers push.
                1 => return Err(Code::StreamCreation),
                _ => None,
            };
            self.what = Some(match known {
                Some((what, before)) => {
                    if std::mem::replace(before, true) {
                        return Err(Code::StreamCreation);
                    }
                    what
                }
                None => Use::Unknown,
            });
            self.part.clear();
            input = &input[input.len() - rest.len()..];
        }
        match self.what {
            Some(Use::Control) => self.control(input, seen),
            // The only valid instruction sets the table capacity to 0.
            Some(Use::Encoder) if input.iter().any(|byte| *byte != 0x20) => {
                Err(Code::EncoderStream)
            }
            Some(Use::Decoder) => self.decoder(input),
            _ => Ok(()),
        }
    }

    /// Whether the stream has an unknown type, and is ignored.
    pub fn is_unknown(&self) -> bool {
        self.what == Some(Use::Unknown)
    }

    /// Handles the end of the stream.
    ///
    /// # Errors
    /// Control and QPACK streams must stay open.
    pub fn end(&self) -> Result<(), Code> {
        match self.what {
            Some(Use::Unknown) | None => Ok(()),
            _ => Err(Code::ClosedCriticalStream),
        }
    }

    /// Only stream cancellations are valid, because our field sections use no dynamic table.
    fn decoder(&mut self, input: &[u8]) -> Result<(), Code> {
        for &byte in input {
            self.inside = match (self.inside, byte) {
                (true, _) => byte >= 0x80,
                (false, 0x40..0x80) => byte == 0x7f,
                _ => return Err(Code::DecoderStream),
            };
        }
        Ok(())
    }

    fn control(&mut self, input: &[u8], seen: &mut Seen) -> Result<(), Code> {
        let mut part = std::mem::take(&mut self.part);
        part.extend_from_slice(input);
        let mut rest = &part[..];
        loop {
            let passed = (rest.len() as u64).min(self.skipped);
            rest = &rest[passed as usize..];
            self.skipped -= passed;
            let mut after = rest;
            let (Some(kind), Some(length)) = (number(&mut after), number(&mut after)) else {
                break;
            };
            if !self.greeted && kind != kind::SETTINGS {
                return Err(Code::MissingSettings);
            }
            let known = match kind {
                kind::SETTINGS if self.greeted => return Err(Code::FrameUnexpected),
                kind::DATA | kind::HEADERS | kind::PUSH_PROMISE => {
                    return Err(Code::FrameUnexpected);
                }
                kind if kind::is_reserved(kind) => return Err(Code::FrameUnexpected),
                kind::SETTINGS | kind::GOAWAY | kind::MAX_PUSH_ID | kind::CANCEL_PUSH => true,
                _ => false,
            };
            if !known {
                seen.nuisance += 1;
                (rest, self.skipped) = (after, length);
                continue;
            }
            if length > MOST {
                return Err(Code::ExcessiveLoad);
            }
            let Some((payload, next)) = after.split_at_checked(length as usize) else { break };
            rest = next;
            if kind == kind::SETTINGS {
                self.greeted = true;
                settings(payload)?;
                continue;
            }
            seen.nuisance += 1;
            let mut number = payload;
            let value = super::number(&mut number).filter(|_| number.is_empty());
            let value = value.ok_or(Code::Frame)?;
            match kind {
                kind::GOAWAY => seen.leaving = true,
                kind::MAX_PUSH_ID if value >= self.pushes => self.pushes = value,
                // We never push, and `MAX_PUSH_ID` must not decrease.
                _ => return Err(Code::Id),
            }
        }
        self.part = rest.to_vec();
        Ok(())
    }
}

fn settings(mut payload: &[u8]) -> Result<(), Code> {
    let mut names = Vec::new();
    while !payload.is_empty() {
        let name = number(&mut payload).ok_or(Code::Frame)?;
        number(&mut payload).ok_or(Code::Frame)?;
        // These identifiers are reserved from HTTP/2.
        if matches!(name, 2..=5) || names.contains(&name) {
            return Err(Code::Settings);
        }
        names.push(name);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses the input at once and byte by byte, and checks that both agree.
    fn after(input: &[u8]) -> Result<Seen, Code> {
        let (mut seen, mut peer) = (Seen::default(), Peer::default());
        let whole = peer.receive(input, &mut seen).map(|()| seen);
        let (mut seen, mut peer) = (Seen::default(), Peer::default());
        let apart = input.iter().try_for_each(|byte| peer.receive(&[*byte], &mut seen));
        assert_eq!(whole.as_ref().err(), apart.as_ref().err(), "{input:x?}");
        whole
    }

    #[test]
    fn a_client_speaks_of_its_connection() {
        assert!(!after(&[0, 4, 2, 6, 37]).unwrap().leaving);
        assert!(after(&[0, 4, 0, 0x40, 0x21, 3, 1, 2, 3, 13, 1, 5, 7, 1, 0]).unwrap().leaving);
        assert!(after(&[2, 0x20]).is_ok());
        assert!(after(&[3, 0x44, 0x7f, 0x80, 1, 0x41]).is_ok());
        assert!(after(&[0x21, 1, 2, 3]).is_ok(), "a stream that nobody knows");
    }

    #[test]
    fn rules_are_kept() {
        for (input, code) in [
            (&[1, 0][..], Code::StreamCreation),
            (&[0, 7, 1, 0], Code::MissingSettings),
            (&[0, 4, 0, 4, 0], Code::FrameUnexpected),
            (&[0, 4, 0, 0, 0], Code::FrameUnexpected),
            (&[0, 4, 0, 6, 0], Code::FrameUnexpected),
            (&[0, 4, 2, 3, 0], Code::Settings),
            (&[0, 4, 4, 6, 0, 6, 0], Code::Settings),
            (&[0, 4, 1, 6], Code::Frame),
            (&[0, 4, 0, 7, 2, 0, 0], Code::Frame),
            (&[0, 4, 0, 13, 1, 5, 13, 1, 4], Code::Id),
            (&[0, 4, 0, 3, 1, 0], Code::Id),
            (&[0, 4, 0x80, 1, 0, 0], Code::ExcessiveLoad),
            (&[2, 0x3f, 1], Code::EncoderStream),
            (&[3, 0x80], Code::DecoderStream),
            (&[3, 1], Code::DecoderStream),
        ] {
            assert_eq!(after(input).unwrap_err(), code, "{input:x?}");
        }
    }

    #[test]
    fn streams_come_once_and_stay() {
        let (mut seen, mut first) = (Seen::default(), Peer::default());
        first.receive(&[0, 4, 0], &mut seen).unwrap();
        assert_eq!(first.end(), Err(Code::ClosedCriticalStream));
        assert_eq!(Peer::default().receive(&[0], &mut seen), Err(Code::StreamCreation));
    }
}
