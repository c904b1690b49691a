//! `option mysql-check`: reads the server's greeting and, with a user, logs in without a password.
//!
//! MySQL and MariaDB count every unfinished handshake against `max_connect_errors` and then block the host. So a login
//! uses the plugin that the server offers, and responds to each challenge until the server sends OK or an error.

use proxy_select::health::{Status, Verdict};

use super::conversation::{Conversation, Evaluation, Step, expect, first_line, pass};
use crate::keyword::arguments::{Args, Fault};

/// The first byte of a packet's payload.
const OK: u8 = 0x00;
const AUTH_MORE_DATA: u8 = 0x01;
const PROTOCOL_10: u8 = 0x0a;
const AUTH_SWITCH: u8 = 0xfe;
const ERROR: u8 = 0xff;
/// `caching_sha2_password` accepted the password from its cache. OK follows without a response from the client.
const FAST_AUTH_SUCCESS: u8 = 3;
/// A whole packet: the first of a new command.
const COM_QUIT: &[u8] = &[1, 0, 0, 0, 1];

/// Capability flags of the client.
const PROTOCOL_41: u32 = 0x200;
const SECURE_CONNECTION: u32 = 0x8000;
const PLUGIN_AUTH: u32 = 0x8_0000;

/// No plugin needs more round trips than this.
const MAX_CHALLENGES: u8 = 4;

/// `[user <name> [post-41|pre-41|post-80]]`
pub(super) fn check(args: &mut Args<'_>) -> Result<Conversation, Fault> {
    let mut steps = vec![expect(greeting)];
    if args.flag("user") {
        let user = args.text("a username")?;
        let pre_41 = args.peek().is_some()
            && args.choice(&[("post-41", false), ("pre-41", true), ("post-80", false)])?;
        steps.push(Step::MysqlLogin(MysqlLogin { user, pre_41, handshake: None }));
    }
    Ok(Conversation::new("mysql", steps).with_graceful_close())
}

/// Whether the check disconnects without a login, which the server counts as a connection error.
pub(crate) fn is_anonymous(check: &Conversation) -> bool {
    check.protocol == "mysql" && check.steps.len() == 1
}

/// The client side of a login without a password. Each check works on its own clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MysqlLogin {
    user: String,
    /// Use the protocol of clients older than MySQL 4.1.
    pre_41: bool,
    /// `None` until the greeting has been received.
    handshake: Option<Handshake>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Handshake {
    /// The server's version.
    version: String,
    /// The current authentication plugin. `None`: one of the two sides predates plugins.
    plugin: Option<String>,
    challenges: u8,
}

/// What the caller of [`MysqlLogin::handle`] does next.
#[derive(Clone, Debug, PartialEq)]
pub enum LoginAction {
    /// Send this, discard the input, and wait for more.
    Send(Vec<u8>),
    /// The check has passed. Send these bytes, if there are any, and disconnect.
    Quit(Verdict, &'static [u8]),
    /// The check has failed.
    Fail(Verdict),
}

impl MysqlLogin {
    /// Handles all input since the last [`LoginAction::Send`], starting with the greeting. `None`: it is incomplete.
    pub fn handle(&mut self, input: &[u8]) -> Option<LoginAction> {
        let mut received = Packet::read(input)?;
        if received.payload == [AUTH_MORE_DATA, FAST_AUTH_SUCCESS] {
            received = Packet::read(received.rest)?;
        }
        if let Some(verdict) = failure(received.payload) {
            return Some(LoginAction::Fail(verdict));
        }
        Some(match &mut self.handshake {
            Some(handshake) => handshake.respond(&received),
            None => LoginAction::Send(self.start(received.payload)),
        })
    }

