//! One webhook request: connects, sends an event, and classifies the response.

use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use http::h1::client;
use probe::Target;
use sorting::Arrange as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::{Common, Post, Queue, WebhookConfig, sign};
use crate::retry::RESOLVE_TIMEOUT;
use crate::webhook::settings::{Url, Webhooks};

/// Maximum length of a response head in bytes.
const MAX_HEAD: usize = 16 << 10;
/// Maximum time for connecting and for the handshake, each.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Why an event was not delivered.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The server will never accept it.
    Refused(String),
    /// Another attempt may succeed. The duration is from `Retry-After`.
    Later(String, Option<Duration>),
}

fn later(reason: impl ToString) -> Failure {
    Failure::Later(reason.to_string(), None)
}

/// Sends an event to the first address that can be reached. Each step has its own timeout: with a single one,
/// every attempt would time out at the same dead name server or addresses.
pub(super) async fn send(common: &Common, queue: &Queue, post: &Post) -> Result<(), Failure> {
    let WebhookConfig { settings, retry } = common.config.borrow().clone();
    let url = &queue.url;
    let request = request(&settings, url, post)?;
    let mut addresses =
        match timeout(RESOLVE_TIMEOUT, sys::blocking::look_up(&url.host, url.port)).await {
            Ok(Ok(addresses)) => addresses,
            Ok(Err(error)) => return Err(later(format!("cannot resolve its name: {error}"))),
            Err(_) => return Err(later("resolving its name timed out")),
        };
    let last_good = queue.last_good.take();
    queue.tried.borrow_mut().retain(|it| addresses.contains(it));
    addresses.arrange_by_key(|address| {
        let position = queue.tried.borrow().iter().position(|it| it == address);
        (Some(*address) != last_good, position)
    });
    let mut failure = later("its name resolves to no address");
    for address in addresses {
        queue.tried.borrow_mut().retain(|it| *it != address);
        queue.tried.borrow_mut().push(address);
        let target = Target { timeout: STEP_TIMEOUT, ..Target::new(address) };
        let stream = match probe::connect_tcp(&target).await {
            Ok(stream) => stream,
            Err(error) => {
                failure = later(error);
                continue;
            }
        };
        let socket = stream.as_fd().try_clone_to_owned().map_err(later)?;
        let result = if url.is_secure {
            let secure = tls::Settings {
                verify: true,
                sni: true,
                ca: settings.ca.clone(),
                ..tls::Settings::default()
            };
            let name = Some(url.host.as_str()).filter(|host| !host.contains(':'));
            let (clients, ip) = (&common.clients, address.ip());
            let session = probe::tls::handshake(clients, &secure, name, ip, stream, STEP_TIMEOUT);
            let stream = session.await.map_err(later)?;
            timeout(retry.attempt, exchange(stream, &socket, &request)).await
        } else {
            timeout(retry.attempt, exchange(stream, &socket, &request)).await
        };
        result.map_err(|_| later("it did not respond in time"))??;
        queue.last_good.set(Some(address));
        return Ok(());
    }
    Err(failure)
}

/// The whole request. Without a readable secret nothing is sent: servers would refuse it.
fn request(settings: &Webhooks, url: &Url, post: &Post) -> Result<Vec<u8>, Failure> {
    let at = sys::clock::unix_now().as_secs();
    let (host, timestamp) = (url.authority(), at.to_string());
    let mut headers = vec![
        ("host", &*host),
        ("user-agent", concat!("standfast/", env!("CARGO_PKG_VERSION"))),
        ("webhook-id", &post.id),
        ("webhook-timestamp", &timestamp),
    ];
    let signature;
    if let Some(path) = &settings.secret {
        let secret_error =
            |reason: &dyn std::fmt::Display| later(format!("the file of webhook_secret: {reason}"));
        let secret = sys::fsafe::read_text(path).map_err(|error| secret_error(&error))?;
        let secret = String::from_utf8(secret).map_err(|error| secret_error(&error))?;
        signature = sign::signature(&secret, post, at).map_err(|reason| secret_error(&reason))?;
        headers.push(("webhook-signature", &signature));
    }
    Ok(client::request("POST", &url.path, &headers, Some(&post.body)))
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    socket: &OwnedFd,
    request: &[u8],
) -> Result<(), Failure> {
    sys::closing::set_abortive(socket);
    stream.write_all(request).await.map_err(later)?;
    stream.flush().await.map_err(later)?;
    let (mut response, mut buffer) = (client::Response::head_only(), vec![0; 4096]);
    while !response.is_complete() && response.raw_head.len() < MAX_HEAD {
        match stream.read(&mut buffer).await {
            Ok(0) => break,
            Ok(length) => response.receive(&buffer[..length]).map_err(later)?,
            // A server that has responded may close the connection in any way.
            Err(_) if !response.raw_head.is_empty() => break,
            Err(error) => return Err(later(error)),
        }
    }
    sys::closing::set_graceful(socket);
    classify(&response)
}

/// Classifies a response by its head, which may be incomplete.
fn classify(response: &client::Response) -> Result<(), Failure> {
    let (head, status) = (&response.head, response.head.status());
    if status == 0 || !response.raw_head.starts_with(b"HTTP/1.") {
        return Err(later("its response is not HTTP/1.1"));
    }
    match status {
        200..=299 => Ok(()),
        408 | 425 | 429 | 500.. => {
            let delay =
                head.get(b"retry-after").and_then(|it| str::from_utf8(it).ok()?.parse().ok());
            Err(Failure::Later(format!("status {status}"), delay.map(Duration::from_secs)))
        }
        300..=399 => Err(Failure::Refused(format!(
            "status {status}: redirects are not followed, so configure the target URL{}",
            if head.has(b"location") { " from the Location header" } else { "" }
        ))),
        _ => Err(Failure::Refused(format!("status {status}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classify_text(text: impl AsRef<[u8]>) -> Result<(), Failure> {
        let mut response = client::Response::head_only();
        response.receive(text.as_ref()).unwrap();
        classify(&response)
    }

    #[test]
    fn responses_are_classified_by_their_status() {
        assert_eq!(classify_text("HTTP/1.1 204 No Content\r\n\r\n"), Ok(()));
        assert_eq!(classify_text("HTTP/1.0 200\r\n"), Ok(()));
        assert_eq!(classify_text("HTTP/1.1 200 OK\nno colon\nContent-Length: x\n\n"), Ok(()));
        let status = |text: &str| classify_text(format!("HTTP/1.1 {text}\r\n\r\n")).unwrap_err();
        for text in ["301 Moved", "400 Bad", "401 No", "404 Not Found", "410 Gone"] {
            assert!(matches!(status(text), Failure::Refused(_)), "{text}");
        }
        for text in ["429 Slow", "500 Oops", "503 Later"] {
            assert!(matches!(status(text), Failure::Later(_, None)), "{text}");
        }
        assert_eq!(
            status("503 Later\r\nRetry-After: 7"),
            Failure::Later("status 503".into(), Some(Duration::from_secs(7)))
        );
        for text in ["", "SSH-2.0", "HTTP/2 200", "HTTP/1.1 ok"] {
            assert!(matches!(classify_text(text), Err(Failure::Later(..))), "{text}");
        }
    }
}
