//! The line protocol of the runtime API: one line per connection, or many after `prompt`; commands separated by `;`;
//! payloads after `<<`; an empty line after each response.

use std::borrow::Cow;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use haproxy_cfg::Change;
use haproxy_cfg::model::bind::{Bind, Level};
use proxy_core::filters::script;
use proxy_core::state::StopBlocker;
use sample::raw;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::mpsc;

use super::prompt::Prompt;
use super::wait::Wait;
use super::{backend, command, dynamic, handover, server, show};
use crate::running::Running;

/// The maximum length of a command, in bytes.
const MAX_LINE: usize = 64 << 10;
/// The default of `tune.cli.max-payload-size`.
const MAX_PAYLOAD: usize = 64 << 20;
/// A payload of this size, such as a certificate, is accepted however short memory is.
const MIN_PAYLOAD: usize = 64 << 10;
const PAYLOAD_TOO_BIG: &str = "The payload is too big. Please change 'tune.cli.max-payload-size' in the \
    configuration to use a bigger payload.\n";
/// Bytes that are read at once.
const READ_SIZE: usize = 16 << 10;
/// A client that is silent for this long after a `;` is assumed to be waiting for its responses.
const SEMICOLON_TIMEOUT: Duration = Duration::from_millis(200);

/// A client's connection.
pub(super) enum Client {
    Unix(UnixStream),
    Tcp(TcpStream),
}

/// The settings and state of one API connection.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) level: Level,
    /// For a script, the `Generation::loaded` of its configuration.
    pub(super) script: Option<u64>,
    /// `prompt`
    pub(super) prompt: Prompt,
    /// `wait`: the condition to await before responding.
    pub(super) wait: Option<Wait>,
    /// `quit`
    pub(super) quit: bool,
    /// `set timeout cli`
    pub(super) timeout: Duration,
    /// `set severity-output`
    pub(super) severity: Severity,
    /// `expert-mode on`
    pub(super) expert: bool,
    /// `experimental-mode on`
    pub(super) experimental: bool,
    /// No empty line follows the current response, as in HAProxy.
    pub(super) omit_blank_line: bool,
    /// The id of the generation created by the first reload since the client connected.
    pub(super) replaced: Arc<OnceLock<u64>>,
}

impl Session {
    /// The initial state of a connection.
    pub(super) fn new(level: Level, timeout: Duration) -> Self {
        Self {
            level,
            script: None,
            prompt: Prompt::default(),
            wait: None,
            quit: false,
            timeout,
            severity: Severity::None,
            expert: false,
            experimental: false,
            omit_blank_line: false,
            replaced: Arc::default(),
        }
    }
}

/// `severity-output`: how responses show their severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Severity {
    #[default]
    None,
    /// `[3]: `
    Number,
    /// `[err]: `
    Word,
}

impl Severity {
    pub(super) fn from_word(word: &str) -> Option<Self> {
        Some(match word {
            "none" => Self::None,
            "number" => Self::Number,
            "string" => Self::Word,
            _ => return None,
        })
    }

    /// Prefixes a response with its syslog severity. Data has none.
    pub(super) fn prefix(self, level: Option<u8>, text: String) -> String {
        let Some(number) = level.filter(|_| !text.is_empty()) else { return text };
        let word = match number {
            3 => "err",
            4 => "warning",
            5 => "notice",
            _ => "info",
        };
        match self {
            Self::None => text,
            Self::Number => format!("[{number}]: {text}"),
            Self::Word => format!("[{word}]: {text}"),
        }
    }
}

/// Serves a client until either side ends the session. A soft stop waits for that, except for a client that is idle at
/// the prompt or follows a ring, which may last forever.
pub(super) async fn serve_client(
    client: Client,
    awaited: StopBlocker,
    bind: &Bind,
    proxy: &dyn Running,
) -> io::Result<()> {
    let timeout = proxy.generation().config.global.api_timeout.unwrap_or(Duration::from_secs(10));
    let word = bind.severity.as_deref().unwrap_or_default();
    let severity = Severity::from_word(word).unwrap_or_default();
    let replaced = Arc::clone(&proxy.generation().replaced_by);
    let session = Session { severity, replaced, ..Session::new(bind.level, timeout) };
    match client {
        Client::Unix(mut stream) => {
            let mut input = Input::default();
            let line = input.commands(&mut stream, timeout).await?;
            if line.as_deref() == Some("_getsocks") && bind.expose_listeners {
                return handover::send_listeners(stream, proxy).await;
            }
            command_loop(&mut stream, input, line, session, Some(awaited), bind, proxy).await
        }
        Client::Tcp(mut stream) => {
            let mut input = Input::default();
            let line = input.commands(&mut stream, timeout).await?;
            command_loop(&mut stream, input, line, session, Some(awaited), bind, proxy).await
        }
    }
}

