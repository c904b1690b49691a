//! `Vary`: a URL has several responses, and each client gets one that it accepts.

use http::{Head, list};

use super::policy::{Key, digest};

/// Content codings, a bit for each; the first is no coding at all.
const CODINGS: [&[&str]; 9] = [
    &["identity"],
    &["gzip", "x-gzip"],
    &["deflate"],
    &["compress", "x-compress"],
    &["br"],
    &["zstd"],
    &["aes128gcm"],
    &["exi"],
    &["pack200-gzip"],
];
const PLAIN: u16 = 1;
const ALL: u16 = (1 << CODINGS.len()) - 1;

/// The bit of a coding.
fn coding(name: &[u8]) -> Option<u16> {
    let is = |names: &[&str]| names.iter().any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
    CODINGS.iter().position(|names| is(names)).map(|index| 1 << index)
}

/// The request headers that a response may vary on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Accepts {
    codings: u16,
    referer: Key,
    origin: Key,
}

/// A digest of all headers of this name, since the server may use any of them. An empty header differs from none.
fn header_digest(request: &Head, name: &[u8]) -> Key {
    request.all(name).fold(Key::default(), |before, next| digest(&[&before, next]))
}

impl Accepts {
    /// Reads these headers from a request.
    pub(crate) fn of(request: &Head) -> Self {
        let (referer, origin) =
            (header_digest(request, b"referer"), header_digest(request, b"origin"));
        if !request.has(b"accept-encoding") {
            return Self { codings: ALL, referer, origin };
        }
        let (mut named, mut allowed, mut others) = (0, 0, None);
        for word in request.all(b"accept-encoding").flat_map(list::words) {
            let mut parts = word.split(|&byte| byte == b';').map(<[u8]>::trim_ascii);
            let name = parts.next().unwrap_or_default();
            let refused = parts.any(|part| {
                let quality = part.strip_prefix(b"q=").or_else(|| part.strip_prefix(b"Q="));
                quality.is_some_and(|it| it.iter().all(|byte| matches!(byte, b'0' | b'.')))
            });
            if name == b"*" {
                others = Some(!refused);
            } else if let Some(coding) = coding(name) {
                named |= coding;
                allowed |= if refused { 0 } else { coding };
            }
        }
        let unnamed = match others {
            Some(true) => ALL,
            Some(false) => 0,
            None => PLAIN,
        };
        Self { codings: allowed | unnamed & !named, referer, origin }
    }
}

/// The requests that a response is valid for. A field that is `None` matches any request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Variant {
    /// The codings of the body. The client must accept them all.
    codings: Option<u16>,
    referer: Option<Key>,
    origin: Option<Key>,
}

impl Variant {
    /// The variant of the response to a request. `None`: it varies on an unsupported header, or has an unknown coding.
    pub(super) fn of(response: &Head, accepts: Option<Accepts>) -> Option<Self> {
        let mut variant = Self::default();
        if !response.has(b"vary") {
            return Some(variant);
        }
        let accepts = accepts?;
        for name in response.all(b"vary").flat_map(list::words) {
            if name.eq_ignore_ascii_case(b"accept-encoding") {
                let mut codings = response.all(b"content-encoding").flat_map(list::words);
                let all = codings.try_fold(0, |all, name| Some(all | coding(name)?))?;
                variant.codings = Some(if all == 0 { PLAIN } else { all });
            } else if name.eq_ignore_ascii_case(b"referer") {
                variant.referer = Some(accepts.referer);
            } else if name.eq_ignore_ascii_case(b"origin") {
                variant.origin = Some(accepts.origin);
            } else {
                return None;
            }
        }
        (variant != Self::default()).then_some(variant)
    }

    /// Whether the variant matches every request.
    pub(super) fn is_for_all(self) -> bool {
        self == Self::default()
    }

    /// Whether the variant depends on `Origin`.
    pub(super) fn has_origin(self) -> bool {
        self.origin.is_some()
    }

    /// Whether the variant matches this request.
    pub(super) fn matches(self, accepts: Option<Accepts>) -> bool {
        let Some(accepts) = accepts else { return self.is_for_all() };
        self.codings.is_none_or(|codings| codings & !accepts.codings == 0)
            && self.referer.is_none_or(|referer| referer == accepts.referer)
            && self.origin.is_none_or(|origin| origin == accepts.origin)
    }

    /// The variant as `show cache` prints it.
    pub(super) fn number(self) -> u64 {
        let [referer, origin] = [self.referer, self.origin]
            .map(|key| key.map_or(0, |it| u32::from_be_bytes([it[0], it[1], it[2], it[3]])));
        u64::from(self.codings.unwrap_or(0)) << 32 | u64::from(referer ^ origin.rotate_left(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(mut head: Head, headers: &[(&str, &str)]) -> Head {
        headers.iter().for_each(|(name, value)| head.add(name.as_bytes(), value.as_bytes()));
        head
    }

    fn accepts(headers: &[(&str, &str)]) -> Option<Accepts> {
        Some(Accepts::of(&head(Head::request(b"GET", b"/", http::Version::Http11), headers)))
    }

    fn variant(headers: &[(&str, &str)]) -> Option<Variant> {
        let response = head(Head::response(200, b"OK", http::Version::Http11), headers);
        Variant::of(&response, accepts(&[("referer", "here")]))
    }

    #[test]
    fn clients_get_only_codings_that_they_accept() {
        let variant_for =
            |coding| variant(&[("vary", "Accept-Encoding"), ("content-encoding", coding)]).unwrap();
        for (coding, accepted, fits) in [
            ("gzip", "GZIP;q=0.8", true),
            ("gzip", "br, x-gzip", true),
            ("gzip", "br", false),
            ("gzip", "gzip;q=0", false),
            ("gzip", "gzip ; q=0.000", false),
            ("gzip", "*", true),
            ("gzip", "gzip;q=0, *", false),
            ("gzip", "br, *;q=0", false),
            ("gzip", "", false),
            ("gzip, br", "gzip", false),
            ("gzip, br", "br, gzip", true),
            ("identity", "gzip", true),
            ("identity", "gzip, identity;q=0", false),
            ("identity", "gzip, *;q=0", false),
        ] {
            let client = accepts(&[("accept-encoding", accepted)]);
            assert_eq!(variant_for(coding).matches(client), fits, "{coding} for '{accepted}'");
        }
        assert!(variant_for("gzip").matches(accepts(&[])));
        assert!(!variant_for("gzip").matches(None));
    }

    #[test]
    fn a_response_with_unsupported_vary_is_not_stored() {
        let vary = |value| variant(&[("vary", value)]);
        assert_eq!(["*", "", "cookie", "referer, x"].map(vary), [None; 4]);
        assert_eq!(variant(&[("vary", "accept-encoding"), ("content-encoding", "odd")]), None);
        let here = vary("referer, accept-encoding").unwrap();
        assert!(here.matches(accepts(&[("referer", "here")])));
        assert!(!here.matches(accepts(&[("referer", "there")])));
        assert!(variant(&[]).unwrap().is_for_all());
    }
}
