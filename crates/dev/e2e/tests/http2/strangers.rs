//! A third-party client and server with the proxy between them: many concurrent streams with varied
//! sizes and windows, trailers, interim responses and resets. The stream number determines the
//! behaviour, so each side knows what to expect.

use std::future::poll_fn;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use e2e::dice::Dice;
use h2::server::SendResponse;
use h2::{Reason, RecvStream, SendStream};
use http_types::{HeaderMap, Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::http2::case::Case;
use crate::http2::judge;
use crate::http2::subject::Subject;

pub(crate) const CASES: &[Case] =
    &[case!(what_strangers_say_to_each_other_arrives_unchanged).standfast_only()];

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
pub(crate) struct Way {
    pub(crate) size: usize,
    /// The number of bytes per write.
    pub(crate) step: usize,
    pub(crate) trailers: bool,
    /// The stream is reset after this many bytes.
    pub(crate) breaks: Option<usize>,
}

/// The behaviour of one stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Plan {
    pub(crate) id: u64,
    pub(crate) up: Way,
    pub(crate) down: Way,
    pub(crate) interim: usize,
    /// The response starts before the whole request has been read.
    early: bool,
}

impl Way {
    fn new(dice: &mut Dice, breaks: bool) -> Self {
        let size = match dice.below(4) {
            0 => 0,
            1 => dice.below(100),
            2 => dice.below(20_000),
            _ => dice.below(300_000),
        };
        let breaks = breaks.then(|| dice.below(size + 1));
        Self { size, step: 1 + dice.below(40_000), trailers: dice.below(3) == 0, breaks }
    }
}

impl Plan {
    pub(crate) fn new(id: u64) -> Self {
        let mut dice = Dice::new(id);
        let breaks = dice.below(8);
        let up = Way::new(&mut dice, breaks == 0);
        let down = Way::new(&mut dice, breaks == 1);
        let interim = if dice.below(3) == 0 { 1 + dice.below(3) } else { 0 };
        Self { id, up, down, interim, early: dice.below(2) == 0 }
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
    way: Way,
    range: (usize, usize),
    ends: bool,
) -> Result<(), String> {
    let (mut at, end) = range;
    while at < end {
        if way.breaks.is_some_and(|most| at >= most) {
            stream.send_reset(Reason::INTERNAL_ERROR);
            return Ok(());
        }
        stream.reserve_capacity(way.step.min(end - at));
        while stream.capacity() == 0 {
            match poll_fn(|context| stream.poll_capacity(context)).await {
                Some(Ok(_)) => {}
                Some(Err(error)) => return Err(error.to_string()),
                None => return Err("nobody takes it".to_owned()),
            }
        }
        let next = (at + stream.capacity().min(way.step)).min(end);
        let last = ends && next == end && !way.trailers && way.breaks.is_none();
        stream.send_data(content(id, at, next), last).map_err(|error| error.to_string())?;
        at = next;
        if last {
            return Ok(());
        }
    }
    match ends {
        true if way.breaks.is_some() => stream.send_reset(Reason::INTERNAL_ERROR),
        true if way.trailers => {
            stream.send_trailers(trailers(id)).map_err(|error| error.to_string())?;
        }
        true => stream.send_data(Bytes::new(), true).map_err(|error| error.to_string())?,
        false => {}
    }
    Ok(())
}

/// Reads a message and compares it with what was sent.
async fn hear(stream: &mut RecvStream, id: u64, way: Way) -> Result<(), String> {
    let mut at = 0;
    while let Some(data) = stream.data().await {
        let data = data.map_err(|error| format!("{error} after {at} of {} bytes", way.size))?;
        if data != content(id, at, at + data.len()) {
            return Err(format!("WRONG bytes after {at}"));
        }
        at += data.len();
        let _ = stream.flow_control().release_capacity(data.len());
    }
    let end = stream.trailers().await.map_err(|error| error.to_string())?;
    if way.breaks.is_some() {
        return Err(format!("WRONG: ended as if it were whole, after {at} bytes"));
    }
    let sent = way.trailers.then(|| trailers(id));
    if at != way.size || end != sent {
        return Err(format!("WRONG end after {at} of {} bytes: {end:?}, not {sent:?}", way.size));
    }
    Ok(())
}

async fn answer(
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
    let heard = hear(&mut body, id, plan.up).await;
    let mut stream = match sending {
        Some(stream) => stream,
        None => respond.send_response(head, false).map_err(|error| error.to_string())?,
    };
    heard?;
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
                    if let Err(why) = answer(request, respond).await
                        && why.contains("WRONG")
                    {
                        failures.lock().unwrap().push(format!("the server, {path}: {why}"));
                    }
                });
            }
        });
    }
}

