//! IPVS netlink messages: nothing panics, everything can be formatted, and accepted messages
//! round-trip.

use netlink::ipvs::{Reply, Request, ServiceKey, decode, encode};

/// Decodes the bytes as a datagram, once for a service of each family.
pub fn run(data: &[u8]) {
    for key in ["TCP 198.51.100.1:80", "FWM 1 IPv6"] {
        let key: ServiceKey = key.parse().expect("a service");
        for reply in decode(data, &key) {
            let _ = format!("{reply:?}");
            round_trip(reply, &key);
        }
    }
}

fn round_trip(reply: Reply, key: &ServiceKey) {
    let (request, expected) = match reply {
        Reply::Service(mut state) => {
            assert_eq!(state.key.to_string().parse(), Ok(state.key), "the key round-trips as text");
            state.counters = Default::default();
            (Request::NewService(state.key, state.service.clone()), Reply::Service(state))
        }
        Reply::Destination(mut state) => {
            let _ = state.destination.forwarding.to_string();
            (state.active, state.inactive, state.persistent) = (0, 0, 0);
            state.counters = Default::default();
            let request = Request::NewDestination(state.service, state.address, state.destination);
            (request, Reply::Destination(state))
        }
        Reply::Daemon(daemon) => (Request::StartDaemon(daemon.clone()), Reply::Daemon(daemon)),
        Reply::Timeouts(timeouts) => (Request::SetTimeouts(timeouts), Reply::Timeouts(timeouts)),
        Reply::Info(_) => return,
    };
    // The only decoded values that cannot be encoded are names that are too long for the kernel.
    let Ok(bytes) = encode(&request) else { return };
    assert_eq!(decode(&bytes, key), [expected], "{request:?}");
}
