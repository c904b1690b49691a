//! Sends the requests of an ACME order to its CA.

use std::time::Duration;

use acme::{Request, Response};
use haproxy_cfg::model::Config;
use haproxy_cfg::model::acme::Ca;
use haproxy_cfg::model::url::Url;

use crate::http_client::{self, HttpClient};

/// The timeout for a request and its response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A client for one CA.
pub(super) struct Client(HttpClient);

impl Client {
    /// The CA's own certificate is verified according to `httpclient.ssl.verify` and `httpclient.ssl.ca-file`.
    pub(super) fn new(config: &Config, ca: &Ca) -> Result<Self, String> {
        let host = Url::parse(&ca.directory).map(|url| url.host).unwrap_or_default();
        let client = HttpClient::new(config, &host, ca.address);
        client.connector()?;
        Ok(Self(client))
    }

    /// Sends a request.
    ///
    /// # Errors
    /// No response was received.
    pub(super) async fn send(&self, request: &Request) -> Result<Response, String> {
        let url = Url::parse(&request.url);
        let url = url.ok_or_else(|| format!("'{}' is not an HTTP or HTTPS URL", request.url))?;
        let mut head = http_client::request_head(request.method, &url);
        head.add(b"accept", b"application/json, application/pem-certificate-chain, */*;q=0.1");
        if request.method == "POST" {
            head.add(b"content-type", b"application/jose+json");
        }
        let sent = self.0.send(&url, head, &request.body, REQUEST_TIMEOUT).await;
        let (head, body) = sent.map_err(|error| format!("{}: {error}", url.authority))?;
        let header =
            |name: &[u8]| head.get(name).map(|value| String::from_utf8_lossy(value).into_owned());
        Ok(Response {
            status: head.status(),
            nonce: header(b"replay-nonce"),
            location: header(b"location"),
            retry_after: http_client::retry_after(&head),
            body,
        })
    }
}
