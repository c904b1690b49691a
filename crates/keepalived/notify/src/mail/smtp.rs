//! Delivers a message to the mail server (RFC 5321).

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use journal::retry::RESOLVE_TIMEOUT;
use keepalived_conf::model::global::MailSecurity;
use tokio::net::TcpStream;

use super::queue::Attempt;
use super::session::{Session, SmtpError, Stream, one_line};
use super::settings::MailConfig;

/// Minimum timeout for the reply to the message itself. A server that is slow here usually still delivers it, so each
/// retry would send a duplicate (RFC 5321, 4.5.3.2.6).
const MIN_DATA_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for the reply to QUIT. The next alerts wait for it.
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Delivers the message to the recipients. Each step before the message has the configured timeout.
pub(crate) async fn deliver(config: &MailConfig, to: &[String], message: &[u8]) -> Attempt {
    let sender = match mailbox(&config.from) {
        Ok(sender) => sender,
        Err(why) => return Attempt::Refused(format!("notification_email_from: {why}")),
    };
    let mut session = match connect(config).await {
        Ok(session) => session,
        Err(why) => return Attempt::Failed(why),
    };
    let attempt = match send_message(&mut session, config.timeout, sender, to, message).await {
        Ok(attempt) => attempt,
        Err(SmtpError::Refused { code: 500.., text }) => Attempt::Refused(text),
        Err(error) => return Attempt::Failed(error.to_string()),
    };
    // The reply does not matter.
    let _ = session.exchange(b"QUIT\r\n", QUIT_TIMEOUT).await;
    attempt
}

/// Tries the addresses of the name one after the other, until a server is ready for a message.
async fn connect(config: &MailConfig) -> Result<Session, String> {
    let (mut refused, mut connect_error) = (None, "its name resolves to no address".to_owned());
    for address in look_up(config.server.0.as_str(), config.server.1).await? {
        match dial(address, config.timeout).await {
            Ok(stream) => match start_session(config, address, stream).await {
                Ok(session) => return Ok(session),
                Err(why) => refused = refused.or(Some(why)),
            },
            Err(why) => connect_error = why,
        }
    }
    // A server's refusal is more informative than an unreachable address.
    Err(refused.unwrap_or(connect_error))
}

/// Starts a session with the configured security. Fails if the server does not support it, and never falls back to
/// less.
async fn start_session(
    config: &MailConfig,
    address: SocketAddr,
    stream: TcpStream,
) -> Result<Session, String> {
    let describe = |error: SmtpError| error.to_string();
    let name = word(&config.helo);
    let ehlo = format!("EHLO {name}");
    let peer = address.ip();
    let mut session = open(config, peer, stream).await?;
    let mut reply = session.command(&ehlo).await;
    // Fall back for a server that supports only HELO (RFC 5321, 4.1.1.1). It may have closed the connection without a
    // reply.
    let helo_suffices = config.security != MailSecurity::StartTls && config.login.is_none();
    if matches!(reply, Err(SmtpError::Refused { code: 500..=502 | 504 | 550, .. }))
        || (helo_suffices && matches!(reply, Err(SmtpError::Broken(_))))
    {
        drop(session);
        session = open(config, peer, dial(address, config.timeout).await?).await?;
        reply = session.command(&format!("HELO {name}")).await;
    }
    let mut extensions = reply.map_err(describe)?;
    if config.security == MailSecurity::StartTls {
        if !extensions.iter().any(|line| line.eq_ignore_ascii_case("STARTTLS")) {
            return Err(
                "it does not offer STARTTLS, which smtp_security requires; nothing was sent"
                    .to_owned(),
            );
        }
        session.command("STARTTLS").await.map_err(describe)?;
        session = start_tls(config, peer, session.into_stream()).await?;
        extensions = session.command(&ehlo).await.map_err(describe)?;
    }
    if let Some((user, secret)) = &config.login {
        if config.security == MailSecurity::None && !is_this_host(peer) {
            return Err(
                "smtp_login would be sent unencrypted: set `smtp_security starttls` or `tls`; \
             nothing was sent"
                    .to_owned(),
            );
        }
        for line in login(&extensions, user, secret.bytes())? {
            // Only the code: the server's text could repeat the credentials.
            session.command(&line).await.map_err(|error| match error {
                SmtpError::Refused { code, .. } => format!("it rejected smtp_login ({code})"),
                SmtpError::Broken(_) => "it closed the connection during smtp_login".to_owned(),
                SmtpError::Timeout => SmtpError::Timeout.to_string(),
            })?;
            if !session.wants_more {
                break;
            }
        }
        if session.wants_more {
            return Err("it requests more credentials than smtp_login provides".to_owned());
        }
    }
    Ok(session)
}

