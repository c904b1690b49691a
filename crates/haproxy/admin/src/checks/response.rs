//! The response to an `http-check`, as received so far.

use http::Head;
use http::h1::{Body, Limits, parse_response};

/// The response body. The caller keeps the head.
#[derive(Debug, Default)]
pub(crate) struct Response {
    /// The body, without chunk framing.
    pub(super) body: Vec<u8>,
    /// The whole body is there, or the rest is ignored.
    pub(super) complete: bool,
    /// The input offset at which the chunk framing is broken, if it is.
    pub(super) broken_at: Option<usize>,
    /// How many input bytes have been parsed.
    read: usize,
    decoder: Option<Body>,
}

/// The response is not HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NotHttp;

impl Response {
    /// Parses the new bytes of `input`, which starts with the response. `ended`: no more will follow. The head has
    /// status 0 until it has arrived. As in HAProxy it is the first head, even an interim one; the body is that of the
    /// final response.
    pub(super) fn read(
        &mut self,
        input: &[u8],
        head: &mut Head,
        (to_method, limits, lenient): (&[u8], &Limits, bool),
        ended: bool,
    ) -> Result<(), NotHttp> {
        while self.decoder.is_none() {
            let (is_first, input) = (self.read == 0, &input[self.read..]);
            let head = if is_first { &mut *head } else { &mut Head::default() };
            // RTSP, ICAP and SIP respond like HTTP, under their own protocol names.
            let name = input.iter().take(4).take_while(|byte| byte.is_ascii_uppercase()).count();
            let as_http =
                if name > 0 { [b"HTTP", &input[name..]].concat() } else { input.to_vec() };
            let parsed = parse_response(&as_http, head, to_method, limits, lenient);
            let Some(parsed) = parsed.map_err(|_| NotHttp)? else {
                head.clear();
                self.complete = ended;
                return if ended && is_first { Err(NotHttp) } else { Ok(()) };
            };
            self.read += parsed.length + input.len() - as_http.len();
            let is_interim = matches!(head.status(), 100 | 102..=199);
            self.decoder = (!is_interim).then(|| Body::new(parsed.framing));
        }
        let Some(rest) = &mut self.decoder else { return Ok(()) };
        while self.read < input.len() && !rest.is_done() {
            let Ok(piece) = rest.advance(&input[self.read..]) else {
                self.complete = true;
                // The body is complete by the trailers, and HAProxy may accept trailer names that we do not.
                self.broken_at = (!rest.is_at_trailers()).then_some(self.read);
                return Ok(());
            };
            if piece.consumed == 0 {
                break;
            }
            self.body.extend_from_slice(&input[self.read..][piece.data]);
            self.read += piece.consumed;
        }
        self.complete = ended || rest.is_done();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_may_come_byte_by_byte() {
        let input =
            b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nba\r\n1\r\nr\r\n0\r\n\r\n";
        let (mut response, mut head) = (Response::default(), Head::default());
        for length in 0..=input.len() {
            assert!(!response.complete);
            response
                .read(&input[..length], &mut head, (b"GET", &Limits::default(), false), false)
                .expect("HTTP");
        }
        assert!(response.complete);
        assert_eq!((head.status(), &response.body[..]), (200, &b"bar"[..]));
    }

    #[test]
    fn a_malformed_trailer_is_no_broken_chunk() {
        for (rest, is_broken) in [("0\r\nTime taken: 1\r\n\r\n", false), ("no size\r\n", true)] {
            let input =
                format!("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nOK\r\n{rest}");
            let (mut response, how) =
                (Response::default(), (&b"GET"[..], &Limits::default(), false));
            response.read(input.as_bytes(), &mut Head::default(), how, false).expect("HTTP");
            assert!(response.complete);
            assert_eq!(response.broken_at.is_some(), is_broken, "{rest}");
        }
    }

    #[test]
    fn input_that_is_not_http_is_an_error() {
        let read = |input: &[u8], ended| {
            Response::default().read(
                input,
                &mut Head::default(),
                (b"GET", &Limits::default(), false),
                ended,
            )
        };
        assert_eq!(read(b"garbage here\r\n\r\n", false), Err(NotHttp));
        assert_eq!(read(b"HTTP/1.1 200 OK\r\n", false), Ok(()));
        assert_eq!(read(b"HTTP/1.1 200 OK\r\n", true), Err(NotHttp));
    }
}