async fn command_loop<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    mut input: Input,
    mut next: Option<String>,
    mut session: Session,
    mut awaited: Option<StopBlocker>,
    bind: &Bind,
    proxy: &dyn Running,
) -> io::Result<()> {
    // Responses that are not sent yet.
    let mut output = Vec::new();
    'lines: while let Some(line) = next.take().filter(|line| !is_http(line)) {
        // A prompt outlasts reloads, and its commands apply to the new configuration.
        if session.prompt.is_interactive {
            let Some(level) = current_level(bind, proxy) else { break };
            session.level = session.level.min(level);
        }
        awaited.get_or_insert_with(|| StopBlocker::new(&proxy.generation().process));
        // A payload belongs to the last command of its line.
        let (commands, payload) = match with_payload(&line) {
            Some((commands, end)) => {
                let limit = max_payload(&proxy.generation().config.global);
                // The input and the payload each grow by doubling, and a line is copied once more.
                let room = (proxy_io::memory::room() / 6).max(MIN_PAYLOAD);
                let Some(payload) = input.payload(stream, end, limit.min(room), &session).await?
                else {
                    // The rest of the payload must not run as commands.
                    let text =
                        if room < limit { super::pattern::OUT_OF_MEMORY } else { PAYLOAD_TOO_BIG };
                    let text = session.severity.prefix(Some(3), text.to_owned());
                    write(stream, text.as_bytes(), session.timeout).await?;
                    break;
                };
                (commands.to_owned(), Some(payload))
            }
            None => (line, None),
        };
        let mut commands = split(&commands, [';']).peekable();
        while let Some(one) = commands.next() {
            // Keep trailing spaces: they may be escaped.
            let one = one.trim_matches('\r');
            let words: Vec<_> = split(one, [' ', '\t']).filter(|word| !word.is_empty()).collect();
            let words: Vec<_> = words.iter().map(|word| unescape(word)).collect();
            let payload = if commands.peek().is_none() { payload.as_deref() } else { None };
            let verb = words.first().map_or("", String::as_str);
            let script = script::command::find(&proxy.generation(), &words);
            // Earlier responses are not held back while a command waits.
            if matches!(verb, "show" | "wait" | "quit") || script.is_some() {
                flush(stream, &mut output, session.timeout).await?;
            }
            if matches!(verb, "show" | "dump") || deletes_busy_object(&words, proxy) {
                sync_threads(proxy).await;
            }
            // A client that follows a ring or waits must not keep alive a configuration that a reload replaces in the
            // meantime.
            let mut response = match words.as_slice() {
                [] if session.prompt.is_interactive => String::new(),
                words if is_follow_command(one) && session.level >= Level::Operator => {
                    awaited = None;
                    let process = Arc::clone(&proxy.generation().process);
                    show::follow(stream, &process.logger, words, session.timeout).await?;
                    String::new()
                }
                words if let Some(name) = script => {
                    script::command::run(&proxy.generation(), &name, words).await
                }
                words => escape_controls(command::run(words, payload, &mut session, proxy)),
            };
            // Each thread uses the old certificates until it has read the new ones from its command queue.
            if matches!(verb, "add" | "commit" | "del" | "set")
                && words.get(1).is_some_and(|word| word == "ssl")
            {
                sync_threads(proxy).await;
            }
            if let Some(wait) = session.wait.take() {
                response = wait.run(&mut session, proxy).await;
            }
            if session.quit {
                break 'lines;
            }
            if !response.is_empty() && !response.ends_with('\n') {
                response.push('\n');
            }
            if !std::mem::take(&mut session.omit_blank_line) {
                response.push('\n');
            }
            // Send the prompt in the same write: some clients treat a trailing empty line as the end of the output.
            let version = proxy.generation().config.global.version;
            let is_prompt_due = commands.peek().is_none() || !version.has(Change::PromptPerLine);
            if session.prompt.is_shown && is_prompt_due {
                response.extend(session.prompt.time(proxy_io::clock::start().elapsed()));
                response.push_str("> ");
            }
            let response = raw::show(response.as_bytes());
            if matches!(verb, "show" | "wait") {
                // A client that disconnects during these writes needs no further responses.
                write(stream, &response, session.timeout).await?;
            } else {
                output.extend_from_slice(&response);
                if commands.peek().is_none() || output.len() >= READ_SIZE {
                    flush(stream, &mut output, session.timeout).await?;
                }
            }
        }
        // Without a prompt, only lines that arrived with the first one are run.
        if !session.prompt.is_interactive && !input.has_more(stream).await {
            break;
        }
        awaited.take_if(|_| session.prompt.is_interactive && input.bytes.is_empty());
        next = input.commands(stream, session.timeout).await?;
    }
    drop(awaited);
    // Drain the input: unread data would make the close a reset and truncate the response.
    stream.shutdown().await?;
    let mut rest = [0; 4096];
    let drain = async { while stream.read(&mut rest).await.is_ok_and(|length| length > 0) {} };
    // Give up on a client that neither reads nor closes.
    let _ = tokio::time::timeout(Duration::from_secs(1), drain).await;
    Ok(())
}