/// The lines that authenticate to a server with these extensions (RFC 4954).
fn login(extensions: &[String], user: &str, password: &[u8]) -> Result<Vec<String>, String> {
    let offers = |mechanism: &str| {
        extensions.iter().any(|line| {
            let mut words = line.split_whitespace();
            words.next().is_some_and(|it| it.eq_ignore_ascii_case("AUTH"))
                && words.any(|it| it.eq_ignore_ascii_case(mechanism))
        })
    };
    if offers("PLAIN") {
        let both = [format!("\0{user}\0").as_bytes(), password].concat();
        Ok(vec![format!("AUTH PLAIN {}", STANDARD.encode(both))])
    } else if offers("LOGIN") {
        Ok(vec!["AUTH LOGIN".to_owned(), STANDARD.encode(user), STANDARD.encode(password)])
    } else {
        Err("it offers no AUTH PLAIN or LOGIN".to_owned())
    }
}

/// Starts implicit TLS if configured, and waits for the greeting.
async fn open(config: &MailConfig, peer: IpAddr, stream: TcpStream) -> Result<Session, String> {
    let mut session = if config.security == MailSecurity::Tls {
        start_tls(config, peer, Box::new(stream)).await?
    } else {
        Session::new(Box::new(stream), config.timeout)
    };
    session.exchange(b"", config.timeout).await.map_err(|error| error.to_string())?;
    Ok(session)
}

/// Starts TLS, and verifies the server.
async fn start_tls(
    config: &MailConfig,
    peer: IpAddr,
    stream: Box<dyn Stream>,
) -> Result<Session, String> {
    let (limit, host, ca) = (config.timeout, config.server.0.as_str(), config.ca.clone());
    let settings = tls::Settings { verify: true, sni: true, ca, ..tls::Settings::default() };
    let clients = tls::Clients::default();
    let secured = probe::tls::handshake(&clients, &settings, Some(host), peer, stream, limit).await;
    let stream = secured.map_err(|cause| one_line(&cause.to_string()))?;
    Ok(Session::new(Box::new(stream), limit))
}

async fn look_up(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    match tokio::time::timeout(RESOLVE_TIMEOUT, sys::blocking::look_up(host, port)).await {
        Ok(Ok(addresses)) => Ok(addresses),
        Ok(Err(error)) => Err(format!("cannot resolve its name: {}", one_line(&error.to_string()))),
        Err(_) => Err("resolving its name timed out".to_owned()),
    }
}

async fn dial(address: SocketAddr, limit: Duration) -> Result<TcpStream, String> {
    match tokio::time::timeout(limit, sys::blocking::connect([address])).await {
        Ok(Ok(stream)) => {
            sys::closing::set_abortive(&stream);
            Ok(stream)
        }
        Ok(Err(error)) => Err(one_line(&error.to_string())),
        Err(_) => Err(SmtpError::Timeout.to_string()),
    }
}

