//! `email-alert`: sends e-mails about server state changes, on one thread per mailer.

use std::collections::HashMap;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use haproxy_cfg::model::proxy::EmailAlert;
use haproxy_cfg::model::server::Source;
use proxy_core::state::{Generation, ProxyState};
use proxy_io::clock;
use proxy_io::lock::lock;
use proxy_transport::sockopt::bind_source;
use socket2::{Domain, SockRef, Socket, Type};

/// Maximum number of e-mails queued for a mailer. A failing machine may be a server in hundreds of backends.
const MAX_QUEUED: usize = 10_000;

/// The queue of each mailer's thread. An unresponsive mailer blocks neither the others nor its replacement after a
/// reload. A thread starts with its first e-mail.
#[derive(Debug, Default)]
pub(crate) struct MailQueue(Mutex<HashMap<SocketAddr, Option<SyncSender<Box<Email>>>>>);

/// An e-mail and the mailer that gets it.
#[derive(Debug)]
struct Email {
    mailer: String,
    timeout: Duration,
    /// The backend's `source`: a mailer may accept mail from that address only.
    source: Option<Source>,
    host: String,
    from: String,
    to: String,
    text: String,
}

/// Sends an alert to the proxy's recipients, if `email-alert level` includes this level.
pub(crate) fn send_alert(generation: &Generation, proxy: &ProxyState, level: u8, text: &str) {
    let Some(alert) = proxy.config.email.as_ref().filter(|alert| level <= alert.level) else {
        return;
    };
    let Some(section) = generation.config.mailers.iter().find(|it| it.name == alert.mailers) else {
        return;
    };
    let EmailAlert { from, to, host, .. } = alert;
    let email = |mailer: &String| Email {
        mailer: mailer.clone(),
        timeout: section.timeout,
        source: proxy.config.source.clone(),
        host: host.clone().unwrap_or_else(|| crate::running::node(&generation.config.global)),
        from: from.clone(),
        to: to.clone(),
        // Parts of the text come from a server and are untrusted.
        text: sys::terminal::one_line(text.trim_end_matches('.')),
    };
    let mut queues = lock(&generation.process.extension::<MailQueue>().0);
    // The thread of a mailer that is no longer configured ends after its last e-mail.
    let all = generation.config.mailers.iter().flat_map(|it| &it.mailers);
    queues.retain(|known, queue| queue.is_some() && all.clone().any(|(_, at)| at == known));
    for (name, at) in &section.mailers {
        if let Some(queue) = queues.entry(*at).or_insert_with(|| start(*at))
            && queue.try_send(Box::new(email(name))).is_err()
        {
            log::warn!(
                "email-alert: {MAX_QUEUED} e-mails are queued for mailer '{name}'; dropping one"
            );
        }
    }
}

fn start(mailer: SocketAddr) -> Option<SyncSender<Box<Email>>> {
    let (mail, emails) = sync_channel(MAX_QUEUED);
    let thread = std::thread::Builder::new().name("mail".to_owned());
    match thread.spawn(move || deliver(&emails, mailer)) {
        Ok(_) => Some(mail),
        Err(error) => {
            log::error!("email-alert: cannot start a thread: {error}");
            None
        }
    }
}

fn deliver(emails: &Receiver<Box<Email>>, mailer: SocketAddr) {
    while let Ok(email) = emails.recv() {
        if let Err(error) = email.send(mailer) {
            let name = &email.mailer;
            log::warn!("email-alert: mailer '{name}' ({mailer}) did not accept an e-mail: {error}");
        }
    }
}

impl Email {
    fn connect(&self, mailer: SocketAddr) -> io::Result<TcpStream> {
        let connect_unbound = || TcpStream::connect_timeout(&mailer, self.timeout);
        let Some(source) = &self.source else { return connect_unbound() };
        let socket = Socket::new(Domain::for_address(mailer), Type::STREAM, None)?;
        let connected = bind_source(&SockRef::from(&socket), source, mailer)
            .and_then(|()| socket.connect_timeout(&mailer.into(), self.timeout));
        // Fall back to any source address: the alert may be about the loss of this one.
        connected.map(|()| TcpStream::from(socket)).or_else(|_| connect_unbound())
    }

    fn send(&self, mailer: SocketAddr) -> io::Result<()> {
        let socket = self.connect(mailer)?;
        sys::closing::set_abortive(&socket);
        socket.set_read_timeout(Some(self.timeout))?;
        socket.set_write_timeout(Some(self.timeout))?;
        expect(&socket, "220")?;
        let command = |text: &str, wanted| {
            (&socket).write_all(text.as_bytes())?;
            expect(&socket, wanted)
        };
        let Self { host, from, to, .. } = self;
        command(&format!("HELO {host}\r\n"), "250")?;
        command(&format!("MAIL FROM:<{from}>\r\n"), "250")?;
        for recipient in to.split(',').map(str::trim) {
            match command(&format!("RCPT TO:<{recipient}>\r\n"), "250") {
                // The other recipients still get the e-mail. If there are none, the mailer refuses DATA.
                Err(error) if error.kind() == io::ErrorKind::Other => {
                    log::warn!(
                        "email-alert: mailer '{}', recipient <{recipient}>: {error}",
                        self.mailer
                    );
                }
                outcome => outcome?,
            }
        }
        command("DATA\r\n", "354")?;
        command(&self.content(clock::date(clock::now())), "250")?;
        sys::closing::set_graceful(&socket);
        command("QUIT\r\n", "221")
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

/// Reads an SMTP reply, which may have several lines. Bytes buffered after it are dropped, as in HAProxy. An unexpected
/// reply is an error of kind `Other`.
fn expect(socket: &TcpStream, wanted: &str) -> io::Result<()> {
    let mut reader = BufReader::new(socket);
    loop {
        // A line of SMTP should be ASCII and have 512 bytes at most, but greetings are written by hand.
        let mut bytes = Vec::new();
        io::Read::take(&mut reader, 16384).read_until(b'\n', &mut bytes)?;
        let line = String::from_utf8_lossy(&bytes);
        match line.strip_prefix(wanted) {
            Some(rest) if rest.starts_with('-') => {}
            Some(_) => return Ok(()),
            None => return Err(io::Error::other(format!("it replied '{}'", line.trim_end()))),
        }
    }
}
