//! One webhook request: connects, sends an event, and classifies the response.

use std::fmt::Write as _;
use std::os::fd::{AsFd as _, OwnedFd};
use std::time::Duration;

use http::Head;
use http::h1::tolerant;
use probe::Target;
use sorting::Arrange as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::time::timeout;

use super::{Common, Post, Queue, WebhookConfig, sign};
use crate::retry::RESOLVE_TIMEOUT;
use crate::webhook::settings::{Url, Webhooks};

/// Maximum length of an answer's head in bytes.
const HEAD: usize = 16 << 10;
/// Maximum time for connecting and for the handshake, each.
const STEP: Duration = Duration::from_secs(5);

/// Why an event was not delivered.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// The server will never take it.
    Refused(String),
    /// Another attempt may succeed, perhaps not before this time.
    Later(String, Option<Duration>),
}

fn later(why: impl ToString) -> Failure {
    Failure::Later(why.to_string(), None)
}

/// Sends an event to the first address that can be reached. Each step has its own time: with one limit for all, each
/// attempt would end at the same dead name server or addresses.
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
        let turn = queue.tried.borrow().iter().position(|it| it == address);
        (Some(*address) != last_good, turn)
    });
    let mut failure = later("its name resolves to no address");
    for address in addresses {
        queue.tried.borrow_mut().retain(|it| *it != address);
        queue.tried.borrow_mut().push(address);
        let target = Target { timeout: STEP, ..Target::new(address) };
        let stream = match probe::connect_tcp(&target).await {
            Ok(stream) => stream,
            Err(error) => {
                failure = later(error);
                continue;
            }
        };
        let socket = stream.as_fd().try_clone_to_owned().map_err(later)?;
        let answered = if url.is_secure {
            let secure = tls::Settings {
                verify: true,
                sni: true,
                ca: settings.ca.clone(),
                ..tls::Settings::default()
            };
            let name = Some(url.host.as_str()).filter(|host| !host.contains(':'));
            let session =
                probe::tls::handshake(&common.clients, &secure, name, address.ip(), stream, STEP);
            let stream = session.await.map_err(later)?;
            timeout(retry.attempt, exchange(stream, &socket, &request)).await
        } else {
            timeout(retry.attempt, exchange(stream, &socket, &request)).await
        };
        answered.map_err(|_| later("it did not respond in time"))??;
        queue.last_good.set(Some(address));
        return Ok(());
    }
    Err(failure)
}

/// The whole request. Without a readable secret nothing is sent: servers would refuse it.
fn request(settings: &Webhooks, url: &Url, post: &Post) -> Result<Vec<u8>, Failure> {
    let at = sys::clock::unix_now().as_secs();
    let mut head = format!(
        "POST {} HTTP/1.1\r\nhost: {}\r\nuser-agent: standfast/{}\r\n\
         content-type: application/json\r\ncontent-length: {}\r\nconnection: close\r\n\
         webhook-id: {}\r\nwebhook-timestamp: {at}\r\n",
        url.path,
        url.authority(),
        env!("CARGO_PKG_VERSION"),
        post.body.len(),
        post.id,
    );
    if let Some(path) = &settings.secret {
        let named =
            |why: &dyn std::fmt::Display| later(format!("the file of webhook_secret: {why}"));
        let secret = sys::fsafe::read_text(path).map_err(|error| named(&error))?;
        let secret = String::from_utf8(secret).map_err(|error| named(&error))?;
        let signature = sign::signature(&secret, post, at).map_err(|why| named(&why))?;
        let _ = write!(head, "webhook-signature: {signature}\r\n");
    }
    head.push_str("\r\n");
    let mut request = head.into_bytes();
    request.extend_from_slice(&post.body);
    Ok(request)
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    socket: &OwnedFd,
    request: &[u8],
) -> Result<(), Failure> {
    sys::closing::by_reset(socket);
    stream.write_all(request).await.map_err(later)?;
    stream.flush().await.map_err(later)?;
    let (mut answer, mut head) = (Vec::new(), Head::default());
    loop {
        match tolerant::parse_response(&answer, &mut head) {
            // An informational response: the final one follows.
            Some(length) if head.status() / 100 == 1 => {
                answer.drain(..length);
                continue;
            }
            None if answer.len() < HEAD => {}
            _ => break,
        }
        match stream.read_buf(&mut answer).await {
            Ok(0) => break,
            Ok(_) => {}
            // A server that has answered may close the connection in any way.
            Err(_) if !answer.is_empty() => break,
            Err(error) => return Err(later(error)),
        }
    }
    sys::closing::in_order(socket);
    judge(&answer)
}

/// Classifies a response by its head, which may be incomplete.
fn judge(response: impl AsRef<[u8]>) -> Result<(), Failure> {
    let mut head = Head::default();
    tolerant::parse_response(response.as_ref(), &mut head);
    let status = head.status();
    if status == 0 || !response.as_ref().starts_with(b"HTTP/1.") {
        return Err(later("its response is not HTTP/1.1"));
    }
    match status {
        200..=299 => Ok(()),
        408 | 425 | 429 | 500.. => {
            let wanted =
                head.get(b"retry-after").and_then(|it| str::from_utf8(it).ok()?.parse().ok());
            Err(Failure::Later(format!("status {status}"), wanted.map(Duration::from_secs)))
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

    #[test]
    fn answers_are_judged_by_their_status() {
        assert_eq!(judge("HTTP/1.1 204 No Content\r\n\r\n"), Ok(()));
        assert_eq!(judge("HTTP/1.0 200\r\n"), Ok(()));
        assert_eq!(judge("HTTP/1.1 200 OK\nno colon\nContent-Length: x\n\n"), Ok(()));
        let status = |text: &str| judge(format!("HTTP/1.1 {text}\r\n\r\n")).unwrap_err();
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
            assert!(matches!(judge(text), Err(Failure::Later(..))), "{text}");
        }
    }
}