fn is_this_host(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

async fn send_message(
    session: &mut Session,
    limit: Duration,
    sender: &str,
    to: &[String],
    message: &[u8],
) -> Result<Attempt, SmtpError> {
    session.command(&format!("MAIL FROM:<{sender}>")).await?;
    let (mut refused, mut deferred) = (Vec::new(), Vec::new());
    for recipient in to {
        let address = match mailbox(recipient) {
            Ok(address) => address,
            Err(why) => {
                refused.push((recipient.clone(), why.to_owned()));
                continue;
            }
        };
        match session.command(&format!("RCPT TO:<{address}>")).await {
            Ok(_) => {}
            Err(SmtpError::Refused { code: 500.., text }) => {
                refused.push((recipient.clone(), text));
            }
            // 421 closes the connection and does not concern this recipient.
            Err(SmtpError::Refused { code, text }) if code != 421 => {
                deferred.push((recipient.clone(), text));
            }
            Err(error) => return Err(error),
        }
    }
    if refused.len() + deferred.len() < to.len() {
        session.command("DATA").await?;
        session.exchange(&data(message), limit.max(MIN_DATA_TIMEOUT)).await?;
    }
    Ok(Attempt::Completed { refused, deferred })
}

/// Encodes the message for DATA: doubles a dot at the start of a line, and appends the terminating dot.
fn data(message: &[u8]) -> Vec<u8> {
    let mut data = Vec::new();
    for line in message.split_inclusive(|byte| *byte == b'\n') {
        if line.starts_with(b".") {
            data.push(b'.');
        }
        data.extend_from_slice(line);
    }
    data.extend_from_slice(b"\r\n.\r\n");
    data
}

/// The address in `Name <address>`, or the whole text. It may be a local user name without domain,
/// which the mail server of this host accepts.
fn mailbox(text: &str) -> Result<&str, &'static str> {
    let address = match text.rsplit_once('<') {
        Some((_, rest)) => rest.split('>').next().unwrap_or_default(),
        None => text,
    }
    .trim();
    if address.is_empty() {
        Err("it contains no address")
    } else if address.chars().all(|c| c.is_ascii_graphic() && !matches!(c, '<' | '>')) {
        Ok(address)
    } else {
        Err("it is not an e-mail address")
    }
}

/// A single word for a command line.
fn word(text: &str) -> String {
    let word: String = text.chars().filter(char::is_ascii_graphic).collect();
    if word.is_empty() { "localhost".to_owned() } else { word }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mailbox_extracts_the_address_and_prevents_command_injection() {
        assert_eq!(mailbox("ops@example.net"), Ok("ops@example.net"));
        assert_eq!(mailbox("Night Watch <night@example.net>"), Ok("night@example.net"));
        assert_eq!(mailbox("root"), Ok("root"));
        for bad in ["", "<>", "a@b\r\nDATA", "a b@c", "Ops <ops@example.net\r\nRSET>"] {
            assert!(mailbox(bad).is_err(), "{bad:?}");
        }
        assert_eq!(word("lb1 \r\nMAIL"), "lb1MAIL");
    }

    #[test]
    fn login_uses_an_offered_mechanism() {
        let lines = |offer: &str| login(&[offer.to_owned()], "lb", b"hunter2");
        assert_eq!(lines("AUTH LOGIN PLAIN").unwrap(), ["AUTH PLAIN AGxiAGh1bnRlcjI="]);
        assert_eq!(lines("auth ntlm login").unwrap(), ["AUTH LOGIN", "bGI=", "aHVudGVyMg=="]);
        assert!(lines("AUTH NTLM").is_err() && lines("sink PLAIN").is_err());
    }

    #[test]
    fn only_the_loopback_interface_is_this_host() {
        for (ip, ours) in [
            ("127.0.0.53", true),
            ("::1", true),
            ("::ffff:127.0.0.1", true),
            ("192.0.2.25", false),
            ("2001:db8::25", false),
        ] {
            assert_eq!(is_this_host(ip.parse().unwrap()), ours, "{ip}");
        }
    }
}
