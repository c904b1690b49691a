//! A web server that can be killed, and whose responses identify their request.
//!
//! `GET /7/300` returns 300 bytes derived from the number 7. The checksum of the request body is
//! returned in `x-sum`.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::proxy_soak::{Flag, is_set};

pub(crate) struct Origin {
    number: usize,
    port: u16,
    /// Set when the server is killed. Each restart has a new flag.
    dead: Flag,
    open: Arc<Mutex<Vec<TcpStream>>>,
}

impl Origin {
    pub(crate) fn start(number: usize) -> Self {
        // Below the ephemeral range, so that no client takes it while the server is dead.
        let port = 8000 + u16::try_from(number).expect("few servers");
        let listener = TcpListener::bind(("127.0.0.1", port)).expect("a free port");
        let mut origin = Self { number, port, dead: Flag::default(), open: Arc::default() };
        origin.listen(listener);
        origin
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn is_running(&self) -> bool {
        !is_set(&self.dead)
    }

    fn listen(&mut self, listener: TcpListener) {
        self.dead = Flag::default();
        listener.set_nonblocking(true).expect("a socket");
        let (dead, open, number) = (Arc::clone(&self.dead), Arc::clone(&self.open), self.number);
        thread::spawn(move || {
            while !is_set(&dead) {
                let Ok((client, _)) = listener.accept() else {
                    thread::sleep(Duration::from_millis(1));
                    continue;
                };
                let _ = client.set_nonblocking(false);
                let _ = client.set_nodelay(true);
                if let Ok(copy) = client.try_clone() {
                    open.lock().expect("no panic").push(copy);
                }
                // The thread ends when the client aborts.
                thread::spawn(move || serve(&client, number));
            }
        });
    }

    /// Closes the listener and all connections.
    pub(crate) fn kill(&mut self) {
        self.dead.store(true, std::sync::atomic::Ordering::Relaxed);
        for stream in self.open.lock().expect("no panic").drain(..) {
            let _ = stream.shutdown(Shutdown::Both);
        }
    }

    pub(crate) fn restart(&mut self) {
        if self.is_running() {
            return;
        }
        // The previous listener's thread still holds the port for a moment.
        for _ in 0..1000 {
            if let Ok(listener) = TcpListener::bind(("127.0.0.1", self.port)) {
                return self.listen(listener);
            }
            thread::sleep(Duration::from_millis(5));
        }
        panic!("port {} is not free again", self.port);
    }
}

/// The byte at `offset` of the response body for request `id`.
pub(crate) fn byte(id: u64, offset: usize) -> u8 {
    (id as usize).wrapping_mul(31).wrapping_add(offset) as u8
}

fn serve(client: &TcpStream, number: usize) -> io::Result<()> {
    let mut input = BufReader::new(client);
    loop {
        let mut line = String::new();
        if input.read_line(&mut line)? == 0 {
            return Ok(());
        }
        let mut words = line.split(' ');
        let (method, target) =
            (words.next().unwrap_or_default().to_owned(), words.next().unwrap_or_default());
        let mut parts = target.split('/').skip(1).map(|part| part.parse().unwrap_or(0_u64));
        let (id, size) = (parts.next().unwrap_or(0), parts.next().unwrap_or(0) as usize);
        let (mut length, mut chunked) = (0, false);
        loop {
            let mut field = String::new();
            input.read_line(&mut field)?;
            let field = field.trim().to_ascii_lowercase();
            if field.is_empty() {
                break;
            }
            if let Some(value) = field.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap_or(0);
            }
            chunked |= field == "transfer-encoding: chunked";
        }
        let sum = match chunked {
            true => sum_of_chunks(&mut input)?,
            false => sum(&mut input, length)?,
        };
        let mut out =
            format!("HTTP/1.1 200 OK\r\nx-server: {number}\r\nx-id: {id}\r\nx-sum: {sum}\r\n")
                .into_bytes();
        let body: Vec<u8> = (0..size).map(|offset| byte(id, offset)).collect();
        if id % 3 == 0 && method != "HEAD" {
            out.extend_from_slice(b"transfer-encoding: chunked\r\n\r\n");
            for chunk in body.chunks(1 + (id as usize * 7) % 9000) {
                out.extend_from_slice(format!("{:x}\r\n", chunk.len()).as_bytes());
                out.extend_from_slice(chunk);
                out.extend_from_slice(b"\r\n");
            }
            out.extend_from_slice(b"0\r\n\r\n");
        } else {
            out.extend_from_slice(format!("content-length: {size}\r\n\r\n").as_bytes());
            if method != "HEAD" {
                out.extend_from_slice(&body);
            }
        }
        (&*client).write_all(&out)?;
    }
}

fn sum(input: &mut BufReader<&TcpStream>, length: u64) -> io::Result<u64> {
    let mut body = Vec::new();
    if input.by_ref().take(length).read_to_end(&mut body)? as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(body.iter().map(|byte| u64::from(*byte)).sum())
}

fn sum_of_chunks(input: &mut BufReader<&TcpStream>) -> io::Result<u64> {
    let mut all = 0;
    loop {
        let mut line = String::new();
        input.read_line(&mut line)?;
        let size =
            line.trim().split(';').next().and_then(|size| u64::from_str_radix(size, 16).ok());
        let size = size.ok_or(io::ErrorKind::InvalidData)?;
        all += sum(input, size)?;
        input.read_line(&mut line)?;
        if size == 0 {
            return Ok(all);
        }
    }
}
