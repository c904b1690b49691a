use std::io::Write as _;
use std::net::{TcpListener, TcpStream};
use std::task::Waker;

use http::h1::Framing;
use http::{Head, Version, fcgi};
use proxy_io::socket::Socket;
use proxy_io::timer::Timer;
use tokio::io::ReadBuf;

use super::*;
use crate::mux::User;
use crate::transport;

/// Wraps a script's output in FastCGI records.
fn output(text: &[u8]) -> Vec<u8> {
    let record = |part: &[u8]| {
        let [high, low] = (part.len() as u16).to_be_bytes();
        [&[1, 6, 0, 1, high, low, 0, 0], part].concat()
    };
    text.chunks(32_000).flat_map(record).collect()
}

#[test]
fn a_long_fastcgi_response_resumes_as_soon_as_there_is_room() {
    const LENGTH: usize = 1_000_000;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    socket.set_nonblocking(true).unwrap();
    let (mut script, _) = listener.accept().unwrap();
    let records = output(&[b"\r\n".as_slice(), &[b'x'; LENGTH]].concat());
    // Its connection stays open.
    let script = std::thread::spawn(move || script.write_all(&records).map(|()| script));

    let received = proxy_io::runtime::runtime().unwrap().block_on(async {
        clock::tick();
        let side = Side::new(transport::Transport::Plain(Socket::from(socket)));
        let application = fcgi::Connection::new(fcgi::Settings::default());
        let mut driver = Driver::with_codec(side, Codec::FastCgi(application, None));
        let mut stream = Stream::to_server(Arc::clone(&driver.shared));
        stream.send_fastcgi_request(b"", false, Framing::None);
        let mut received = 0;
        let reading = std::future::poll_fn(|context| {
            // The driver is polled only when its waker fires.
            let _ = driver.poll(context);
            let mut room = [0; 20_000];
            while received < LENGTH {
                let mut room = ReadBuf::new(&mut room);
                std::task::ready!(stream.poll_read(context, &mut room)).unwrap();
                received += room.filled().len();
            }
            Poll::Ready(())
        });
        let _ = <Timer>::default().within(clock::now() + 10_000, reading).await;
        received
    });
    assert_eq!(received, LENGTH);
    script.join().unwrap().unwrap();
}

#[test]
fn a_response_received_by_another_thread_is_read_in_chunks() {
    const LENGTH: usize = 300_000;
    let application = Codec::FastCgi(fcgi::Connection::new(fcgi::Settings::default()), None);
    let shared =
        Driver::with_codec(Side::new(transport::Transport::disconnected()), application).shared;
    let mut stream = Stream::to_server(Arc::clone(&shared));
    stream.send_fastcgi_request(b"", false, Framing::None);
    lock(&shared).connection.receive(&output(b"\r\n"));
    let mut body = http::h1::Body::new(stream.take_head().unwrap().1.framing);
    let driver = std::thread::spawn(move || {
        for _ in 0..LENGTH {
            let record = output(b"x");
            lock(&shared).connection.receive(&record);
        }
    });

    let (mut received, mut room) = (0, [0; 1000]);
    loop {
        let is_all_there = driver.is_finished();
        let mut room = ReadBuf::new(&mut room);
        let read = stream.poll_read(&Context::from_waker(Waker::noop()), &mut room);
        if read.is_pending() && is_all_there {
            break;
        }
        received += body.advance(room.filled()).unwrap().data.len();
    }
    assert_eq!(received, LENGTH);
}

/// The connection of a client, and the stream of its request.
fn with_request() -> (Driver, Stream) {
    let mut client = Connection::<User>::new(Role::Client, Settings::default());
    let id = client.open().unwrap();
    let mut request = Head::request(b"GET", b"/", Version::Http11);
    request.add(b"host", b"example.com");
    client.send_head(id, &request, true, b"http");
    let mut server = Connection::new(Role::Server, Settings::default());
    server.receive(client.output());
    let driver =
        Driver::with_codec(Side::new(transport::Transport::disconnected()), Codec::Http2(server));
    let stream = driver.stream(id);
    (driver, stream)
}

#[test]
fn a_half_closed_client_gets_a_response_that_just_fits_its_window() {
    for (rest, is_whole) in [("\r\n0\r\n\r\n", true), ("\r\n1\r\nx\r\n0\r\n\r\n", false)] {
        let (driver, mut stream) = with_request();
        lock(&driver.shared).connection.hang_up();
        stream.send_head(&Head::response(200, b"", Version::Http11), Framing::Chunked);
        let body = format!("ffff\r\n{}{rest}", "x".repeat(0xffff));
        let (mut body, context) = (body.as_bytes(), Context::from_waker(Waker::noop()));
        while !body.is_empty() {
            let all = lock(&driver.shared).connection.output().len();
            lock(&driver.shared).connection.sent(all);
            match stream.poll_send(&context, [body, b""]) {
                Poll::Ready(Ok(length)) => body = &body[length..],
                Poll::Ready(Err(_)) => break,
                Poll::Pending => panic!("it waits for a window that the peer never opens"),
            }
        }
        assert_eq!(body.is_empty(), is_whole);
    }
}

#[test]
fn interim_responses_do_not_pile_up_for_a_client_that_does_not_read() {
    let (driver, mut stream) = with_request();
    // Returns whether one more was queued.
    let mut send_interim = || {
        let waiting = || lock(&driver.shared).connection.output().len();
        let before = waiting();
        stream.send_interim(&Head::response(103, b"Early Hints", Version::Http11));
        waiting() > before
    };

    assert!((10..100).contains(&(0..1000).filter(|_| send_interim()).count()));
    let all = lock(&driver.shared).connection.output().len();
    lock(&driver.shared).connection.sent(all);
    assert!(send_interim(), "the client has caught up");
}
