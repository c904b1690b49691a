//! `option mysql-check`: whether a database greets and, with a user, lets it in.

use balance::health::{Status, Verdict};

use super::conversation::{Conversation, Judgement, expect, first_line, good, invalid, send};
use crate::arguments::{Args, Fault};

/// The form of a login.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Client {
    Pre41,
    Post41,
    /// It names its plugin for authentication.
    Post80,
}

/// `[user <name> [post-41|pre-41|post-80]]`
pub(super) fn check(args: &mut Args<'_>) -> Result<Conversation, Fault> {
    let steps = if args.flag("user") {
        let user = args.text("a username")?;
        let client = match args.peek() {
            Some(_) => args.choice(&[
                ("post-41", Client::Post41),
                ("pre-41", Client::Pre41),
                ("post-80", Client::Post80),
            ])?,
            None => Client::Post41,
        };
        vec![send(&login(&user, client)), expect(greeting), expect(answer)]
    } else {
        vec![expect(greeting)]
    };
    Ok(Conversation::new("mysql", steps).ending_in_order())
}

/// Whether the check hangs up without a login, which databases count as an error.
pub(crate) fn is_anonymous(check: &Conversation) -> bool {
    check.protocol == "mysql" && check.steps.len() == 1
}

/// A login without a password, and `COM_QUIT`.
fn login(user: &str, client: Client) -> Vec<u8> {
    let mut login = Vec::with_capacity(64);
    match client {
        Client::Post41 | Client::Post80 => {
            let plugins = if client == Client::Post80 { 0x08 } else { 0x00 };
            login.extend_from_slice(&[0x00, 0x82, plugins, 0x00, 0x00, 0x80, 0x00, 0x01, 0x21]);
            login.extend_from_slice(&[0; 23]);
        }
        Client::Pre41 => login.extend_from_slice(&[0x00, 0x80, 0x00, 0x00, 0x01]),
    }
    login.extend_from_slice(user.as_bytes());
    login.extend_from_slice(&[0, 0]);
    if client == Client::Post80 {
        login.extend_from_slice(b"mysql_native_password\0");
    }
    let length = u32::try_from(login.len()).unwrap_or(0).to_le_bytes();
    let mut packets = vec![length[0], length[1], length[2], 1];
    packets.append(&mut login);
    packets.extend_from_slice(&[1, 0, 0, 0, 1]);
    packets
}

/// The payload of the first packet, and what follows it.
fn packet(input: &[u8]) -> Option<(&[u8], &[u8])> {
    let [a, b, c, _, rest @ ..] = input else { return None };
    rest.split_at_checked(u32::from_le_bytes([*a, *b, *c, 0]) as usize)
}

fn greeting(input: &[u8], _ended: bool) -> Judgement {
    match packet(input)?.0 {
        [0xff, low, high, message @ ..] => {
            let verdict = Verdict::new(Status::L7Status).quote(&first_line(message));
            Some(Err(verdict.code(u16::from_le_bytes([*low, *high]).into())))
        }
        [] | [0xff, ..] => invalid(""),
        greeting => good(version(greeting)),
    }
}

/// The answer to the login comes after the greeting, in which the version stands.
fn answer(input: &[u8], ended: bool) -> Judgement {
    let (first, rest) = packet(input)?;
    Some(greeting(rest, ended)?.map(|verdict| verdict.info("").quote(&version(first))))
}

/// After the version of the protocol a greeting has that of the server.
fn version(greeting: &[u8]) -> String {
    greeting.strip_prefix(&[10]).map(first_line).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn post_80_logs_in_as_haproxy_does() {
        let seen: [&[u8]; 3] = [
            b"\x3b\0\0\x01\0\x82\x08\0\0\x80\0\x01\x21",
            &[0; 23],
            b"bob\0\0mysql_native_password\0\x01\0\0\0\x01",
        ];
        assert_eq!(login("bob", Client::Post80), seen.concat());
    }
}
