//! A DNS server that has four SRV records, with their addresses, for every name.

use std::net::{Ipv4Addr, UdpSocket};
use std::sync::OnceLock;
use std::thread;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};

use crate::proxy::Result;

pub(super) const ADDRESS: &str = "127.0.0.1:53";
pub(super) const RECORDS: u8 = 4;

/// HAProxy sends all queries at once, and would lose most of the responses to a faster server.
const PAUSE: Duration = Duration::from_micros(100);
const HEADER_LENGTH: usize = 12;
const TYPE_A: u8 = 1;
const TYPE_SRV: u8 = 33;
/// A compression pointer to the name in the question.
const QUESTION_NAME: [u8; 2] = [0xc0, HEADER_LENGTH as u8];

/// Starts the server, unless it is running. It runs until the program ends.
pub(super) fn start() -> Result<()> {
    static THREAD: OnceLock<thread::JoinHandle<()>> = OnceLock::new();
    if THREAD.get().is_none() {
        let socket = UdpSocket::bind(ADDRESS)?;
        setsockopt(&socket, sockopt::RcvBufForce, &(16 << 20))?;
        THREAD.get_or_init(|| thread::spawn(move || serve(&socket)));
    }
    Ok(())
}

fn serve(socket: &UdpSocket) {
    let mut query = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut query) {
        if let Some(response) = respond(&query[..length]) {
            // The client may have exited.
            let _ = socket.send_to(&response, client);
        }
        thread::sleep(PAUSE);
    }
}

/// The targets of `_http._tcp.NAME` are `1.NAME`, `2.NAME` and so on. Other queries are ignored.
fn respond(query: &[u8]) -> Option<Vec<u8>> {
    let (header, rest) = query.split_at_checked(HEADER_LENGTH)?;
    let name_length = rest.iter().position(|byte| *byte == 0)? + 1;
    let question = rest.get(..name_length + 4)?;
    let domain = question[..name_length].strip_prefix(b"\x05_http\x04_tcp")?;

    // The query's id, the flags of an authoritative response, and the four counts.
    let counts = [0, 1, 0, RECORDS, 0, 0, 0, RECORDS];
    let mut response = [&header[..2], &[0x85, 0x80], &counts, question].concat();
    let target = |number: u8| [&[1, b'0' + number], domain].concat();
    for number in 1..=RECORDS {
        let priority_weight_port = [0u16, 256, 8000].map(u16::to_be_bytes).concat();
        let data = [priority_weight_port, target(number)].concat();
        response.extend(record(&QUESTION_NAME, TYPE_SRV, &data));
    }
    for number in 1..=RECORDS {
        let address = Ipv4Addr::new(127, 1, 0, number);
        response.extend(record(&target(number), TYPE_A, &address.octets()));
    }
    Some(response)
}

/// A record of the class IN, with a TTL of one second.
fn record(name: &[u8], kind: u8, data: &[u8]) -> Vec<u8> {
    [name, &[0, kind, 0, 1, 0, 0, 0, 1, 0, data.len() as u8], data].concat()
}
