//! The warning after a reload that names the orders which it has not ended, as one of HAProxy would have.

use std::sync::atomic::Ordering;

use super::{is_emptied, member};
use crate::state::{NOBODY, World, limit_for, lock};

/// Names what orders still keep from clients after a reload, or in service: a script may count on that to undo them.
pub(crate) fn warn_of_orders(world: &World) {
    let (mut kept, mut unchecked, mut enabled) = (Vec::new(), Vec::new(), Vec::new());
    for proxy in world.proxies.iter().filter(|proxy| !proxy.config.disabled) {
        let name = &proxy.config.name;
        if proxy.maxconn.load(Ordering::Relaxed) == NOBODY {
            kept.push(format!("frontend {name} (maxconn 0)"));
        } else if proxy.paused.load(Ordering::Relaxed) {
            kept.push(format!("frontend {name}"));
        }
        for server in &proxy.servers {
            let (config, health) = (&server.config, lock(&server.health).clone());
            let named = || format!("server {name}/{}", config.name);
            if health.is_set_aside() || health.is_stranded() {
                kept.push(named());
            } else if config.weight > 0 && is_emptied(proxy, server) {
                kept.push(format!("{} (weight 0)", named()));
            } else if config.disabled && !health.is_maintained() {
                enabled.push(named());
            }
            if health.is_unchecked() {
                unchecked.push(named());
            }
        }
    }
    warn_of("out of service", kept);
    warn_of("not checked", unchecked);
    warn_of("enabled despite `disabled`", enabled);
    warn_of("limited", limited(world));
}

/// Where orders have set a lower `maxconn` than the file has.
fn limited(world: &World) -> Vec<String> {
    let mut all = Vec::new();
    let hard = world.process.hard_maxconn.load(Ordering::Relaxed);
    let now = world.process.maxconn.load(Ordering::Relaxed);
    if now < world.config.global.maxconn.unwrap_or(hard).min(hard) {
        all.push(format!("global (maxconn {now})"));
    }
    // 0 is no limit.
    let is_lower = |now: u32, written: u32| now > 0 && (written == 0 || now < written);
    for proxy in world.proxies.iter().filter(|proxy| !proxy.config.disabled) {
        let (name, now) = (&proxy.config.name, proxy.maxconn.load(Ordering::Relaxed));
        if now != NOBODY && is_lower(now, limit_for(proxy.config.maxconn)) {
            all.push(format!("frontend {name} (maxconn {now})"));
        }
        // An agent may have set the limit, which then ends by itself.
        for server in proxy.servers.iter().filter(|it| it.config.check.agent.is_none()) {
            let (config, now) = (&server.config, member(proxy, server).map_or(0, |it| it.maxconn));
            if is_lower(now, config.maxconn.max(config.minconn)) {
                all.push(format!("server {name}/{} (maxconn {now})", config.name));
            }
        }
    }
    all
}

fn warn_of(state: &str, mut all: Vec<String>) {
    const NAMED: usize = 10;
    if all.is_empty() {
        return;
    }
    if all.len() > NAMED {
        let more = all.drain(NAMED..).len();
        all.push(format!("{more} more"));
    }
    log::warn!(
        "a reload does not end orders; {state} until the runtime API says otherwise: {}",
        all.join(", ")
    );
}
