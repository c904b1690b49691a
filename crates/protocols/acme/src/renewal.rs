//! When a certificate is due: in the window that its CA suggests (RFC 9773), or else at a fixed
//! share of its lifetime, as Let's Encrypt's integration guide recommends.

use std::ops::Range;
use std::time::Duration;

use aws_lc_rs::digest;

use crate::failure::{Failure, one_line};
use crate::message::{Request, Response, timestamp};
use crate::{DAY, base64url};

/// The step that failures of a renewal information request name.
pub const STEP: &str = "fetching renewal information";

/// What renewal needs to know about an issued certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaf {
    /// The start of its validity.
    pub not_before: i64,
    /// The end of its validity.
    pub not_after: i64,
    /// Its identifier (RFC 9773, section 4.1). `None`: it has no authority key identifier.
    pub id: Option<String>,
    /// Its position in a renewal window, in 65,536ths. It comes from the certificate's digest, so
    /// it differs between nodes and survives restarts.
    pub(crate) jitter: u16,
}

impl Leaf {
    /// Reads the first certificate of a PEM file.
    pub fn from_pem(pem: &[u8]) -> Option<Self> {
        let der = x509::from_pem(pem)?;
        let certificate = x509::Certificate::parse(&der)?;
        let serial = base64url(certificate.serial);
        let digest = digest::digest(&digest::SHA256, &der);
        Some(Self {
            not_before: x509::seconds(certificate.not_before)?,
            not_after: x509::seconds(certificate.not_after)?,
            id: certificate.issuer_key_id().map(|key| format!("{}.{serial}", base64url(key))),
            jitter: u16::from_be_bytes(*digest.as_ref().first_chunk()?),
        })
    }

    /// The renewal time without renewal information: when a third of the lifetime is left, or half
    /// of a lifetime under ten days. Jitter makes it earlier by up to 1% of the lifetime.
    pub fn default_renewal(&self) -> i64 {
        let end = self.not_after - self.margin();
        self.select(&(end - self.lifetime() / 100..end))
    }

    /// The renewal time in a suggested window. Half of the usual margin always remains for retries.
    pub(crate) fn renewal_in(&self, window: &Range<i64>) -> i64 {
        self.select(window).min(self.not_after - self.margin() / 2)
    }

    fn lifetime(&self) -> i64 {
        (self.not_after - self.not_before).max(0)
    }

    fn margin(&self) -> i64 {
        self.lifetime() / if self.lifetime() < 10 * DAY { 2 } else { 3 }
    }

    fn select(&self, window: &Range<i64>) -> i64 {
        window.start + (window.end - window.start) * i64::from(self.jitter) / 65_536
    }
}

/// A CA's advice on when to renew a certificate (RFC 9773, section 4.2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenewalInfo {
    /// The suggested window.
    pub(crate) window: Range<i64>,
    /// A page that explains the window, such as the notice of a mass revocation.
    pub explanation_url: Option<String>,
    /// When the CA wants the next request.
    pub(crate) retry_after: Option<Duration>,
}

impl RenewalInfo {
    /// The request for the certificate `id`, given the response to a request for the directory.
    /// `None`: the CA offers no renewal information.
    ///
    /// # Errors
    /// The directory request failed.
    pub fn request(directory: &Response, id: &str) -> Result<Option<Request>, Failure> {
        if !directory.is_success() {
            return Err(Failure::from_response(STEP, directory));
        }
        let request = |url: &str| Request::get(&format!("{}/{id}", url.trim_end_matches('/')));
        Ok(directory.json()["renewalInfo"].as_str().map(request))
    }