async fn ask(mut client: h2::client::SendRequest<Bytes>, plan: Plan) -> Result<(), String> {
    let id = plan.id;
    let request = Request::post(format!("http://a.example/{id}")).body(()).unwrap();
    poll_fn(|context| client.poll_ready(context)).await.map_err(|error| error.to_string())?;
    let (mut answer, mut stream) =
        client.send_request(request, false).map_err(|error| error.to_string())?;
    let sending = send(&mut stream, id, plan.up, (0, plan.up.size), true);
    let hearing = async {
        let mut interim = 0;
        while let Some(hint) = poll_fn(|context| answer.poll_informational(context)).await {
            let hint = hint.map_err(|error| error.to_string())?;
            interim += usize::from(hint.status() == 103);
        }
        let answer = answer.await.map_err(|error| error.to_string())?;
        if answer.status() == 502 && plan.down.breaks.is_some() {
            return Err("the server broke off before its head was on its way".to_owned());
        }
        if answer.status() != 200 || answer.headers()["x-id"] != id.to_string() {
            return Err(format!("WRONG head: {answer:?}"));
        }
        if interim != plan.interim {
            return Err(format!("WRONG: {interim} interim answers, not {}", plan.interim));
        }
        hear(&mut answer.into_body(), id, plan.down).await
    };
    let (sent, heard) = tokio::join!(sending, hearing);
    let broken = plan.up.breaks.or(plan.down.breaks).is_some();
    match sent.and(heard) {
        Ok(()) if plan.up.breaks.is_some() => Err("WRONG: an answer to half a request".to_owned()),
        Err(why) if !broken || why.contains("WRONG") => Err(why),
        _ => Ok(()),
    }
}

async fn visit(port: u16, number: u64, failures: Failures) {
    let mut dice = Dice::new(number);
    let mut builder = h2::client::Builder::new();
    builder
        .initial_window_size(dice.pick(&[50, 1000, 65_535, 1_000_000]))
        .initial_connection_window_size(65_535 + dice.below(1_000_000) as u32)
        .max_frame_size(16_384 + dice.below(100_000) as u32)
        .header_table_size(dice.pick(&[0, 100, 4096, 65_536]));
    #[expect(clippy::disallowed_methods, reason = "a test may panic")]
    let socket = TcpStream::connect(("127.0.0.1", port)).await.expect("the proxy listens");
    let (client, connection) = builder.handshake::<_, Bytes>(socket).await.expect("it speaks");
    tokio::spawn(connection);
    let mut asking = JoinSet::new();
    for stream in 0..STREAMS {
        let plan = Plan::new(number * 1000 + stream);
        let (client, failures) = (client.clone(), Arc::clone(&failures));
        asking.spawn(async move {
            let asked = timeout(Duration::from_secs(40), ask(client, plan)).await;
            if let Err(why) = asked.unwrap_or_else(|_| Err("no end".to_owned())) {
                failures.lock().unwrap().push(format!("{why}: {plan:?}"));
            }
        });
    }
    while asking.join_next().await.is_some() {}
}

fn what_strangers_say_to_each_other_arrives_unchanged() {
    // HAProxy 2.6 fails: uploads on one connection wait for each other, some forever.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let failures = Failures::default();
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("its address").port();
        let subject = Subject::start("strangers", &CONFIG.replace("SERVER", &port.to_string()));
        tokio::spawn(serve(listener, Arc::clone(&failures)));
        let mut visiting = JoinSet::new();
        for number in 1..=CONNECTIONS {
            visiting.spawn(visit(subject.port, number, Arc::clone(&failures)));
        }
        while visiting.join_next().await.is_some() {}
    });
    let failures = std::mem::take(&mut *failures.lock().unwrap());
    judge(&failures, (CONNECTIONS * STREAMS) as usize);
}
