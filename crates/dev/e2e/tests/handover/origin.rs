//! The servers. Each responds to every `?` that it receives with the number of the node that carries the connection.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use e2e::Outcome;
use lab::Namespace;

/// The port of the program that runs on each node, beside the proxy.
pub(crate) const LOCAL_PORT: u16 = 7000;

/// The TCP and HTTP servers behind the proxies.
pub(crate) struct Origin {
    /// Each open connection holds a clone.
    open: Arc<()>,
}

impl Origin {
    pub(crate) fn start(machine: &Namespace) -> Outcome<Self> {
        let open = Arc::new(());
        for (port, serve) in [(8000, serve_tcp as fn(&TcpStream, u8) -> _), (8080, serve_http)] {
            let open = Arc::downgrade(&open);
            listen(machine, port, move |stream| {
                let _open = open.upgrade();
                match stream.peer_addr()?.ip().to_canonical() {
                    IpAddr::V4(proxy) => serve(stream, proxy.octets()[3]),
                    IpAddr::V6(_) => Ok(()),
                }
            })?;
        }
        Ok(Self { open })
    }

    /// The number of connections from proxies.
    pub(crate) fn connections(&self) -> usize {
        Arc::strong_count(&self.open) - 1
    }
}

/// Starts a program on node `number` that knows nothing of Standfast.
pub(crate) fn start_local(machine: &Namespace, number: usize) -> Outcome {
    listen(machine, LOCAL_PORT, move |stream| serve_tcp(stream, number as u8))
}

fn listen(
    machine: &Namespace,
    port: u16,
    serve: impl Fn(&TcpStream) -> io::Result<()> + Clone + Send + 'static,
) -> Outcome {
    let listener = machine.run(move || TcpListener::bind(("::", port)))?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(&stream));
        }
    });
    Ok(())
}

fn serve_tcp(stream: &TcpStream, node: u8) -> io::Result<()> {
    respond_to_each(BufReader::new(stream), &[b'0' + node])
}

fn serve_http(mut stream: &TcpStream, node: u8) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let lines = (&mut reader).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let Some(request) = head.first() else { return Ok(()) };
        if request.contains("/websocket") {
            // The response to the sample key of RFC 6455.
            stream.write_all(
                b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                  sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n\r\n",
            )?;
            return respond_to_each(reader, &[0x81, 1, b'0' + node]);
        }
        if request.contains("/stream") {
            stream.write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")?;
            return respond_to_each(reader, format!("1\r\n{node}\r\n").as_bytes());
        }
        let response = format!("HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{node}");
        stream.write_all(response.as_bytes())?;
    }
}

fn respond_to_each(reader: BufReader<&TcpStream>, response: &[u8]) -> io::Result<()> {
    let mut stream = *reader.get_ref();
    for byte in reader.bytes() {
        if byte? == b'?' {
            stream.write_all(response)?;
        }
    }
    Ok(())
}
