//! Runs the proxy's fuzz targets over their seeds.

#[path = "../../../../fuzz/src/over_seeds.rs"]
mod over_seeds;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/proxy_header.rs"]
mod proxy_header;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/runtime_api.rs"]
mod runtime_api;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/spoe.rs"]
mod spoe;
#[allow(unreachable_pub, reason = "public in the fuzz crate, from where it is shared")]
#[path = "../../../../fuzz/src/syslog.rs"]
mod syslog;

use self::over_seeds::over_seeds;

#[test]
fn proxy_protocol_headers() {
    over_seeds("proxy_header", 300, proxy_header::run);
}

#[test]
fn spoe_frames() {
    over_seeds("spoe", 300, spoe::run);
}

#[test]
fn runtime_api_commands() {
    over_seeds("runtime_api", 4, runtime_api::run);
}

#[test]
fn syslog_messages() {
    over_seeds("syslog", 300, syslog::run);
}
