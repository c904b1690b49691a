//! `genhash`: prints the digest of a page, for `digest` of `HTTP_GET`.
//!
//! Options and output are those of Keepalived's program of that name, with three differences: a
//! failure exits with status 1 (Keepalived: 0), chunked pages are hashed without the chunk headers,
//! and a response ends where its headers say.

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use ::http::url::without_port;
use ::tls::{Clients, Settings};
use md5::{Digest, Md5};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use crate::connect::connect_tcp;
use crate::http::response::{Piece, Progress, Response};
use crate::http::{self, HttpFailure, Version};
use crate::outcome::{Cause, Failure};
use crate::target::Target;
use crate::tls::{self, cause};

const USAGE: &str = "\
Usage: genhash COMMAND [OPTIONS]
Commands:
   -s server-address -p port -u url
   -S -s server-address -p port -u url
   -h

Options:
Either long or short options are allowed.
   --use-ssl         -S       Connect with TLS. The certificate is not verified.
   --use-sni         -I       Send the virtual host (-V) as SNI.
   --server          -s       Address of the server.
   --port            -p       Port of the server.
   --url             -u       Path of the page.
   --use-virtualhost -V       Host header (default: the address).
   --verbose         -v       Also print headers, body and response time.
   --help            -h       Print this help.
   --fwmark          -m       Firewall mark for outgoing packets.
   --protocol        -P       HTTP version: '1.0', '1.0c', '1.1'.
                                1.0c means 1.0 with 'Connection: close'
   --timeout         -t       Timeout for each step in seconds (default: 5).
";

