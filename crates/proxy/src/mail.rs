//! `email-alert`: what happens to servers is written to people, by a thread for each mailer.

use std::collections::HashMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use haproxy_cfg::model::proxy::EmailAlert;
use haproxy_cfg::model::server::Source;
use proxy_core::state::{ProxyState, World};
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_transport::sockopt::leave_from;
use socket2::{Domain, SockRef, Socket, Type};

/// More letters than this do not wait for a mailer. A machine that fails may be a server of hundreds of backends.
const WAITING: usize = 10_000;

/// The ways to the threads that send letters, by mailer: one that is silent holds up nobody else, nor the one that a
/// reload puts in its place. A thread begins with its first letter.
#[derive(Debug, Default)]
pub(crate) struct MailQueue(Mutex<HashMap<SocketAddr, Option<SyncSender<Box<Letter>>>>>);

/// A letter and who takes it.
#[derive(Debug)]
struct Letter {
    mailer: String,
    timeout: Duration,
    /// `source` of the backend: a mailer may take letters from that address only.
    source: Option<Source>,
    host: String,
    from: String,
    to: String,
    text: String,
}

/// Tells the people of a proxy, if they want to know things of this level.
pub(crate) fn tell(world: &World, proxy: &ProxyState, level: u8, text: &str) {
    let Some(alert) = proxy.config.email.as_ref().filter(|alert| level <= alert.level) else {
        return;
    };
    let Some(section) = world.config.mailers.iter().find(|it| it.name == alert.mailers) else {
        return;
    };
    let EmailAlert { from, to, host, .. } = alert;
    let letter = |mailer: &String| Letter {
        mailer: mailer.clone(),
        timeout: section.timeout,
        source: proxy.config.source.clone(),
        host: host.clone().unwrap_or_else(|| crate::running::node(&world.config.global)),
        from: from.clone(),
        to: to.clone(),
        // Parts of it are a server's own words.
        text: sys::terminal::one_line(text.trim_end_matches('.')),
    };
    let mut ways = lock(&world.process.extension::<MailQueue>().0);
    // The thread of a mailer that has left the file ends after its last letter.
    let all = world.config.mailers.iter().flat_map(|it| &it.mailers);
    ways.retain(|known, way| way.is_some() && all.clone().any(|(_, at)| at == known));
    for (name, at) in &section.mailers {
        if let Some(way) = ways.entry(*at).or_insert_with(|| start(*at))
            && way.try_send(Box::new(letter(name))).is_err()
        {
            log::warn!(
                "email-alert: {WAITING} e-mails are queued for mailer '{name}'; dropping one"
            );
        }
    }
}

fn start(mailer: SocketAddr) -> Option<SyncSender<Box<Letter>>> {
    let (mail, letters) = sync_channel(WAITING);
    let thread = std::thread::Builder::new().name("mail".to_owned());
    match thread.spawn(move || deliver(&letters, mailer)) {
        Ok(_) => Some(mail),
        Err(error) => {
            log::error!("email-alert: cannot start a thread: {error}");
            None
        }
    }
}

fn deliver(letters: &Receiver<Box<Letter>>, mailer: SocketAddr) {
    while let Ok(letter) = letters.recv() {
        if let Err(error) = letter.send(mailer) {
            let name = &letter.mailer;
            log::warn!("email-alert: mailer '{name}' ({mailer}) did not accept an e-mail: {error}");
        }
    }
}

impl Letter {
    fn connect(&self, mailer: SocketAddr) -> io::Result<TcpStream> {
        let usual = || TcpStream::connect_timeout(&mailer, self.timeout);
        let Some(source) = &self.source else { return usual() };
        let socket = Socket::new(Domain::for_address(mailer), Type::STREAM, None)?;
        let connected = leave_from(&SockRef::from(&socket), source, mailer)
            .and_then(|()| socket.connect_timeout(&mailer.into(), self.timeout));
        // The loss of that address may be what the letter is about.
        connected.map(|()| TcpStream::from(socket)).or_else(|_| usual())
    }

    fn send(&self, mailer: SocketAddr) -> io::Result<()> {
        let socket = self.connect(mailer)?;
        sys::closing::by_reset(&socket);
        socket.set_read_timeout(Some(self.timeout))?;
        socket.set_write_timeout(Some(self.timeout))?;
        expect(&socket, "220")?;
        let say = |text: &str, wanted| {
            (&socket).write_all(text.as_bytes())?;
            expect(&socket, wanted)
        };
        let Self { host, from, to, .. } = self;
        say(&format!("HELO {host}\r\n"), "250")?;
        say(&format!("MAIL FROM:<{from}>\r\n"), "250")?;
        for one in to.split(',').map(str::trim) {
            match say(&format!("RCPT TO:<{one}>\r\n"), "250") {
                // The others still get it. If there are none, the mailer refuses DATA.
                Err(error) if error.kind() == io::ErrorKind::Other => {
                    log::warn!("email-alert: mailer '{}', recipient <{one}>: {error}", self.mailer);
                }
                outcome => outcome?,
            }
        }
        say("DATA\r\n", "354")?;
        say(&self.content(clock::date(clock::now())), "250")?;
        sys::closing::in_order(&socket);
        say("QUIT\r\n", "221")
    }

    fn content(&self, now: SystemTime) -> String {
        let Self { from, to, text, .. } = self;
        let seconds = now.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let date = sample::http_date(seconds as i64);
        format!(
            "From: {from}\r\nTo: {to}\r\nDate: {date} +0000 (UTC)\r\n\
             Subject: [HAProxy Alert] {text}\r\n\r\n{text}\r\n\r\n.\r\n"
        )
    }
}

/// Reads an answer, which may have several lines. What has come with it after its end is dropped, as by HAProxy.
/// Another answer than the wanted one is an error of the kind `Other`.
fn expect(socket: &TcpStream, wanted: &str) -> io::Result<()> {
    let mut answers = BufReader::new(socket);
    loop {
        // A line of SMTP should be ASCII and have 512 bytes at most, but greetings are written by hand.
        let mut bytes = Vec::new();
        io::Read::take(&mut answers, 16384).read_until(b'\n', &mut bytes)?;
        let line = String::from_utf8_lossy(&bytes);
        match line.strip_prefix(wanted) {
            Some(rest) if rest.starts_with('-') => {}
            Some(_) => return Ok(()),
            None => return Err(io::Error::other(format!("it replied '{}'", line.trim_end()))),
        }
    }
}