    /// The response to the greeting.
    fn start(&mut self, greeting: &[u8]) -> Vec<u8> {
        let plugin = offered_plugin(greeting).filter(|_| !self.pre_41);
        let mut payload = Vec::with_capacity(96);
        if self.pre_41 {
            // Capabilities, and the maximum packet size.
            payload.extend([0x00, 0x80, 0x00, 0x00, 0x01]);
        } else {
            let plugin_auth = if plugin.is_some() { PLUGIN_AUTH } else { 0 };
            payload.extend((PROTOCOL_41 | SECURE_CONNECTION | plugin_auth).to_le_bytes());
            // The maximum packet size, the character set (utf8), and reserved bytes.
            payload.extend([0x00, 0x80, 0x00, 0x01, 0x21]);
            payload.extend([0; 23]);
        }
        payload.extend(self.user.bytes().chain([0]));
        let password = plugin.as_deref().map_or(&[][..], empty_password);
        payload.push(password.len() as u8);
        payload.extend(password);
        payload.extend(plugin.iter().flat_map(|name| name.bytes().chain([0])));
        let mut output = encode(1, &payload);
        if plugin.is_none() {
            // Without plugins there is no second round trip, so the check sends everything at once, as HAProxy does.
            output.extend(COM_QUIT);
        }
        self.handshake = Some(Handshake { version: version(greeting), plugin, challenges: 0 });
        output
    }
}

impl Handshake {
    /// Handles a packet that is not an error.
    fn respond(&mut self, received: &Packet<'_>) -> LoginAction {
        let passed = || Verdict::new(Status::L7Ok).quote(&self.version);
        let Some(plugin) = &mut self.plugin else { return LoginAction::Quit(passed(), &[]) };
        match received.payload {
            [OK, ..] => return LoginAction::Quit(passed(), COM_QUIT),
            [AUTH_SWITCH, name @ ..] => *plugin = first_line(name),
            _ => {}
        }
        self.challenges += 1;
        if self.challenges > MAX_CHALLENGES {
            let info = format!("the login with {plugin} does not finish");
            return LoginAction::Fail(Verdict::new(Status::L7Response).quote(&info));
        }
        LoginAction::Send(encode(received.sequence.wrapping_add(1), empty_password(plugin)))
    }
}

/// What a client without a password sends to a plugin. Another length would be a handshake error.
fn empty_password(plugin: &str) -> &'static [u8] {
    match plugin {
        "caching_sha2_password" | "mysql_native_password" => &[],
        // A signature, which the server rejects as a wrong password.
        "client_ed25519" => &[0; 64],
        // `sha256_password`, `mysql_clear_password`, `dialog`: a string that ends with NUL.
        _ => &[0],
    }
}

/// The first packet of the input.
struct Packet<'a> {
    sequence: u8,
    payload: &'a [u8],
    /// The input after this packet.
    rest: &'a [u8],
}

impl<'a> Packet<'a> {
    fn read(input: &'a [u8]) -> Option<Self> {
        let [a, b, c, sequence, rest @ ..] = input else { return None };
        let (payload, rest) = rest.split_at_checked(u32::from_le_bytes([*a, *b, *c, 0]) as usize)?;
        Some(Self { sequence: *sequence, payload, rest })
    }
}

fn encode(sequence: u8, payload: &[u8]) -> Vec<u8> {
    let [a, b, c, _] = (payload.len() as u32).to_le_bytes();
    [&[a, b, c, sequence], payload].concat()
}

fn greeting(input: &[u8], _ended: bool) -> Evaluation {
    let payload = Packet::read(input)?.payload;
    failure(payload).map(Err).or_else(|| pass(version(payload)))
}

/// The verdict for an error packet or an empty one.
fn failure(payload: &[u8]) -> Option<Verdict> {
    match payload {
        [ERROR, low, high, message @ ..] => {
            let verdict = Verdict::new(Status::L7Status).quote(&first_line(message));
            Some(verdict.code(u16::from_le_bytes([*low, *high]).into()))
        }
        [] | [ERROR, ..] => Some(Verdict::new(Status::L7Response)),
        _ => None,
    }
}

/// The server's version, which follows the protocol version in a greeting.
fn version(greeting: &[u8]) -> String {
    greeting.strip_prefix(&[PROTOCOL_10]).map(first_line).unwrap_or_default()
}

/// The server's default authentication plugin, which ends the greeting from MySQL 5.5 on.
fn offered_plugin(greeting: &[u8]) -> Option<String> {
    let after_version = greeting.strip_prefix(&[PROTOCOL_10])?.splitn(2, |it| *it == 0).nth(1)?;
    // The fixed fields contain the nonce's length at offset 20, and its first 8 bytes.
    let (fixed, rest) = after_version.split_first_chunk::<31>()?;
    let rest_of_nonce = usize::from(fixed[20]).saturating_sub(8).max(13);
    Some(first_line(rest.get(rest_of_nonce..)?)).filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests;
