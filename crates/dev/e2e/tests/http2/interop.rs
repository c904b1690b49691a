//! A third-party client and server with the proxy between them: many concurrent streams with varied
//! sizes and windows, trailers, interim responses and resets. The stream number determines the
//! behaviour, so each side knows what to expect.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use e2e::rng::Rng;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http_types::{HeaderMap, Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::http2::assert_no_failures;
use crate::http2::case::Case;
use crate::http2::subject::Subject;

pub(crate) const CASES: &[Case] =
    &[case!(messages_between_third_party_peers_arrive_unchanged).standfast_only()];

const CONFIG: &str = "
defaults
  mode http
  retries 0
  timeout connect 5s
  timeout client 20s
  timeout server 20s
listen fe
  bind 127.0.0.1:PORT proto h2
  http-reuse always
  server s 127.0.0.1:SERVER proto h2
";

const CONNECTIONS: u64 = 8;
const STREAMS: u64 = 60;

pub(crate) type Failures = Arc<Mutex<Vec<String>>>;

/// One direction of a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Direction {
    pub(crate) size: usize,
    /// The number of bytes per write.
    pub(crate) step: usize,
    pub(crate) trailers: bool,
    /// The stream is reset after this many bytes.
    pub(crate) reset_after: Option<usize>,
}

/// The behaviour of one stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) id: u64,
    pub(crate) up: Direction,
    pub(crate) down: Direction,
    pub(crate) interim: usize,
    /// The response starts before the whole request has been read.
    early: bool,
}

impl Direction {
    fn new(rng: &mut Rng, is_reset: bool) -> Self {
        let size = match rng.below(4) {
            0 => 0,
            1 => rng.below(100),
            2 => rng.below(20_000),
            _ => rng.below(300_000),
        };
        let reset_after = is_reset.then(|| rng.below(size + 1));
        Self { size, step: 1 + rng.below(40_000), trailers: rng.below(3) == 0, reset_after }
    }
}

impl Plan {
    pub(crate) fn new(id: u64) -> Self {
        let mut rng = Rng::new(id);
        let roll = rng.below(8);
        let up = Direction::new(&mut rng, roll == 0);
        let down = Direction::new(&mut rng, roll == 1);
        let interim = if rng.below(3) == 0 { 1 + rng.below(3) } else { 0 };
        Self { id, up, down, interim, early: rng.below(2) == 0 }
    }
}

/// The bytes of a message from offset `from` to `to`.
pub(crate) fn content(id: u64, from: usize, to: usize) -> Bytes {
    (from..to).map(|at| ((id as usize).wrapping_mul(31) + at + (at >> 8)) as u8).collect()
}

pub(crate) fn trailers(id: u64) -> HeaderMap {
    let mut map = HeaderMap::new();
    map.insert("x-end", id.into());
    map
}

/// Sends a range of a message, and ends the stream if `ends` is set.
async fn send(
    stream: &mut SendStream<Bytes>,
    id: u64,
    direction: Direction,
    range: (usize, usize),
    ends: bool,
) -> Result<(), String> {
    let (mut at, end) = range;
    while at < end {
        if direction.reset_after.is_some_and(|most| at >= most) {
            stream.send_reset(Reason::INTERNAL_ERROR);
            return Ok(());
        }
        stream.reserve_capacity(direction.step.min(end - at));
        while stream.capacity() == 0 {
            match poll_fn(|context| stream.poll_capacity(context)).await {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error.to_string()),
                None => return Err("the stream is closed".to_owned()),
            }
        }
        let next = (at + stream.capacity().min(direction.step)).min(end);
        let last = ends && next == end && !direction.trailers && direction.reset_after.is_none();
        stream.send_data(content(id, at, next), last).map_err(|error| error.to_string())?;
        at = next;
        if last {
            return Ok(());
        }
    }
    match ends {
        true if direction.reset_after.is_some() => stream.send_reset(Reason::INTERNAL_ERROR),
        true if direction.trailers => {
            stream.send_trailers(trailers(id)).map_err(|error| error.to_string())?;
        }
        true => stream.send_data(Bytes::new(), true).map_err(|error| error.to_string())?,
        false => {}
    }
    Ok(())
}

/// Reads a message and compares it with what was sent.
async fn receive(stream: &mut RecvStream, id: u64, direction: Direction) -> Result<(), String> {
    let mut at = 0;
    while let Some(data) = stream.data().await {
        let data =
            data.map_err(|error| format!("{error} after {at} of {} bytes", direction.size))?;
        if data != content(id, at, at + data.len()) {
            return Err(format!("WRONG bytes after {at}"));
        }
        at += data.len();
        let _ = stream.flow_control().release_capacity(data.len());
    }
    let end = stream.trailers().await.map_err(|error| error.to_string())?;
    if direction.reset_after.is_some() {
        return Err(format!("WRONG: ended as if it were whole, after {at} bytes"));
    }
    let sent = direction.trailers.then(|| trailers(id));
    if at != direction.size || end != sent {
        return Err(format!(
            "WRONG end after {at} of {} bytes: {end:?}, not {sent:?}",
            direction.size
        ));
    }
    Ok(())
}