    /// Reads the response to [`Self::request`].
    ///
    /// # Errors
    /// The request failed, or the window is missing or empty.
    pub fn parse(response: &Response) -> Result<Self, Failure> {
        if !response.is_success() {
            return Err(Failure::from_response(STEP, response));
        }
        let body = response.json();
        let [start, end] = ["start", "end"].map(|name| timestamp(&body["suggestedWindow"][name]));
        let window = start.zip(end).map(|(start, end)| start..end).filter(|it| !it.is_empty());
        Ok(Self {
            window: window.ok_or_else(|| Failure::refused(STEP, "invalid 'suggestedWindow'"))?,
            explanation_url: body["explanationURL"].as_str().map(one_line),
            retry_after: response.retry_after,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use x509::issue::Extension;

    use super::*;
    use crate::HOUR;
    use crate::certificate::self_signed;
    use crate::key::{Curve, Key, KeyKind};

    fn leaf(lifetime: i64, jitter: u16) -> Leaf {
        Leaf { not_before: 0, not_after: lifetime, id: None, jitter }
    }

    fn response(status: u16, body: &Value) -> Response {
        Response { status, body: body.to_string().into_bytes(), ..Response::default() }
    }

    #[test]
    fn renewal_leaves_a_third_or_half_of_a_short_lifetime() {
        for (lifetime, earliest, latest) in [
            (90 * DAY, 60 * DAY - 77_760, 60 * DAY - 2),
            (10 * DAY, 160 * HOUR - 8640, 160 * HOUR - 1),
            (10 * DAY - 2, 5 * DAY - 8640, 5 * DAY - 2),
            (160 * HOUR, 80 * HOUR - 5760, 80 * HOUR - 1),
            (-5, -5, -5),
        ] {
            let times = [0, u16::MAX].map(|jitter| leaf(lifetime, jitter).default_renewal());
            assert_eq!(times, [earliest, latest], "{lifetime}");
        }
    }

    #[test]
    fn a_window_applies_until_half_of_the_margin_is_left() {
        let leaf = leaf(90 * DAY, 0x4000);
        assert_eq!(leaf.renewal_in(&(10 * DAY..14 * DAY)), 11 * DAY);
        assert_eq!(leaf.renewal_in(&(70 * DAY..74 * DAY)), 71 * DAY);
        assert_eq!(leaf.renewal_in(&(100 * DAY..104 * DAY)), 75 * DAY);
    }

    #[test]
    fn the_identifier_joins_the_issuer_key_and_the_serial_number() {
        let key = Key::generate(KeyKind::Ecdsa(Curve::P256)).unwrap();
        let id = |extensions: &[Extension<'_>]| {
            let der = self_signed(&key, &[], extensions, 0x6000_0000).unwrap();
            Leaf::from_pem(x509::pem::encode("CERTIFICATE", &der).as_bytes()).unwrap().id
        };
        // The serial number is 01 00 00 00 00 60 00 00 00.
        assert_eq!(id(&[Extension::AuthorityKeyId(&[0xfb, 0xff])]).unwrap(), "-_8.AQAAAABgAAAA");
        assert_eq!(id(&[]), None);
    }

    #[test]
    fn format_1_certificate_is_read() {
        let pem = include_bytes!("../../../../tests/fixtures/format-1/acme/site.pem");
        let leaf = Leaf::from_pem(pem).unwrap();
        assert_eq!(leaf.id.as_deref(), Some("peJaxVTc_Dv0pCmBdMmP4JxFWbQ.GNkq1odQSEo"));
        assert_eq!(
            (leaf.not_before, leaf.not_after, leaf.jitter),
            (1_799_158_416, 1_956_924_815, 18_069)
        );
    }

    #[test]
    fn the_directory_names_the_url() {
        let request = |status, body| RenewalInfo::request(&response(status, &body), "a.b");
        for url in ["https://ca/ari", "https://ca/ari/"] {
            let expected = Request::get("https://ca/ari/a.b");
            assert_eq!(request(200, json!({ "renewalInfo": url })), Ok(Some(expected)));
        }
        assert_eq!(request(200, json!({})), Ok(None));
        assert!(request(503, json!({})).unwrap_err().is_temporary());
    }

    #[test]
    fn a_window_has_two_timestamps_in_order() {
        let parse = |start: &str, end: &str| {
            let body = json!({ "suggestedWindow": { "start": start, "end": end },
                "explanationURL": "https://ca/why" });
            RenewalInfo::parse(&response(200, &body))
        };
        let info = parse("1970-01-02T00:00:00.75Z", "1970-01-03T02:00:00+02:00").unwrap();
        assert_eq!(info.window, DAY..2 * DAY);
        assert_eq!(info.explanation_url.as_deref(), Some("https://ca/why"));
        for end in ["1970-01-02T00:00:00Z", "1970-01-01T00:00:00Z", "tomorrow"] {
            let failure = parse("1970-01-02T00:00:00Z", end).unwrap_err();
            assert_eq!(failure, Failure::refused(STEP, "invalid 'suggestedWindow'"));
        }
    }
}
