//! Who may begin a connection: the rules of `quic-initial`, and the client's port.

use std::net::Ipv4Addr;

use quinn::{ConnectionError, Endpoint, TransportErrorCode};
use tokio::time::timeout;

use super::{CONFIG, Duration, NOWHERE, client_config, is_other, run, start_with};

#[test]
fn rules_decide_on_the_first_packet() {
    if is_other() {
        return;
    }
    let rules = "frontend fe
  quic-initial accept if { src 127.0.0.2 }
  quic-initial send-retry if { src 127.0.0.3 }
  quic-initial dgram-drop if { src 127.0.0.4 }
  quic-initial reject";
    let subject = start_with("initial", &CONFIG.replace("frontend fe", rules), NOWHERE);
    run(async {
        let begin = |host, port| {
            let endpoint = Endpoint::client((Ipv4Addr::new(127, 0, 0, host), port).into()).ok()?;
            let to = (Ipv4Addr::LOCALHOST, subject.port).into();
            Some(endpoint.connect_with(client_config(), to, "a.example").expect("a name"))
        };
        let from = |host| begin(host, 0).expect("a port");
        // Only root can have the port of a service.
        let unheard = [Some(from(4)), begin(2, 1023)];
        from(2).await.expect("a handshake");
        from(3).await.expect("a handshake after a retry");
        let refused = from(5).await.expect_err("a refusal");
        assert!(
            matches!(&refused, ConnectionError::ConnectionClosed(it)
                if it.error_code == TransportErrorCode::CONNECTION_REFUSED),
            "{refused}"
        );
        // They have asked before the others.
        for client in unheard.into_iter().flatten() {
            assert!(timeout(Duration::ZERO, client).await.is_err());
        }
    });
}