/// Runs a command line, given without the program's name. Returns the exit status: 0 if a digest
/// was printed, otherwise 1.
pub fn genhash(args: &[String], out: &mut dyn Write, err: &mut dyn Write) -> u8 {
    let result = match Options::parse(args) {
        Ok(Some(parsed)) => parsed.run(out).map_err(|error| format!("{error}\n")),
        Ok(None) => out.write_all(USAGE.as_bytes()).map_err(|error| format!("{error}\n")),
        Err(message) if message.is_empty() => Err(USAGE.to_owned()),
        Err(message) => Err(format!("{message}\n{USAGE}")),
    };
    match result {
        Ok(()) => 0,
        Err(text) => {
            // A closed stderr is ignored.
            let _ = err.write_all(text.as_bytes());
            1
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Failure(#[from] Failure),
    #[error(transparent)]
    Output(#[from] io::Error),
}

/// The parsed command line.
#[derive(Clone, Debug, PartialEq)]
struct Options {
    target: Target,
    url: String,
    virtualhost: Option<String>,
    tls: bool,
    sni: bool,
    verbose: bool,
    protocol: Version,
}

/// The options: long name, letter, whether it takes a value.
const OPTIONS: [(&str, char, bool); 11] = [
    ("use-ssl", 'S', false),
    ("use-sni", 'I', false),
    ("server", 's', true),
    ("port", 'p', true),
    ("url", 'u', true),
    ("use-virtualhost", 'V', true),
    ("verbose", 'v', false),
    ("help", 'h', false),
    ("fwmark", 'm', true),
    ("protocol", 'P', true),
    ("timeout", 't', true),
];

impl Options {
    /// `None` if help is requested.
    ///
    /// # Errors
    /// A message; empty if the usage text is enough.
    fn parse(args: &[String]) -> Result<Option<Self>, String> {
        let (mut server, mut port, mut url) = (None, None, None);
        let mut parsed = Self {
            target: Target::new(SocketAddr::from(([0, 0, 0, 0], 0))),
            url: String::new(),
            virtualhost: None,
            tls: false,
            sni: false,
            verbose: false,
            protocol: Version::V10,
        };
        let options = options(args)?;
        if options.iter().any(|(letter, _)| *letter == 'h') {
            return Ok(None);
        }
        for (letter, value) in options {
            let invalid = |what: &str| Err(format!("invalid {what} '{value}'"));
            match letter {
                'S' => parsed.tls = true,
                'I' => parsed.sni = true,
                'v' => parsed.verbose = true,
                's' => match value.parse::<IpAddr>() {
                    Ok(address) => server = Some(address),
                    Err(_) => return Err(format!("server should be an IP, not {value}")),
                },
                'p' => match value.parse::<u16>() {
                    Ok(number @ 1..) => port = Some(number),
                    _ => return invalid("port number"),
                },
                'u' => url = Some(value),
                'V' => parsed.virtualhost = Some(value),
                'm' => match value.parse::<u32>() {
                    Ok(mark) => parsed.target.mark = Some(mark).filter(|mark| *mark != 0),
                    Err(_) => return invalid("fwmark"),
                },
                't' => match value.parse::<u32>() {
                    Ok(seconds @ 1..) => {
                        parsed.target.timeout = Duration::from_secs(seconds.into());
                    }
                    _ => return invalid("timeout"),
                },
                'P' => {
                    parsed.protocol = match &*value {
                        "1.0" => Version::V10,
                        "1.0c" | "1.0C" => Version::V10Close,
                        "1.1" | "1.1c" | "1.1C" => Version::V11,
                        _ => return invalid("HTTP protocol version"),
                    };
                }
                _ => return Err(String::new()),
            }
        }
        let (Some(server), Some(port), Some(url)) = (server, port, url) else {
            return Err(String::new());
        };
        parsed.target.to = SocketAddr::new(server, port);
        parsed.url = url;
        Ok(Some(parsed))
    }

    fn run(&self, out: &mut dyn Write) -> Result<(), Error> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let started = Instant::now();
        let mut page =
            Page { out, digest: Md5::new(), verbose: self.verbose, has_body_title: false };
        runtime.block_on(self.fetch(&mut page))?;
        let digest: [u8; 16] = page.digest.finalize().into();
        let hex: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        if self.verbose {
            writeln!(out)?;
            title(out, "   HTML hash resulting   ")?;
            dump(out, &digest)?;
            title(out, "HTML hash final resulting")?;
        }
        writeln!(out, "{hex}")?;
        if self.verbose {
            let time = started.elapsed().as_micros();
            writeln!(out, "\nGlobal response time for [{}] = {time} usecs", self.url)?;
        }
        Ok(out.flush()?)
    }

    async fn fetch(&self, page: &mut Page<'_>) -> Result<(), Error> {
        let started = tokio::time::Instant::now();
        let to = self.target.to;
        let tcp = connect_tcp(&self.target).await?;
        let result = if self.tls {
            let settings = Settings { sni: self.sni, ..Settings::default() };
            let name = self.virtualhost.as_deref().map(without_port);
            let (clients, within) = (Clients::default(), self.target.timeout);
            match tls::handshake(&clients, &settings, name, to.ip(), tcp, within).await {
                Ok(stream) => self.exchange(stream, page).await,
                Err(cause) => Err(FetchError::Cause(cause)),
            }
        } else {
            self.exchange(tcp, page).await
        };
        result.map_err(|error| match error {
            FetchError::Cause(cause) => Error::Failure(Failure::new(cause, to, started.elapsed())),
            FetchError::Output(error) => Error::Output(error),
        })
    }

    async fn exchange(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        page: &mut Page<'_>,
    ) -> Result<(), FetchError> {
        let within = self.target.timeout;
        let to = self.target.to;
        let request = http::request(self.protocol, &self.url, self.virtualhost.as_deref(), to);
        let send = async {
            stream.write_all(&request).await?;
            stream.flush().await
        };
        match timeout(within, send).await {
            Ok(sent) => sent.map_err(|error| cause(&error))?,
            Err(_) => return Err(Cause::Timeout { within }.into()),
        }
        let mut response = Response::to(self.protocol);
        let mut buffer = vec![0; 16 * 1024];
        let malformed = |error| FetchError::Cause(HttpFailure::from(error).into());
        loop {
            let count = match timeout(within, stream.read(&mut buffer)).await {
                Ok(Ok(count)) => count,
                Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => 0,
                Ok(Err(error)) => return Err(cause(&error).into()),
                Err(_) if response.bytes_received() == 0 => {
                    return Err(Cause::Timeout { within }.into());
                }
                Err(_) => {
                    let bytes = response.bytes_received();
                    return Err(Cause::from(HttpFailure::Stalled { within, bytes }).into());
                }
            };
            if count == 0 {
                response.end().map_err(malformed)?;
                return Ok(());
            }
            let mut printed = Ok(());
            let progress = response
                .feed(buffer.get(..count).unwrap_or_default(), &mut |piece| {
                    if printed.is_ok() {
                        printed = page.take(&piece);
                    }
                })
                .map_err(malformed)?;
            printed.map_err(FetchError::Output)?;
            if progress == Progress::Complete {
                return Ok(());
            }
        }
    }
}

enum FetchError {
    Cause(Cause),
    Output(io::Error),
}

impl From<Cause> for FetchError {
    fn from(cause: Cause) -> Self {
        Self::Cause(cause)
    }
}

/// Splits a command line like getopt_long: letters may be bundled, long names abbreviated.
fn options(args: &[String]) -> Result<Vec<(char, String)>, String> {
    let mut found = Vec::new();
    let mut extra = Vec::new();
    let mut args = args.iter();
    while let Some(arg) = args.next() {
        if arg == "--" {
            extra.extend(args.by_ref().cloned());
        } else if let Some(long) = arg.strip_prefix("--") {
            let (name, value) = match long.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (long, None),
            };
            let exact = OPTIONS.iter().find(|(long, ..)| *long == name);
            let mut prefixed = OPTIONS.iter().filter(|(long, ..)| long.starts_with(name));
            let option = match (exact, prefixed.next(), prefixed.next()) {
                (Some(option), ..) | (None, Some(option), None) => option,
                (None, None, _) => return Err(format!("unrecognized option '{arg}'")),
                _ => return Err(format!("option '{arg}' is ambiguous")),
            };
            let value = match (option.2, value) {
                (true, Some(value)) => value,
                (true, None) => args.next().cloned().ok_or_else(|| missing_argument(arg))?,
                (false, None) => String::new(),
                (false, Some(_)) => return Err(format!("option '--{name}' takes no argument")),
            };
            found.push((option.1, value));
        } else if let Some(letters) = arg.strip_prefix('-').filter(|letters| !letters.is_empty()) {
            let mut letters = letters.chars();
            while let Some(letter) = letters.next() {
                let Some(option) = OPTIONS.iter().find(|option| option.1 == letter) else {
                    return Err(format!("invalid option -- '{letter}'"));
                };
                let mut value = String::new();
                if option.2 {
                    value = letters.by_ref().collect();
                    if value.is_empty() {
                        value = args.next().cloned().ok_or_else(|| missing_argument(arg))?;
                    }
                }
                found.push((letter, value));
            }
        } else {
            extra.push(arg.clone());
        }
    }
    if extra.is_empty() {
        Ok(found)
    } else {
        Err(format!("Unexpected argument(s): {}", extra.join(" ")))
    }
}

fn missing_argument(option: &str) -> String {
    format!("option '{option}' requires an argument")
}

/// Hashes the page, and prints it if requested.
struct Page<'a> {
    out: &'a mut dyn Write,
    digest: Md5,
    verbose: bool,
    has_body_title: bool,
}

impl Page<'_> {
    fn take(&mut self, piece: &Piece<'_>) -> io::Result<()> {
        match piece {
            Piece::Head(head) if self.verbose => {
                title(self.out, "   HTTP Header Buffer   ")?;
                dump(self.out, head)?;
                title(self.out, "HTTP Header Ascii Buffer")?;
                for line in String::from_utf8_lossy(head).split_inclusive('\n') {
                    let text = line.trim_end_matches(['\r', '\n']);
                    let end = line.strip_prefix(text).unwrap_or_default();
                    write!(self.out, "{}{end}", sys::terminal::one_line(text))?;
                }
                writeln!(self.out)
            }
            Piece::Body(part) => {
                self.digest.update(part);
                if !self.verbose {
                    return Ok(());
                }
                if !std::mem::replace(&mut self.has_body_title, true) {
                    title(self.out, "       HTML Buffer       ")?;
                }
                dump(self.out, part)
            }
            _ => Ok(()),
        }
    }
}

fn title(out: &mut dyn Write, text: &str) -> io::Result<()> {
    let line = "-----------------------";
    writeln!(out, "{line}[ {text} ]{line}")
}

/// Prints 16 bytes per line: decimal offset, hex values, text.
fn dump(out: &mut dyn Write, bytes: &[u8]) -> io::Result<()> {
    for (line, bytes) in bytes.chunks(16).enumerate() {
        write!(out, "{:04}  ", line * 16)?;
        for column in 0..16 {
            if column == 8 {
                write!(out, "- ")?;
            }
            match bytes.get(column) {
                Some(byte) => write!(out, "{byte:02x} ")?,
                None => write!(out, "   ")?,
            }
        }
        let text: String = bytes
            .iter()
            .map(|byte| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' })
            .collect();
        writeln!(out, "  {text:16}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
