//! Parses a request stream (RFC 9114, section 4.1): a head, data and trailers.

use super::{Code, Failure, kind, qpack, read_varint};
use crate::h1::{Framing, Limits, Parsed};
use crate::h2::hpack::HeaderList;
use crate::h2::message::{self, MessageError};
use crate::{Head, Version};

/// The decoding state that the requests of a connection share.
#[derive(Debug, Default)]
pub struct Reader {
    limits: Limits,
    /// The number of frames that made no progress.
    pub flood_score: u32,
    headers: HeaderList,
}

/// The frame that is being received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Frame {
    /// Between frames.
    #[default]
    Next,
    /// `DATA`, with this many bytes remaining.
    Data(u64),
    /// An ignored frame, with this many bytes remaining.
    Skipped(u64),
    /// `HEADERS` of this length.
    Headers(usize),
}

/// The part of the request that is being received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Head,
    Data,
    Trailers,
}

/// The parser of one request stream.
#[derive(Debug, Default)]
pub struct Request {
    /// The start of an incomplete frame.
    partial: Vec<u8>,
    frame: Frame,
    phase: Phase,
    /// The encoded head, until it is known whether a body follows. `Some(None)`: it is too large.
    block: Option<Option<Vec<u8>>>,
    head: Option<(Head, Parsed)>,
    data: Vec<u8>,
    consumed: usize,
    /// The remaining data bytes according to `Content-Length`.
    expected: Option<u64>,
    trailers: Vec<u8>,
    ended: bool,
}

