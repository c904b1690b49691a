//! Which requests the proxy marks as safe to retry (RFC 9114, section 4.1.1).

use std::io::{BufRead as _, BufReader, Write as _};

use super::Step::OpenRequest;
use super::{CONFIG, POST, endpoint, fields, run, run_steps, start_with};
use crate::http2::case::Case;

pub(crate) const CASES: &[Case] =
    &[case!(post_that_reached_a_server_is_not_marked_rejected).standfast_only()];

fn post_that_reached_a_server_is_not_marked_rejected() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("its address").port();
    std::thread::spawn(move || {
        let (mut socket, _) = listener.accept().expect("the proxy");
        let reader = BufReader::new(socket.try_clone().expect("a socket"));
        let mut heads = reader.lines().map_while(Result::ok).filter(String::is_empty);
        heads.next();
        socket.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").expect("a write");
        heads.next();
    });
    let subject = start_with("not-rejected", &CONFIG.replace(" proto h2", ""), port);
    let post = OpenRequest(fields(&[POST[0], POST[1], (":path", "/1"), POST[3]]), true);
    let received = run(async { run_steps(&endpoint(), subject.port, &[post.clone(), post]).await });
    assert_eq!(received, "200 INTERNAL_ERROR alive");
}
