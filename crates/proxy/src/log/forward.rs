//! `log-forward`: takes the log lines of others, from datagrams and streams, and sends them on.

use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use haproxy_cfg::model::bind::{Bind, Endpoint};
use haproxy_cfg::model::log::{LineFormat, Target};
use haproxy_cfg::model::section::LogForward;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Semaphore, mpsc};

use super::{Logger, level, line};
use crate::api::Running;
use crate::buffer::Buffer;
use crate::listen::Listener;
use crate::proxy_protocol;
use crate::state::Process;
use crate::stream::{Socket, Stream};
use crate::tls::{self, Acceptor};

/// The longest line that is taken from a stream.
const LONGEST: usize = 65536;

/// Serves one socket of a section, as long as it is polled. Call it on a `LocalSet` or its like.
/// `bind`: the line of the socket. Its clients go on without it, and each has a copy of `alive` until it ends.
///
/// # Errors
/// The socket cannot be used.
pub(crate) async fn serve(
    listener: Listener,
    running: Arc<dyn Running>,
    section: Arc<LogForward>,
    bind: Bind,
    alive: mpsc::Sender<()>,
) -> io::Result<()> {
    let process = Arc::clone(&running.world().process);
    let socket = listener.socket.try_clone()?;
    if matches!(listener.endpoint, Endpoint::Datagram(_)) {
        let socket = UdpSocket::from_std(socket.into())?;
        let mut room = vec![0; LONGEST];
        loop {
            // An error belongs to one datagram.
            if let Ok(length) = socket.recv(&mut room).await {
                process.logger.forward(&section.targets, &room[..length]);
            }
        }
    }
    let socket = std::net::TcpListener::from(socket);
    socket.set_nonblocking(true)?;
    let socket = TcpListener::from_std(socket)?;
    let tls = bind.tls.as_deref().map(Acceptor::new).transpose().map_err(io::Error::other)?;
    let (tls, proxied) = (tls.map(Arc::new), bind.accept_proxy);
    let room = Arc::new(Semaphore::new(section.connections as usize));
    loop {
        let Ok(permit) = Arc::clone(&room).acquire_owned().await else { return Ok(()) };
        let Ok((client, from)) = socket.accept().await else {
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (running, section, tls) = (Arc::clone(&running), Arc::clone(&section), tls.clone());
        let held = (permit, alive.clone(), process.logger.0.forwarding.enter(from));
        tokio::task::spawn_local(async move {
            // Who has gone has said everything.
            let _ = stream(client, &*running, &section, proxied, tls.as_deref()).await;
            drop(held);
        });
    }
}

/// No other process has a connection that brings lines. A soft stop waits for that; its own last until it ends.
pub(crate) fn is_idle(process: &Process) -> bool {
    process.logger.0.forwarding.are_among(&super::stream::OWN)
}

async fn stream(
    client: TcpStream,
    running: &dyn Running,
    section: &LogForward,
    proxied: bool,
    tls: Option<&Acceptor>,
) -> io::Result<()> {
    let patience = section.timeout.unwrap_or(Duration::MAX);
    let mut client = tokio::time::timeout(patience, greet(client.into(), proxied, tls)).await??;
    let (mut input, mut news) = (Vec::new(), Buffer::default());
    while tokio::time::timeout(patience, news.fill(&mut client)).await?? > 0 {
        input.extend_from_slice(news.bytes());
        news.clear();
        // A connection may last for months: its lines go where the file says now.
        let world = running.world();
        let now = world.config.forwards.iter().find(|it| it.name == section.name);
        let mut rest = &input[..];
        while let Some((message, after)) = first(rest) {
            world.logger().forward(&now.unwrap_or(section).targets, message);
            rest = after;
        }
        input.drain(..input.len() - rest.len());
        if input.len() > LONGEST {
            break;
        }
    }
    Ok(())
}

/// What comes before the lines: a PROXY header, then the handshake of TLS.
async fn greet(
    mut socket: Socket,
    mut proxied: bool,
    tls: Option<&Acceptor>,
) -> io::Result<Stream> {
    let mut input = Vec::new();
    while proxied {
        if socket.read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(header) =
            proxy_protocol::read(&input).map_err(|_| io::ErrorKind::InvalidData)?
        {
            socket.unread(&input[header.length..]);
            proxied = false;
        }
    }
    match tls {
        Some(acceptor) => Ok(tls::accept(acceptor, socket).await?.0),
        None => Ok(Stream::Plain(socket)),
    }
}

/// The first message of a stream and what follows it: `LENGTH MESSAGE`, or up to an end of line
/// (RFC 6587). `None`: it is not complete.
fn first(input: &[u8]) -> Option<(&[u8], &[u8])> {
    if input.first().is_some_and(u8::is_ascii_digit) {
        let space = input.iter().position(|&byte| byte == b' ')?;
        let length: usize = std::str::from_utf8(&input[..space]).ok()?.parse().ok()?;
        return input[space + 1..].split_at_checked(length);
    }
    let end = input.iter().position(|&byte| byte == b'\n')?;
    Some((&input[..end], &input[end + 1..]))
}

/// A line of somebody else. What it does not say is empty.
#[derive(Debug, Default, PartialEq, Eq)]
struct Message<'a> {
    priority: Option<u8>,
    host: &'a str,
    tag: &'a str,
    process: &'a str,
    text: &'a str,
    /// It came in the newer form (RFC 5424), but without structured data: the older one says as much.
    plain: bool,
}

