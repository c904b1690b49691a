//! HTTP responses to a health check: nothing panics, the result is independent of how the input is
//! split, and it can be formatted.
//!
//! Input: two alternating chunk lengths, a selector for the expected regex, then the response.

use http::Head;
use http::h1::tolerant;
use probe::http::response::{End, Malformed, Piece, Progress, Response};
use probe::http::{HttpFailure, Page, Validator};
use probe::regex::{Expression, Pattern};

use super::portions::portions;

const EXPRESSIONS: [&str; 4] = ["ok", "^a*b$", "(?<=x)y", r#"{"status": ?"(fine|well)"}"#];

pub fn run(data: &[u8]) {
    let Some((&[one, two, expression], text)) = data.split_first_chunk() else { return };
    let page = Page {
        digest: Some([expression; 16]),
        status: vec![(100, 599)],
        regex: Some(Box::new(Pattern {
            text: EXPRESSIONS[usize::from(expression) % EXPRESSIONS.len()].to_owned(),
            ..Pattern::default()
        })),
        negate: expression & 0x80 != 0,
        ..Page::default()
    };
    let whole = read(&page, &mut [text].into_iter());
    assert_eq!(read(&page, &mut portions(text, [one, two])), whole);
    let (head, body, _, judged) = whole;
    // Webhooks pass the codec whatever has arrived; probes pass it only a complete head.
    let length = tolerant::parse_response(text, &mut Head::default());
    assert!(length.is_none_or(|length| text[..length].ends_with(b"\n")));
    if !head.is_empty() {
        assert_eq!(tolerant::parse_response(&head, &mut Head::default()), Some(head.len()));
    }
    assert!(body.len() <= text.len());
    match judged {
        Ok(()) => {}
        Err(failure) => assert!(!failure.to_string().is_empty()),
    }
}

type Read = (Vec<u8>, Vec<u8>, Result<End, Malformed>, Result<(), HttpFailure>);

fn read(page: &Page, portions: &mut dyn Iterator<Item = &[u8]>) -> Read {
    let (mut response, mut judge) = (Response::new(), Validator::new(page));
    let (mut head, mut body) = (Vec::new(), Vec::new());
    let mut ended = None;
    for portion in portions {
        let taken = response.feed(portion, &mut |piece| {
            judge.feed(&piece);
            match piece {
                Piece::Head(part) => head.extend_from_slice(part),
                Piece::Body(part) => body.extend_from_slice(part),
                Piece::Framing(_) => {}
            }
        });
        match taken {
            Ok(Progress::More) => {}
            Ok(Progress::Complete) => {
                ended = Some(Ok(End::Complete));
                break;
            }
            Err(error) => {
                ended = Some(Err(error));
                break;
            }
        }
    }
    let end = ended.unwrap_or_else(|| response.end());
    let judged = end.clone().map_err(HttpFailure::from).and_then(|end| {
        judge.check_status(response.status().expect("headers are complete"))?;
        let Some(search) = judge.check_body(end)? else { return Ok(()) };
        let expression = page.regex.as_ref().expect("a regex");
        let expression = Expression::new(expression).expect("a valid regex");
        let found = expression.find_in_response(&search.response, search.head);
        judge.check_match(found.map_err(Into::into), end)
    });
    (head, body, end, judged)
}
