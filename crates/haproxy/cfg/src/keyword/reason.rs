//! Reasons why a keyword has no effect or is refused, shared by several tables. They appear in warnings and in the
//! reference.

pub(crate) const EARLY_DATA: &str = "TLS early data (0-RTT) is not supported";
pub(crate) const ECH: &str = "Encrypted Client Hello is not supported";
pub(crate) const KTLS: &str = "kernel TLS is not used";
pub(crate) const NPN: &str = "NPN is obsolete; use alpn";
pub(crate) const ONE_PROCESS: &str = "there is only one worker process";
pub(crate) const QUIC_TO_SERVERS: &str = "HTTP/3 to servers is not supported";
pub(crate) const REVERSE_HTTP: &str = "reverse HTTP (rhttp@) is not supported";
pub(crate) const SHARDS: &str = "peers do not shard stick tables";
pub(crate) const THREADS: &str = "each connection goes to the thread with the fewest connections";
