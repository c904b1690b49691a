//! The client's control and QPACK streams (RFC 9114, section 6.2; RFC 9204, section 4.2).

use super::{Code, kind, read_varint};

/// The size limit of a control frame. Real clients' settings are far shorter.
const MAX_CONTROL_FRAME: u64 = 4096;

/// The state that a client's unidirectional streams share. The client may open each type once.
#[derive(Debug, Default)]
pub struct PeerState {
    control: bool,
    encoder: bool,
    decoder: bool,
    /// The client has sent `GOAWAY`.
    pub goaway_received: bool,
    /// The number of frames that made no progress.
    pub flood_score: u32,
}

/// The type of a unidirectional stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamType {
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
    stream_type: Option<StreamType>,
    partial: Vec<u8>,
    /// The remaining bytes of an ignored frame.
    skipped: u64,
    has_settings: bool,
    /// The parser is inside a multi-byte integer.
    in_integer: bool,
    /// The last `MAX_PUSH_ID`.
    max_push_id: u64,
}

impl Peer {
    /// Processes received bytes. An error ends the connection.
    pub fn receive(&mut self, mut input: &[u8], state: &mut PeerState) -> Result<(), Code> {
        if self.stream_type.is_none() {
            let whole = [&self.partial[..], input].concat();
            let mut rest = &whole[..];
            let Some(stream_type) = read_varint(&mut rest) else {
                self.partial = whole;
                return Ok(());
            };
            let known = match stream_type {
                0 => Some((StreamType::Control, &mut state.control)),
                2 => Some((StreamType::Encoder, &mut state.encoder)),
                3 => Some((StreamType::Decoder, &mut state.decoder)),
                // Only servers push.
                1 => return Err(Code::StreamCreation),
                _ => None,
            };
            self.stream_type = Some(match known {
                Some((stream_type, before)) => {
                    if std::mem::replace(before, true) {
                        return Err(Code::StreamCreation);
                    }
                    stream_type
                }
                None => StreamType::Unknown,
            });
            self.partial.clear();
            input = &input[input.len() - rest.len()..];
        }
        match self.stream_type {
            Some(StreamType::Control) => self.control(input, state),
            // The only valid instruction sets the table capacity to 0.
            Some(StreamType::Encoder) if input.iter().any(|byte| *byte != 0x20) => {
                Err(Code::EncoderStream)
            }
            Some(StreamType::Decoder) => self.decoder(input),
            _ => Ok(()),
        }
    }

    /// Whether the stream has an unknown type, and is ignored.
    pub fn is_unknown(&self) -> bool {
        self.stream_type == Some(StreamType::Unknown)
    }

    /// Handles the end of the stream.
    ///
    /// # Errors
    /// Control and QPACK streams must stay open.
    pub fn end(&self) -> Result<(), Code> {
        match self.stream_type {
            Some(StreamType::Unknown) | None => Ok(()),
            _ => Err(Code::ClosedCriticalStream),
        }
    }

    /// Only stream cancellations are valid, because our field sections use no dynamic table.
    fn decoder(&mut self, input: &[u8]) -> Result<(), Code> {
        for &byte in input {
            self.in_integer = match (self.in_integer, byte) {
                (true, _) => byte >= 0x80,
                (false, 0x40..0x80) => byte == 0x7f,
                _ => return Err(Code::DecoderStream),
            };
        }
        Ok(())
    }

    fn control(&mut self, input: &[u8], state: &mut PeerState) -> Result<(), Code> {
        let mut partial = std::mem::take(&mut self.partial);
        partial.extend_from_slice(input);
        let mut rest = &partial[..];
        loop {
            let skip = (rest.len() as u64).min(self.skipped);
            rest = &rest[skip as usize..];
            self.skipped -= skip;
            let mut after = rest;
            let (Some(kind), Some(length)) = (read_varint(&mut after), read_varint(&mut after))
            else {
                break;
            };
            if !self.has_settings && kind != kind::SETTINGS {
                return Err(Code::MissingSettings);
            }
            let known = match kind {
                kind::SETTINGS if self.has_settings => return Err(Code::FrameUnexpected),
                kind::DATA | kind::HEADERS | kind::PUSH_PROMISE => {
                    return Err(Code::FrameUnexpected);
                }
                kind if kind::is_reserved(kind) => return Err(Code::FrameUnexpected),
                kind::SETTINGS | kind::GOAWAY | kind::MAX_PUSH_ID | kind::CANCEL_PUSH => true,
                _ => false,
            };
            if !known {
                state.flood_score += 1;
                (rest, self.skipped) = (after, length);
                continue;
            }
            if length > MAX_CONTROL_FRAME {
                return Err(Code::ExcessiveLoad);
            }
            let Some((payload, next)) = after.split_at_checked(length as usize) else { break };
            rest = next;
            if kind == kind::SETTINGS {
                self.has_settings = true;
                settings(payload)?;
                continue;
            }
            state.flood_score += 1;
            let mut bytes = payload;
            let value = read_varint(&mut bytes).filter(|_| bytes.is_empty());
            let value = value.ok_or(Code::Frame)?;
            match kind {
                kind::GOAWAY => state.goaway_received = true,
                kind::MAX_PUSH_ID if value >= self.max_push_id => self.max_push_id = value,
                // We never push, and `MAX_PUSH_ID` must not decrease.
                _ => return Err(Code::Id),
            }
        }
        self.partial = rest.to_vec();
        Ok(())
    }
}

fn settings(mut payload: &[u8]) -> Result<(), Code> {
    let mut names = Vec::new();
    while !payload.is_empty() {
        let name = read_varint(&mut payload).ok_or(Code::Frame)?;
        read_varint(&mut payload).ok_or(Code::Frame)?;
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
    fn parse(input: &[u8]) -> Result<PeerState, Code> {
        let (mut state, mut peer) = (PeerState::default(), Peer::default());
        let whole = peer.receive(input, &mut state).map(|()| state);
        let (mut state, mut peer) = (PeerState::default(), Peer::default());
        let bytewise = input.iter().try_for_each(|byte| peer.receive(&[*byte], &mut state));
        assert_eq!(whole.as_ref().err(), bytewise.as_ref().err(), "{input:x?}");
        whole
    }

    #[test]
    fn valid_streams_are_accepted() {
        assert!(!parse(&[0, 4, 2, 6, 37]).unwrap().goaway_received);
        assert!(
            parse(&[0, 4, 0, 0x40, 0x21, 3, 1, 2, 3, 13, 1, 5, 7, 1, 0]).unwrap().goaway_received
        );
        assert!(parse(&[2, 0x20]).is_ok());
        assert!(parse(&[3, 0x44, 0x7f, 0x80, 1, 0x41]).is_ok());
        assert!(parse(&[0x21, 1, 2, 3]).is_ok(), "an unknown stream type");
    }

    #[test]
    fn violations_get_their_error_codes() {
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
            assert_eq!(parse(input).unwrap_err(), code, "{input:x?}");
        }
    }

    #[test]
    fn critical_streams_cannot_be_closed_or_repeated() {
        let (mut state, mut first) = (PeerState::default(), Peer::default());
        first.receive(&[0, 4, 0], &mut state).unwrap();
        assert_eq!(first.end(), Err(Code::ClosedCriticalStream));
        assert_eq!(Peer::default().receive(&[0], &mut state), Err(Code::StreamCreation));
    }
}
