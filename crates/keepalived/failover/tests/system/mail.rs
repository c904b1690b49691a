//! The alerts that the role sends by mail.

use std::os::fd::AsFd;

use control::supervisor::{FromRole, ToRole};

use crate::{Node, encoded, instance};

/// Starts a mail server that accepts everything. Returns its port and the received messages.
fn mail_server() -> (u16, std::sync::mpsc::Receiver<String>) {
    use std::io::{BufRead, BufReader, Write};
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let (sender, messages) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut out = &stream;
            let _ = out.write_all(b"220 ready\r\n");
            let (mut message, mut in_message) = (String::new(), false);
            for line in BufReader::new(&stream).lines().map_while(Result::ok) {
                let reply = match (in_message, line.as_str()) {
                    (true, ".") => {
                        in_message = false;
                        let _ = sender.send(std::mem::take(&mut message));
                        "250 taken"
                    }
                    (true, line) => {
                        message.push_str(line);
                        message.push('\n');
                        continue;
                    }
                    (false, "DATA") => {
                        in_message = true;
                        "354 go on"
                    }
                    (false, "QUIT") => "221 bye",
                    (false, _) => "250 ok",
                };
                let _ = out.write_all(format!("{reply}\r\n").as_bytes());
            }
        }
    });
    (port, messages)
}

/// The alerts in a message: its subject, or the lines of its list.
fn alerts(message: &str) -> Vec<String> {
    let marked = |mark: &str| {
        let output = message.lines().filter_map(|line| line.split_once(mark));
        output.map(|(_, alert)| alert.to_owned()).collect::<Vec<_>>()
    };
    let listed = marked("+0000 ");
    if listed.is_empty() { marked("Subject: [lb1] ") } else { listed }
}

pub(crate) fn alerts_are_mailed_until_the_stop() {
    let (port, messages) = mail_server();
    let mailed = |name, vrid, vip| instance(name, vrid, vip).replacen("{\n", "{\n smtp_alert\n", 1);
    let text = |instances: &[String]| {
        format!(
            "global_defs {{\n router_id lb1\n smtp_server 127.0.0.1 {port}\n notification_email {{\n \
             ops@example.org\n }}\n}}\n{}",
            instances.concat()
        )
    };
    let a = mailed("A", 51, "198.51.100.100/24");
    let b = mailed("B", 52, "198.51.100.101/24");
    let quiet = instance("Quiet", 53, "198.51.100.102/24");
    let mut node = Node::start(&text(&[a.clone(), b, quiet.clone()]));
    for vip in ["198.51.100.100", "198.51.100.101", "198.51.100.102"] {
        node.await_address(vip, true);
    }
    let next = text(&[a, quiet]);
    let file = sys::memfd::sealed("next", &encoded(&next)).unwrap();
    node.send(&ToRole::Reload { generation: 2 }, &[file.as_fd()]);
    node.await_message(&FromRole::Reloaded { generation: 2 });
    // After this response an upgrade would kill the process.
    node.send(&ToRole::EndChecks, &[]);
    node.await_message(&FromRole::ChecksEnded);
    let mut output: Vec<String> =
        messages.try_iter().flat_map(|message| alerts(&message)).collect();
    assert_eq!(output.len(), 5, "{output:?}");
    node.send(&ToRole::Stop, &[]);
    node.await_exit();
    output.extend(messages.try_iter().flat_map(|message| alerts(&message)));
    let of = |name: &str| {
        let own = output.iter().filter_map(|alert| alert.strip_prefix("VRRP Instance "));
        own.filter_map(|alert| alert.strip_prefix(name)).map(str::to_owned).collect::<Vec<_>>()
    };
    let (backup, master) = (" - Entering BACKUP state", " - Entering MASTER state");
    assert_eq!(of("A"), [backup, master, " - Stopping"]);
    // Removed without notify_deleted: Keepalived calls that a fault.
    assert_eq!(of("B"), [backup, master, " - Entering FAULT state"]);
    assert_eq!(output.len(), 6, "{output:?}");
}
