use rustls::server::Acceptor;
use tokio::net::TcpListener;
use tokio_rustls::LazyConfigAcceptor;

use super::*;

/// An empty text means no token.
fn tokens(read: &str, write: &str) -> NodeTokens {
    let token = |text: &str| (!text.is_empty()).then(|| Secret::new(text));
    NodeTokens { read: token(read), write: token(write) }
}

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = sys::blocking::connect([listener.local_addr().unwrap()]).await.unwrap();
    (client, listener.accept().await.unwrap().0)
}

async fn start(stream: TcpStream) -> StartHandshake<TcpStream> {
    LazyConfigAcceptor::new(Acceptor::default(), stream).await.unwrap()
}

async fn serve(stream: TcpStream, tokens: &NodeTokens) -> Option<Access> {
    accept(start(stream).await, tokens).await.unwrap().map(|(_, access)| access)
}

/// Sends the proofs that `make` derives from the channel binding. Returns the server's proof.
async fn send(stream: TcpStream, make: impl FnOnce(&[u8]) -> [Proof; 2]) -> Proof {
    let name = ServerName::from(stream.peer_addr().unwrap().ip());
    let connector = TlsConnector::from(CLIENT_CONFIG.clone().unwrap());
    let mut stream = connector.connect(name, stream).await.unwrap();
    let proofs = make(&channel_binding(stream.get_ref().1).unwrap());
    stream.write_all(proofs.as_flattened()).await.unwrap();
    let mut theirs = [1; 32];
    stream.read_exact(&mut theirs).await.unwrap();
    theirs
}

#[tokio::test]
async fn each_side_grants_what_its_own_matching_token_allows() {
    let (read, write) = (Some(Access::Read), Some(Access::Write));
    for (client, server, expected) in [
        (tokens("r", "w"), tokens("r", "w"), (write, write)),
        (tokens("", "w"), tokens("r", "w"), (write, write)),
        (tokens("r", "w"), tokens("other", "w"), (write, write)),
        (tokens("r", "w"), tokens("r", "other"), (read, read)),
        (tokens("r", ""), tokens("r", ""), (read, read)),
        (tokens("r", "w").weakest(), tokens("r", "w"), (read, read)),
        (tokens("", "r"), tokens("r", "w"), (write, read)),
        (tokens("r", "w"), tokens("x", "y"), (None, None)),
        (tokens("", ""), tokens("", ""), (None, None)),
    ] {
        let (near, far) = sockets().await;
        let (connected, accepted) = tokio::join!(connect(near, &client), serve(far, &server));
        assert_eq!((connected.unwrap().map(|(_, access)| access), accepted), expected);
    }
}

#[tokio::test]
async fn a_proof_is_worthless_on_another_connection() {
    let server = tokens("r", "w");
    let mut recorded = [NO_PROOF; 2];
    let (near, far) = sockets().await;
    let record = |binding: &[u8]| {
        recorded[1] = proof(server.write.as_ref(), CLIENT, binding);
        recorded
    };
    assert_eq!(tokio::join!(send(near, record), serve(far, &server)).1, Some(Access::Write));
    let (near, far) = sockets().await;
    // The response does not depend on a token either.
    assert_eq!(tokio::join!(send(near, |_| recorded), serve(far, &server)), (NO_PROOF, None));
}

#[tokio::test]
async fn a_server_that_echoes_the_proof_is_refused() {
    let (near, far) = sockets().await;
    let echo = async {
        let config = SERVER_CONFIG.clone().unwrap();
        let mut stream = start(far).await.into_stream(config).await.unwrap();
        let mut theirs = [NO_PROOF; 2];
        stream.read_exact(theirs.as_flattened_mut()).await.unwrap();
        stream.write_all(&theirs[1]).await.unwrap();
    };
    let client = tokens("r", "w");
    assert!(tokio::join!(connect(near, &client), echo).0.unwrap().is_none());
}