/// Escapes terminal control characters in a response. Clients and servers have chosen parts of it, such as the keys of
/// a map. NUL stays, because `show events -0` ends its lines with it.
pub(super) fn escape_controls(response: String) -> String {
    match sys::terminal::escaped(&response, &['\n', '\t', '\0']) {
        Cow::Borrowed(_) => response,
        Cow::Owned(escaped) => escaped,
    }
}

/// The maximum size of a payload, in bytes. As in HAProxy, one that fits in a buffer is always accepted.
fn max_payload(global: &haproxy_cfg::model::Global) -> usize {
    global.api_max_payload.unwrap_or(MAX_PAYLOAD).max(global.tune.buffer)
}

/// The level that the active configuration grants on the sockets of `bind`. `None`: it has none of these sockets.
fn current_level(bind: &Bind, proxy: &dyn Running) -> Option<Level> {
    // The master's clients have no `stats socket` line.
    if bind.endpoints.is_empty() {
        return Some(bind.level);
    }
    let is_there = |line: &&Bind| {
        line.network == bind.network && line.endpoints.iter().any(|it| bind.endpoints.contains(it))
    };
    proxy.generation().config.global.api.iter().filter(is_there).map(|line| line.level).max()
}

/// Whether this is `del server` or `del backend` for one that still has requests.
fn deletes_busy_object(words: &[String], proxy: &dyn Running) -> bool {
    let [verb, noun, name, ..] = words else { return false };
    match (verb.as_str(), noun.as_str()) {
        ("del", "server") => {
            server::find_in(&proxy.generation(), name).is_ok_and(|it| dynamic::has_requests(&it))
        }
        ("del", "backend") => {
            matches!(backend::removable(&proxy.generation(), name), Err(dynamic::Obstacle::Busy(_)))
        }
        _ => false,
    }
}

/// Sends and clears the collected responses. Scripts send commands and close, so a client that has left is no error.
async fn flush<S: AsyncWrite + Unpin>(
    stream: &mut S,
    output: &mut Vec<u8>,
    timeout: Duration,
) -> io::Result<()> {
    match write(stream, &std::mem::take(output), timeout).await {
        Err(error) if is_disconnect(&error) => Ok(()),
        written => written,
    }
}

