//! Logins against packets that were recorded from MySQL 8.4.2, MySQL 9.6.0 and MariaDB 10.11.19.

use super::*;

const MYSQL_8: &[u8] =
    b"\n8.4.2\0\t\0\0\0{Z8\x1d\n)\x1f{\0\xff\xff!\x02\0\xff\xdf\x15\0\0\0\0\0\0\0\0\0\0\
    %{<N9bl)vb\x10>\0caching_sha2_password\0";
const MYSQL_9: &[u8] =
    b"\n9.6.0\0\t\0\0\0^Na@~\x13x9\0\xff\xff\xe0\x02\0\xff\xdf\x15\0\0\0\0\0\0\0\0\0\0\
    !\x0b\x06vE\x014!\x04\x0e~d\0caching_sha2_password\0";
const MARIADB: &[u8] =
    b"\n5.5.5-10.11.19-MariaDB-0+deb12u1\0\x04\0\0\0se|bVh*6\0\xfe\xf7\x08\x02\0\xff\x81\x15\
    \0\0\0\0\0\0\x1d\0\0\0mDK-=.kQ4Mg?\0mysql_native_password\0";
const ACCEPTED: &[u8] = b"\0\0\0\x02\0\0\0";
const DENIED: &[u8] = b"\xff\x15\x04#28000Access denied";
const TO_NATIVE: &[u8] = b"\xfemysql_native_password\0M\t\x1b.Jw5T\x0cA\x1f5Y`\x1el|\x0ej\x1b\0";
const TO_SHA256: &[u8] = b"\xfesha256_password\0\x05b\x043wgF\x19Z\x010\r]Xd9a_w#\0";
const TO_ED25519: &[u8] = b"\xfeclient_ed25519\0\xcb\xd2B\xe4o+d\xc3\xda;\rA\xd6\t\xd8T\
    h|\xce\x8f\xb8YG\xc2K\x03l\xba\xaa\xd8'\xc7";

/// A login that has handled this greeting, and what it sent.
fn greeted(greeting: &[u8], pre_41: bool) -> (MysqlLogin, Vec<u8>) {
    let mut login = MysqlLogin { user: "hap".into(), pre_41, handshake: None };
    let Some(LoginAction::Send(sent)) = receive(&mut login, &encode(0, greeting)) else {
        panic!("no response to the greeting");
    };
    (login, sent)
}

/// Delivers the input byte by byte. Only the last byte may lead to an action.
fn receive(login: &mut MysqlLogin, input: &[u8]) -> Option<LoginAction> {
    (0..input.len()).for_each(|length| assert_eq!(login.handle(&input[..length]), None));
    login.handle(input)
}

fn passed(version: &str, quit: &'static [u8]) -> LoginAction {
    LoginAction::Quit(Verdict::new(Status::L7Ok).quote(version), quit)
}

fn denied() -> LoginAction {
    LoginAction::Fail(Verdict::new(Status::L7Status).quote("#28000Access denied").code(1045))
}

#[test]
fn the_login_names_the_offered_plugin_and_quits_after_ok() {
    for (greeting, version, plugin) in [
        (MYSQL_8, "8.4.2", b"caching_sha2_password\0"),
        (MYSQL_9, "9.6.0", b"caching_sha2_password\0"),
        (MARIADB, "5.5.5-10.11.19-MariaDB-0+deb12u1", b"mysql_native_password\0"),
    ] {
        let (mut login, sent) = greeted(greeting, false);
        let expected: [&[u8]; 4] =
            [b"\x3b\0\0\x01\0\x82\x08\0\0\x80\0\x01\x21", &[0; 23], b"hap\0\0", plugin];
        assert_eq!(sent, expected.concat(), "{version}");
        assert_eq!(receive(&mut login.clone(), &encode(2, DENIED)), Some(denied()));
        let action = receive(&mut login, &encode(2, ACCEPTED));
        assert_eq!(action, Some(passed(version, b"\x01\0\0\0\x01")));
    }
}

#[test]
fn an_auth_switch_gets_the_empty_password_of_its_plugin() {
    let signature = [&b"\x40\0\0\x03"[..], &[0; 64]].concat();
    let cases: [(&[u8], &[u8]); 3] =
        [(TO_NATIVE, b"\0\0\0\x03"), (TO_SHA256, b"\x01\0\0\x03\0"), (TO_ED25519, &signature)];
    for (switch, response) in cases {
        let (mut login, _) = greeted(MYSQL_8, false);
        let action = receive(&mut login, &encode(2, switch));
        assert_eq!(action, Some(LoginAction::Send(response.to_vec())));
        assert_eq!(receive(&mut login.clone(), &encode(4, DENIED)), Some(denied()));
        assert_eq!(receive(&mut login, &encode(4, ACCEPTED)), Some(passed("8.4.2", COM_QUIT)));
    }
}

#[test]
fn fast_authentication_needs_no_response() {
    let (mut login, _) = greeted(MYSQL_9, false);
    let input = [encode(2, b"\x01\x03"), encode(3, ACCEPTED)].concat();
    assert_eq!(receive(&mut login, &input), Some(passed("9.6.0", COM_QUIT)));
}

#[test]
fn endless_challenges_fail_the_check() {
    let (mut login, _) = greeted(MYSQL_9, false);
    let challenge = encode(255, TO_NATIVE);
    for _ in 0..MAX_CHALLENGES {
        assert_eq!(login.handle(&challenge), Some(LoginAction::Send(vec![0; 4])));
    }
    let Some(LoginAction::Fail(verdict)) = login.handle(&challenge) else { panic!("no failure") };
    assert_eq!(verdict.status, Status::L7Response);
    assert_eq!(verdict.info, "the login with mysql_native_password does not finish");
}

/// The expected bytes are those of HAProxy 2.6.12.
#[test]
fn a_login_without_plugins_matches_haproxy() {
    let (mut login, sent) = greeted(MYSQL_8, true);
    assert_eq!(sent, b"\n\0\0\x01\0\x80\0\0\x01hap\0\0\x01\0\0\0\x01");
    assert_eq!(receive(&mut login, &encode(2, b"\0\0\0")), Some(passed("8.4.2", b"")));

    let expected: [&[u8]; 3] =
        [b"%\0\0\x01\0\x82\0\0\0\x80\0\x01!", &[0; 23], b"hap\0\0\x01\0\0\0\x01"];
    // A greeting that ends anywhere before the plugin's name.
    for length in 1..=MYSQL_8.len() - b"caching_sha2_password\0".len() {
        let (mut login, sent) = greeted(&MYSQL_8[..length], false);
        assert_eq!(sent, expected.concat(), "{length}");
        assert_eq!(receive(&mut login, &encode(2, DENIED)), Some(denied()));
    }
}