impl Request {
    /// Processes received bytes. Fails if the client violates the protocol.
    pub fn receive(&mut self, mut input: &[u8], reader: &mut Reader) -> Result<(), Failure> {
        while !input.is_empty() {
            match self.frame {
                Frame::Next => input = self.frame_header(input, reader)?,
                Frame::Skipped(left) => {
                    let (_, rest) = split(input, left);
                    self.set_frame(Frame::Skipped(left - (input.len() - rest.len()) as u64));
                    input = rest;
                }
                Frame::Data(left) => {
                    let (data, rest) = split(input, left);
                    self.data.extend_from_slice(data);
                    self.set_frame(Frame::Data(left - data.len() as u64));
                    input = rest;
                }
                Frame::Headers(length) => {
                    let (text, rest) = split(input, (length - self.partial.len()) as u64);
                    self.partial.extend_from_slice(text);
                    input = rest;
                    if self.partial.len() == length {
                        self.frame = Frame::Next;
                        let block = std::mem::take(&mut self.partial);
                        self.handle_headers(block, reader)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Sets the current frame, or moves on to the next if nothing of it remains.
    fn set_frame(&mut self, frame: Frame) {
        let is_done = matches!(frame, Frame::Data(0) | Frame::Skipped(0) | Frame::Headers(0));
        self.frame = if is_done { Frame::Next } else { frame };
    }

    /// Parses a frame header, and returns the rest of the input.
    fn frame_header<'a>(
        &mut self,
        input: &'a [u8],
        reader: &mut Reader,
    ) -> Result<&'a [u8], Failure> {
        let before = self.partial.len();
        // Type and length have 16 bytes at most.
        self.partial.extend_from_slice(&input[..input.len().min(16)]);
        let mut rest = &self.partial[..];
        let (Some(kind), Some(length)) = (read_varint(&mut rest), read_varint(&mut rest)) else {
            return Ok(&input[input.len().min(16)..]);
        };
        let input = &input[self.partial.len() - rest.len() - before..];
        self.partial.clear();
        let unexpected = Err(Failure::Connection(Code::FrameUnexpected));
        let frame = match (kind, self.phase) {
            (kind::DATA, Phase::Data) => {
                self.decode_head(reader)?;
                reader.flood_score += u32::from(length == 0);
                // The data must not exceed `Content-Length`.
                if let Some(expected) = &mut self.expected {
                    let left = expected.checked_sub(length);
                    *expected = left.ok_or(Failure::Stream(Code::Message))?;
                }
                Frame::Data(length)
            }
            (kind::HEADERS, Phase::Head | Phase::Data) => {
                self.decode_head(reader)?;
                // An encoded head is rarely larger than the decoded one.
                if length > 2 * reader.limits.head as u64 + 1024 {
                    if self.phase == Phase::Data {
                        return Err(Failure::Stream(Code::ExcessiveLoad));
                    }
                    (self.phase, self.block) = (Phase::Data, Some(None));
                    Frame::Skipped(length)
                } else if length == 0 {
                    return Err(Failure::Connection(Code::Decompression));
                } else {
                    Frame::Headers(length as usize)
                }
            }
            (kind::DATA | kind::HEADERS, _) => return unexpected,
            (
                kind::SETTINGS
                | kind::GOAWAY
                | kind::MAX_PUSH_ID
                | kind::CANCEL_PUSH
                | kind::PUSH_PROMISE,
                _,
            ) => return unexpected,
            (kind, _) if kind::is_reserved(kind) => return unexpected,
            // Unknown frame types are ignored (9).
            _ => {
                reader.flood_score += 1;
                Frame::Skipped(length)
            }
        };
        self.set_frame(frame);
        Ok(input)
    }

    fn handle_headers(&mut self, block: Vec<u8>, reader: &mut Reader) -> Result<(), Failure> {
        if self.phase == Phase::Head {
            (self.phase, self.block) = (Phase::Data, Some(Some(block)));
            return Ok(());
        }
        self.phase = Phase::Trailers;
        reader.read(&block)?;
        let read = message::trailers(&reader.headers, &mut self.trailers);
        match read {
            Ok(()) if reader.headers.overflow => Err(Failure::Stream(Code::ExcessiveLoad)),
            Ok(()) => Ok(()),
            Err(_) => Err(Failure::Stream(Code::Message)),
        }
    }

    /// Decodes the pending head, if any. Call it when no more input is available for now.
    pub fn decode_head(&mut self, reader: &mut Reader) -> Result<(), Failure> {
        let Some(block) = self.block.take() else { return Ok(()) };
        let mut head = Head::from_pool();
        let read = match &block {
            Some(block) => {
                reader.read(block)?;
                message::request(&reader.headers, self.ended, Version::Http3, &mut head)
            }
            None => Err(MessageError::BadRequest),
        };
        let overflow = block.is_none() || reader.headers.overflow;
        let parsed = match read {
            Ok(parsed) if !overflow => parsed,
            Err(MessageError::Malformed) if !overflow => {
                return Err(Failure::Stream(Code::Message));
            }
            // A head without a method makes the handler reject the request.
            _ => {
                head.clear();
                Parsed::default()
            }
        };
        if let Framing::Length(length) = parsed.framing {
            self.expected = Some(length);
        }
        self.head = Some((head, parsed));
        Ok(())
    }

    /// Handles the end of the stream. Fails if the request is incomplete.
    pub fn end(&mut self, reader: &mut Reader) -> Result<(), Failure> {
        self.ended = true;
        if self.frame != Frame::Next || !self.partial.is_empty() {
            return Err(Failure::Connection(Code::Frame));
        }
        if self.phase == Phase::Head {
            return Err(Failure::Stream(Code::RequestIncomplete));
        }
        self.decode_head(reader)?;
        match self.expected {
            None | Some(0) => Ok(()),
            Some(_) => Err(Failure::Stream(Code::Message)),
        }
    }

    /// Whether a head is ready to be taken.
    pub fn has_head(&self) -> bool {
        self.head.is_some()
    }

    /// Takes the head. A request without a method must be rejected.
    pub fn take_head(&mut self) -> Option<(Head, Parsed)> {
        self.head.take()
    }

    /// The number of buffered data bytes.
    pub fn unread(&self) -> usize {
        self.data.len() - self.consumed
    }

    /// Reads buffered data, and returns the number of bytes.
    pub fn read(&mut self, buffer: &mut [u8]) -> usize {
        let data = &self.data[self.consumed..];
        let length = data.len().min(buffer.len());
        buffer[..length].copy_from_slice(&data[..length]);
        self.consumed += length;
        if self.consumed == self.data.len() {
            self.data = Vec::new();
            self.consumed = 0;
        }
        length
    }

    pub fn has_ended(&self) -> bool {
        self.ended
    }

    /// Takes the trailers, as HTTP/1 header lines.
    pub fn take_trailers(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.trailers)
    }
}

impl Reader {
    /// Heads that exceed `limits` are rejected.
    pub fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    fn read(&mut self, block: &[u8]) -> Result<(), Failure> {
        self.headers.restart(self.limits.head, self.limits.headers);
        let read = qpack::read(block, &mut self.headers);
        read.map_err(|_| Failure::Connection(Code::Decompression))
    }
}

/// Splits the input after at most `at` bytes.
fn split(input: &[u8], at: u64) -> (&[u8], &[u8]) {
    input.split_at(at.min(input.len() as u64) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers_frame(headers: &[(&str, &str)]) -> Vec<u8> {
        let mut out = Vec::new();
        super::super::frame(kind::HEADERS, &mut out, |out| {
            qpack::write_prefix(out);
            for (name, value) in headers {
                qpack::write(name.as_bytes(), value.as_bytes(), out);
            }
        });
        out
    }

    const START: [(&str, &str); 4] =
        [(":method", "POST"), (":scheme", "https"), (":path", "/a"), (":authority", "a.example")];

    /// Parses the input at once and byte by byte, and checks that both agree.
    fn parse(input: &[u8]) -> Result<(Request, Reader), Failure> {
        let mut results = [input.len(), 1].map(|piece| {
            let (mut request, mut reader) = (Request::default(), Reader::default());
            input.chunks(piece).try_for_each(|piece| request.receive(piece, &mut reader))?;
            request.end(&mut reader).map(|()| (request, reader))
        });
        let failures = results.each_ref().map(|result| result.as_ref().err().copied());
        assert_eq!(failures[0], failures[1], "{input:x?}");
        std::mem::replace(&mut results[1], Err(Failure::Stream(Code::NoError)))
    }

    #[test]
    fn head_data_and_trailers_are_parsed() {
        let input = [
            headers_frame(&START),
            vec![0, 2, b'a', b'b', 0x21, 1, 9, 0, 1, b'c'],
            headers_frame(&[("x-sum", "3")]),
        ];
        let (mut request, reader) = parse(&input.concat()).unwrap();
        let (head, parsed) = request.take_head().unwrap();
        assert_eq!((head.method(), head.target()), (&b"POST"[..], &b"/a"[..]));
        assert_eq!((head.version(), head.get(b"host")), (Version::Http3, Some(&b"a.example"[..])));
        assert_eq!(parsed.framing, Framing::Chunked);
        let mut buffer = [0; 9];
        assert_eq!((request.read(&mut buffer), &buffer[..3]), (3, &b"abc"[..]));
        assert_eq!(request.take_trailers(), b"x-sum: 3\r\n");
        assert_eq!(reader.flood_score, 1, "an unknown frame type");
    }

    #[test]
    fn a_request_without_data_has_no_body() {
        let (mut request, _) = parse(&headers_frame(&START)).unwrap();
        assert_eq!(request.take_head().unwrap().1.framing, Framing::None);
    }

    #[test]
    fn oversized_head_is_rejected() {
        let long = "x".repeat(40_000);
        let head = [&START[..], &[("x-long", &long)]].concat();
        let (mut request, _) = parse(&headers_frame(&head)).unwrap();
        assert_eq!(request.take_head().unwrap().0.method(), b"");
        let (mut request, _) =
            parse(&headers_frame(&[&START[..], &[("x", &long[..20_000])]].concat())).unwrap();
        assert_eq!(request.take_head().unwrap().0.method(), b"");
    }

    #[test]
    fn invalid_frame_sequences_are_rejected() {
        let (head, trailers) = (headers_frame(&START), headers_frame(&[("x", "1")]));
        let connection = Failure::Connection;
        for (input, failure) in [
            (vec![0, 1, b'a'], connection(Code::FrameUnexpected)),
            (vec![4, 0], connection(Code::FrameUnexpected)),
            ([&head[..], &trailers, &[0, 0]].concat(), connection(Code::FrameUnexpected)),
            ([&head[..], &trailers, &trailers].concat(), connection(Code::FrameUnexpected)),
            ([&head[..], &[5, 0]].concat(), connection(Code::FrameUnexpected)),
            ([&head[..], &[8, 0]].concat(), connection(Code::FrameUnexpected)),
            ([&head[..], &[0, 3, b'a']].concat(), connection(Code::Frame)),
            (head[..9].to_vec(), connection(Code::Frame)),
            (vec![0x21, 0], Failure::Stream(Code::RequestIncomplete)),
            (vec![1, 3, 0, 0, 0x80], connection(Code::Decompression)),
        ] {
            assert_eq!(parse(&input).unwrap_err(), failure, "{input:x?}");
        }
        let length = headers_frame(&[&START[..], &[("content-length", "2")]].concat());
        for (data, good) in [
            (&[0, 2, 1, 1][..], true),
            (&[0, 1, 1], false),
            (&[0, 3, 1, 1, 1], false),
            (&[], false),
        ] {
            let read = parse(&[&length[..], data].concat());
            assert_eq!(
                read.map(drop),
                if good { Ok(()) } else { Err(Failure::Stream(Code::Message)) }
            );
        }
    }
}