fn is_disconnect(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

/// Waits briefly for the threads to finish their pending work. A thread counts a request after sending the response,
/// and a client that has the response must find it counted and its server free. A hung thread must not block the
/// operator.
async fn sync_threads(proxy: &dyn Running) {
    const TIMEOUT: Duration = Duration::from_millis(100);
    let (token, mut dropped) = mpsc::channel(1);
    proxy.sync_threads(token);
    let _ = tokio::time::timeout(TIMEOUT, dropped.recv()).await;
}

/// Whether a command streams output until the client sends something: `show events <ring> -w`.
pub fn is_follow_command(command: &str) -> bool {
    let mut words = command.split_ascii_whitespace();
    words.next() == Some("show")
        && words.next() == Some("events")
        && words.skip(1).any(|word| show::has_flag(word, 'w'))
}

/// Writes a response. The timeout applies to each write, so a slow reader is served.
pub(super) async fn write<S: AsyncWrite + Unpin>(
    stream: &mut S,
    mut text: &[u8],
    timeout: Duration,
) -> io::Result<()> {
    while !text.is_empty() {
        match tokio::time::timeout(timeout, stream.write(text)).await?? {
            0 => return Err(io::ErrorKind::WriteZero.into()),
            written => text = &text[written..],
        }
    }
    Ok(())
}

/// Whether a line starts an HTTP request. That ends the session: any web page can make a browser send one, and the
/// lines of its body would run as commands.
pub fn is_http(line: &str) -> bool {
    let method = line.split_once(" /").map_or("", |(method, _)| method);
    !method.is_empty() && method.bytes().all(|byte| byte.is_ascii_uppercase())
}

/// If a payload follows this line, returns the line's commands and the payload's terminator. `<<` inside a word is part
/// of that word.
pub fn with_payload(line: &str) -> Option<(&str, &str)> {
    let (commands, end) = line.rsplit_once("<<")?;
    let end = end.trim();
    let is_word = commands.ends_with([' ', '\t']) && !end.contains(' ');
    (end.is_empty() || is_word).then_some((commands, end))
}

/// Splits at unescaped separators.
pub fn split<const N: usize>(text: &str, separators: [char; N]) -> impl Iterator<Item = &str> {
    let mut escaped = false;
    text.split(move |c| {
        let is_separator = separators.contains(&c) && !escaped;
        escaped = c == '\\' && !escaped;
        is_separator
    })
}

/// The index of the last unescaped `;`.
pub fn last_separator(text: &[u8]) -> Option<usize> {
    let escapes = |at: usize| text[..at].iter().rev().take_while(|byte| **byte == b'\\').count();
    (0..text.len()).rfind(|at| text[*at] == b';' && escapes(*at) % 2 == 0)
}

/// Removes the escaping backslashes from a word.
fn unescape(word: &str) -> String {
    let mut out = String::with_capacity(word.len());
    let mut chars = word.chars();
    while let Some(c) = chars.next() {
        out.extend(if c == '\\' { chars.next() } else { Some(c) });
    }
    out
}

/// Buffered input from a client.
#[derive(Debug, Default)]
struct Input {
    bytes: Vec<u8>,
    ended: bool,
}

impl Input {
    /// Reads the next line of commands. A `;` also ends a command, so if a line is very long or stalls, this returns
    /// its complete commands.
    async fn commands<S: AsyncRead + Unpin>(
        &mut self,
        stream: &mut S,
        timeout: Duration,
    ) -> io::Result<Option<String>> {
        while !self.bytes.contains(&b'\n') {
            let is_long = self.bytes.len() > MAX_LINE;
            // Leave part of a long line in the buffer, to show that more will follow.
            let end = last_separator(&self.bytes[..self.bytes.len() - usize::from(is_long)]);
            if !self.ended && !is_long {
                let read_timeout = if end.is_some() { SEMICOLON_TIMEOUT } else { timeout };
                if let Ok(filled) = tokio::time::timeout(read_timeout, self.fill(stream)).await {
                    filled?;
                    continue;
                }
            }
            let Some(end) = end else {
                return if is_long { Err(io::ErrorKind::InvalidData.into()) } else { Ok(None) };
            };
            let whole: Vec<u8> = self.bytes.drain(..=end).collect();
            return Ok(Some(raw::hide(&whole[..end])));
        }
        Ok(self.take_line())
    }

    /// Removes the next complete line, and returns it without its terminator. A partial line is not a command: `…/s1` may
    /// be a prefix of `…/s10`.
    fn take_line(&mut self) -> Option<String> {
        let end = self.bytes.iter().position(|&byte| byte == b'\n')?;
        let line = raw::hide(&self.bytes[..end]);
        self.bytes.drain(..=end);
        Some(line.trim_end_matches('\r').to_owned())
    }

    /// Whether more input is available now. The last read may have ended exactly at the end of a line.
    async fn has_more<S: AsyncRead + Unpin>(&mut self, stream: &mut S) -> bool {
        if self.bytes.is_empty() {
            // Let the runtime poll its sockets first.
            tokio::task::yield_now().await;
            tokio::select! {
                biased;
                _ = self.fill(stream) => {}
                () = std::future::ready(()) => {}
            }
        }
        !self.bytes.is_empty()
    }

    /// Waits for more bytes, or for the end of input.
    async fn fill<S: AsyncRead + Unpin>(&mut self, stream: &mut S) -> io::Result<()> {
        self.bytes.reserve(READ_SIZE);
        self.ended = stream.read_buf(&mut self.bytes).await? == 0;
        Ok(())
    }

    /// Reads lines up to one that equals `end`. `None`: they exceed `limit` bytes. A truncated payload is an error.
    async fn payload<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        stream: &mut S,
        end: &str,
        limit: usize,
        session: &Session,
    ) -> io::Result<Option<String>> {
        let mut payload = String::new();
        loop {
            while let Some(line) = self.take_line() {
                if payload.len() + line.len() >= limit {
                    return Ok(None);
                }
                if line == end {
                    return Ok(Some(payload));
                }
                payload.push_str(&line);
                payload.push('\n');
            }
            if session.prompt.is_shown && self.bytes.is_empty() && !self.has_more(stream).await {
                write(stream, b"+ ", session.timeout).await?;
            }
            // Search each byte once: a line may be as long as the payload.
            let mut searched = 0;
            while !self.bytes[searched..].contains(&b'\n') {
                searched = self.bytes.len();
                if payload.len() + searched >= limit {
                    return Ok(None);
                }
                if self.ended {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                tokio::time::timeout(session.timeout, self.fill(stream)).await??;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_and_commands_are_split_at_unescaped_separators() {
        assert_eq!(split(r"a b;c\;d", [';']).collect::<Vec<_>>(), ["a b", r"c\;d"]);
        assert_eq!(split("a\\ b\tc", [' ', '\t']).map(unescape).collect::<Vec<_>>(), ["a b", "c"]);
        assert_eq!(unescape(r"\\x"), r"\x");
    }
}