impl<'a> Message<'a> {
    fn read(line: &'a str) -> Self {
        let mut found = Self { text: line, ..Self::default() };
        let Some((priority, rest)) = line.strip_prefix('<').and_then(|it| it.split_once('>'))
        else {
            return found;
        };
        found.priority = priority.parse().ok();
        found.text = rest;
        let told = |word: &'a str| if word == "-" { "" } else { word };
        if let Some(rest) = rest.strip_prefix("1 ") {
            // Time, host, program, process, kind; then structured data.
            let words: Vec<&str> = rest.splitn(6, ' ').collect();
            if let [_, host, tag, process, _, text] = words[..] {
                (found.host, found.tag, found.process) = (told(host), told(tag), told(process));
                let end =
                    if text.starts_with('[') { text.find("] ").map(|at| at + 1) } else { None };
                let end = end.or_else(|| text.find(' ')).unwrap_or(text.len());
                found.text = text[end..].trim_start();
                found.plain = !text.starts_with('[');
            }
            return found;
        }
        // `Dec 17 09:57:46 [host ]tag[pid]: `
        let has_time =
            rest.get(..16).is_some_and(|it| it.ends_with(' ') && it.as_bytes()[9] == b':');
        let after_time = if has_time { &rest[16..] } else { rest };
        let Some((head, text)) = after_time.split_once(": ") else {
            found.text = after_time;
            return found;
        };
        let (host, tag) = head.rsplit_once(' ').unwrap_or(("", head));
        let (tag, process) = tag.trim_end_matches(']').split_once('[').unwrap_or((tag, ""));
        Self { host, tag, process, text, ..found }
    }
}

impl Logger {
    /// Sends a line of somebody else on: as it came, or in the format that a target wants.
    fn forward(&self, targets: &[Target], message: &[u8]) {
        let text = String::from_utf8_lossy(message);
        let text = text.trim_end_matches(['\n', '\r', '\0']);
        let message = Message::read(text);
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        for target in targets.iter().filter(|target| self.is_sampled(target)) {
            let priority = message.priority.unwrap_or(target.facility * 8 + level::INFO);
            if priority % 8 > target.level {
                continue;
            }
            let priority = priority / 8 * 8 + (priority % 8).max(target.least_level);
            let mut line = match target.format {
                LineFormat::Usual | LineFormat::Local
                    if message.priority.is_some() && !message.plain =>
                {
                    let rest = text.split_once('>').map_or(text, |(_, rest)| rest);
                    format!("<{priority}>{rest}")
                }
                LineFormat::Usual | LineFormat::Local if !message.host.is_empty() => {
                    line::of_others(LineFormat::Rfc3164, priority, now, &message.parts())
                        + message.text
                }
                format => line::of_others(format, priority, now, &message.parts()) + message.text,
            };
            line.truncate(line.floor_char_boundary(target.length));
            line.push('\n');
            self.send(&target.sink, line.as_bytes());
        }
    }
}

impl Message<'_> {
    fn parts(&self) -> [&str; 3] {
        [self.host, self.tag, self.process]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_has_lengths_or_ends_of_line() {
        assert_eq!(first(b"5 a\nbcdrest"), Some((&b"a\nbcd"[..], &b"rest"[..])));
        assert_eq!(first(b"<14>a\n"), Some((&b"<14>a"[..], &b""[..])));
        assert_eq!(first(b"10 short"), None);
        assert_eq!(first(b"<14>a"), None);
    }

    #[test]
    fn both_forms_of_syslog_are_understood() {
        let priority = Some(14);
        let all =
            Message { priority, host: "h", tag: "p", process: "7", text: "a: b", plain: false };
        assert_eq!(Message::read("<14>Dec 17 09:57:46 h p[7]: a: b"), all);
        assert_eq!(Message::read("<14>1 2026-12-17T09:57:46Z h p 7 - [x y=\"z\"] a: b"), all);
        let plain = Message { plain: true, ..all };
        assert_eq!(Message::read("<14>1 2026-12-17T09:57:46Z h p 7 - - a: b"), plain);
        let plain = Message { priority: Some(14), text: "just text", ..Message::default() };
        assert_eq!(Message::read("<14>just text"), plain);
        assert_eq!(Message::read("text"), Message { text: "text", ..Message::default() });
    }
}
