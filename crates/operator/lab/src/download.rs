//! A large file on a web server, and a client that downloads it at a limited rate.

use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::cluster::LIMIT;
use crate::{LabError, Namespace};

/// The size of the file.
pub(crate) const MEGABYTES: u8 = 60;
const MEGABYTE: usize = 1_000_000;
/// The client waits this long after each megabyte.
const PAUSE: Duration = Duration::from_millis(40);
const PORT: u16 = 8080;

/// Serves the file on port 8080, for any path. Each megabyte is filled with its number.
pub(crate) fn serve(machine: &Namespace) -> Result<(), LabError> {
    let listener = machine.run(|| TcpListener::bind(("0.0.0.0", PORT)));
    let listener =
        listener.map_err(|source| LabError::Io { what: "serve a file".into(), source })?;
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            thread::spawn(move || respond(&stream));
        }
    });
    Ok(())
}

fn respond(mut stream: &TcpStream) -> io::Result<()> {
    read_head(&mut BufReader::new(stream))?;
    let length = usize::from(MEGABYTES) * MEGABYTE;
    write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n")?;
    (0..MEGABYTES).try_for_each(|number| stream.write_all(&vec![number; MEGABYTE]))
}

fn read_head(reader: &mut impl BufRead) -> io::Result<()> {
    let end = reader.lines().find(|line| !line.as_ref().is_ok_and(|it| !it.is_empty()));
    end.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into())).map(drop)
}

/// A download in progress.
pub(crate) struct Download(JoinHandle<io::Result<()>>);

impl Download {
    /// Requests `/download` from `server`, and returns when the response has started.
    pub(crate) fn start(machine: &Namespace, server: SocketAddr) -> Result<Self, LabError> {
        let request = move || {
            let mut stream = TcpStream::connect_timeout(&server, LIMIT)?;
            stream.set_read_timeout(Some(LIMIT))?;
            write!(stream, "GET /download HTTP/1.1\r\nhost: {server}\r\n\r\n")?;
            let mut reader = BufReader::new(stream);
            read_head(&mut reader).map(|()| reader)
        };
        let mut reader = machine.run(request).map_err(failed)?;
        Ok(Self(thread::spawn(move || {
            let mut piece = vec![0; MEGABYTE];
            (0..MEGABYTES).try_for_each(|number| {
                thread::sleep(PAUSE);
                reader.read_exact(&mut piece)?;
                let is_intact = piece == vec![number; MEGABYTE];
                if is_intact { Ok(()) } else { Err(io::ErrorKind::InvalidData.into()) }
            })
        })))
    }

    /// Waits until the whole file has arrived unchanged.
    pub(crate) fn finish(self) -> Result<(), LabError> {
        self.0.join().map_err(|_| LabError::Missing("the download".into()))?.map_err(failed)
    }
}

fn failed(source: io::Error) -> LabError {
    LabError::Io { what: "download the file".into(), source }
}
