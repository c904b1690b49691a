//! The last step of a reload, which resets what generations share.

use std::sync::atomic::Ordering;

use proxy_core::state::{Generation, ServerState};
use proxy_io::lock::lock;
use proxy_select::health::{Cause, Change};
use proxy_select::select::Usable;

use crate::pause;

/// Resets what generations have to share, such as the state of listening sockets, and journals the servers that the
/// reload has brought back.
pub(crate) fn finish(generation: &Generation, before: &Generation) {
    let process = &generation.process;
    process.maxconn.store(process.hard_maxconn.load(Ordering::Relaxed), Ordering::Relaxed);
    for proxy in &generation.proxies {
        if pause::pause(proxy, generation, false) {
            generation.log_pause(proxy, false);
            process.events.report_pause(proxy, false);
        }
        let Some(old) = before.backend(&proxy.config.name) else { continue };
        let serves = |server: &ServerState| lock(&server.health).usable() == Usable::Yes;
        for server in proxy.servers.iter().filter(|it| serves(it)) {
            if old.server(&server.config.name).is_some_and(|old| !serves(old)) {
                let reason = Some("reset by a reload");
                process.events.report_server(proxy, server, &Change::Up(Cause::Check), reason);
            }
        }
    }
}