async fn handle_request(
    request: Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
) -> Result<(), String> {
    let id = request.uri().path()[1..].parse().map_err(|_| "WRONG path")?;
    let plan = Plan::new(id);
    let mut body = request.into_body();
    for _ in 0..plan.interim {
        let hint = Response::builder().status(103).header("x-id", id).body(()).unwrap();
        respond.send_informational(hint).map_err(|error| error.to_string())?;
    }
    let head = Response::builder().status(200).header("x-id", id).body(()).unwrap();
    let half = if plan.early { plan.down.size / 2 } else { 0 };
    let mut sending = None;
    if plan.early {
        let mut stream = respond.send_response(head.clone(), false).map_err(|it| it.to_string())?;
        send(&mut stream, id, plan.down, (0, half), false).await?;
        sending = Some(stream);
    }
    let received = receive(&mut body, id, plan.up).await;
    let mut stream = match sending {
        Some(stream) => stream,
        None => respond.send_response(head, false).map_err(|error| error.to_string())?,
    };
    received?;
    send(&mut stream, id, plan.down, (half, plan.down.size), true).await
}

pub(crate) async fn serve(listener: TcpListener, failures: Failures) {
    while let Ok((socket, _)) = listener.accept().await {
        let failures = Arc::clone(&failures);
        tokio::spawn(async move {
            let mut builder = h2::server::Builder::new();
            builder.initial_window_size(10_000).max_concurrent_streams(50);
            let Ok(mut connection) = builder.handshake::<_, Bytes>(socket).await else { return };
            while let Some(Ok((request, respond))) = connection.accept().await {
                let failures = Arc::clone(&failures);
                let path = request.uri().path().to_owned();
                tokio::spawn(async move {
                    if let Err(why) = handle_request(request, respond).await
                        && why.contains("WRONG")
                    {
                        failures.lock().unwrap().push(format!("the server, {path}: {why}"));
                    }
                });
            }
        });
    }
}

async fn send_request(
    mut client: h2::client::SendRequest<Bytes>,
    plan: Plan,
) -> Result<(), String> {
    let id = plan.id;
    let request = Request::post(format!("http://a.example/{id}")).body(()).unwrap();
    poll_fn(|context| client.poll_ready(context)).await.map_err(|error| error.to_string())?;
    let (mut response, mut stream) =
        client.send_request(request, false).map_err(|error| error.to_string())?;
    let sending = send(&mut stream, id, plan.up, (0, plan.up.size), true);
    let receiving = async {
        let mut interim = 0;
        while let Some(hint) = poll_fn(|context| response.poll_informational(context)).await {
            let hint = hint.map_err(|error| error.to_string())?;
            interim += usize::from(hint.status() == 103);
        }
        let response = response.await.map_err(|error| error.to_string())?;
        if response.status() == 502 && plan.down.reset_after.is_some() {
            return Err("the server reset the stream before its head was forwarded".to_owned());
        }
        if response.status() != 200 || response.headers()["x-id"] != id.to_string() {
            return Err(format!("WRONG head: {response:?}"));
        }
        if interim != plan.interim {
            return Err(format!("WRONG: {interim} interim responses, not {}", plan.interim));
        }
        receive(&mut response.into_body(), id, plan.down).await
    };
    let (sent, received) = tokio::join!(sending, receiving);
    let broken = plan.up.reset_after.or(plan.down.reset_after).is_some();
    match sent.and(received) {
        Ok(()) if plan.up.reset_after.is_some() => {
            Err("WRONG: a response to half a request".to_owned())
        }
        Err(why) if !broken || why.contains("WRONG") => Err(why),
        _ => Ok(()),
    }
}

async fn run_client(port: u16, number: u64, failures: Failures) {
    let mut rng = Rng::new(number);
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(rng.pick(&[50, 1000, 65_535, 1_000_000]))
        .initial_connection_window_size(65_535 + rng.below(1_000_000) as u32)
        .max_frame_size(16_384 + rng.below(100_000) as u32)
        .header_table_size(rng.pick(&[0, 100, 4096, 65_536]));
    #[expect(clippy::disallowed_methods, reason = "a test may panic")]
    let socket = TcpStream::connect(("127.0.0.1", port)).await.expect("the proxy listens");
    let (client, connection) = builder.handshake::<_, Bytes>(socket).await.expect("a handshake");
    tokio::spawn(connection);
    let mut requests = JoinSet::new();
    for stream in 0..STREAMS {
        let plan = Plan::new(number * 1000 + stream);
        let (client, failures) = (client.clone(), Arc::clone(&failures));
        requests.spawn(async move {
            let result = timeout(Duration::from_secs(40), send_request(client, plan)).await;
            if let Err(why) = result.unwrap_or_else(|_| Err("timeout".to_owned())) {
                failures.lock().unwrap().push(format!("{why}: {plan:?}"));
            }
        });
    }
    while requests.join_next().await.is_some() {}
}

fn messages_between_third_party_peers_arrive_unchanged() {
    // HAProxy 2.6 fails: uploads on one connection wait for each other, some forever.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let failures = Failures::default();
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let subject = Subject::start("interop", &CONFIG.replace("SERVER", &port.to_string()));
        tokio::spawn(serve(listener, Arc::clone(&failures)));
        let mut clients = JoinSet::new();
        for number in 1..=CONNECTIONS {
            clients.spawn(run_client(subject.port, number, Arc::clone(&failures)));
        }
        while clients.join_next().await.is_some() {}
    });
    let failures = std::mem::take(&mut *failures.lock().unwrap());
    assert_no_failures(&failures, (CONNECTIONS * STREAMS) as usize);
}
