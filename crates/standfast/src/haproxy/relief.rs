//! A reload by a new worker, as each one is in HAProxy: for scripts that open files or run commands while they are
//! loaded, which the running worker cannot do as `user` in its `chroot`. That one serves until the new one does.

use haproxy_cfg::model::Config;
use sys::signals::Signal;

use super::master::Master;
use super::watched::WatchSocket;

/// A new worker has not begun to serve yet.
pub(super) struct Relief {
    /// The worker that serves meanwhile: the first of [`Master::former`], as long as it lives.
    pid: u32,
    /// Where the new one is to be watched. Who tracks the proxy must hear both, or it takes the old one's end for a stop.
    pub(super) watched: Option<WatchSocket>,
}

/// Whether a worker that begins with this configuration gives up something that the master has.
pub(super) fn confines(config: &Config) -> bool {
    let global = &config.global;
    global.chroot.is_some() || global.uid.is_some() || global.gid.is_some()
}

impl Master {
    /// Whether the running worker could not load this configuration as we did.
    pub(super) fn needs_relief(&self, config: &Config) -> bool {
        let uses_system = config.global.scripts.as_ref().is_some_and(|it| it.have_used_system());
        uses_system && (self.is_confined || confines(config))
    }

    /// Makes room for a new worker, if this configuration needs one.
    pub(super) fn begin_relief(&mut self, config: &Config) {
        self.is_confined |= confines(config);
        if !self.needs_relief(config) {
            return;
        }
        let Some(worker) = self.worker.take() else { return };
        log::info!("a Lua script opens files or runs commands at load: a new worker takes over");
        let _ = self.events.deregister(&worker.channel);
        let _ = self.events.deregister(&worker.files);
        self.relief = Some(Relief { pid: worker.child.id(), watched: WatchSocket::hidden() });
        self.former.insert(0, worker);
    }

    /// The new worker serves: the old one ends its last requests.
    pub(super) fn complete_relief(&mut self) {
        let Some(Relief { pid, watched }) = self.relief.take() else { return };
        if let Some((old, new)) = self.watched.as_mut().zip(watched)
            && let Err(error) = old.replace(new)
        {
            log::error!("nobody can track this proxy: {error}");
        }
        // A stop has told it already.
        let old = self.former.first().filter(|it| it.child.id() == pid && self.ending.is_none());
        if let Some(old) = old {
            let _ = old.child.signal(Signal::DumpData.number());
        }
    }

    /// The new worker has ended before it served. `true`: the old one goes on.
    pub(super) fn cancel_relief(&mut self) -> bool {
        let Some(Relief { pid, .. }) = self.relief.take() else { return false };
        self.former.first().is_some_and(|it| it.child.id() == pid) && self.return_to_former()
    }
}
