//! Authentication keys, and the timestamps of `auth_hmac`.

use std::time::Duration;

use wire::hmac_ext::Stamp;
use wire::{ah, hmac_ext};

use crate::config::{AntiReplay, Auth, HmacConfig, HmacMode};
use crate::event::Rejection;
use crate::router::Router;
use crate::time::Now;

/// The keys of one router.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    ah: Option<ah::Key>,
    hmac: Vec<(u8, hmac_ext::Key)>,
    signing: Option<u8>,
}

impl Keys {
    pub(crate) fn new(auth: &Auth) -> Self {
        match auth {
            Auth::None | Auth::Pass(_) => Self::default(),
            Auth::Ah(secret) => {
                Self { ah: Some(ah::Key::new(secret.first_eight_bytes())), ..Self::default() }
            }
            Auth::Hmac(config) => Self {
                ah: None,
                hmac: config
                    .keys
                    .iter()
                    .map(|key| (key.id.get(), hmac_ext::Key::new(key.secret.bytes())))
                    .collect(),
                signing: match config.mode {
                    HmacMode::Enforce | HmacMode::Permissive => Some(config.active_key.get()),
                    HmacMode::ReceiveOnly => None,
                },
            },
        }
    }

    pub(crate) fn ah(&self) -> Option<&ah::Key> {
        self.ah.as_ref()
    }

    pub(crate) fn hmac(&self, id: u8) -> Option<&hmac_ext::Key> {
        self.hmac.iter().find(|key| key.0 == id).map(|key| &key.1)
    }

    /// The key for signing, if adverts are signed.
    pub(crate) fn signing(&self) -> Option<(u8, &hmac_ext::Key)> {
        let id = self.signing?;
        Some((id, self.hmac(id)?))
    }
}

/// A timestamp as an increasing number.
pub(crate) fn stamp_number(stamp: Stamp) -> u64 {
    u64::from(stamp.seconds) << 32 | u64::from(stamp.fraction) << 16 | u64::from(stamp.counter)
}

pub(crate) fn stamp_of(number: u64) -> Stamp {
    Stamp {
        seconds: (number >> 32) as u32,
        fraction: (number >> 16) as u16, // the low half of what is left
        counter: number as u16,
    }
}

/// The timestamp for the next advert: the current time, but always greater than the last one. If
/// the clock was set back by more than the window, receivers expect the new time instead; see
/// [`detects_replays`]. The additional quarter of the window is for receivers whose clocks are slightly
/// ahead: they must have discarded our last timestamp before we send a smaller one.
pub(crate) fn next_stamp(config: &HmacConfig, last: u64, now: Now) -> Stamp {
    let stamp = Stamp::new(now.unix, 0);
    let number = stamp_number(stamp);
    if number > last {
        return stamp;
    }
    let ahead = stamp_of(last).since_epoch().saturating_sub(now.unix);
    let grow = match config.anti_replay {
        AntiReplay::Monotonic => true,
        AntiReplay::Time => ahead < config.time_window * 5 / 4,
    };
    if grow { stamp_of(last.saturating_add(1)) } else { stamp }
}

/// Checks the age of a timestamp. Returns the offset of the sender's clock.
pub(crate) fn hmac_fresh(
    config: &HmacConfig,
    stamp: Stamp,
    now: Now,
) -> Result<Duration, Rejection> {
    let off = stamp.since_epoch().abs_diff(now.unix);
    let window = config.time_window;
    match config.anti_replay {
        AntiReplay::Time if off > window => Err(Rejection::HmacStale { off, window }),
        AntiReplay::Time => Ok(off),
        AntiReplay::Monotonic => Ok(Duration::ZERO),
    }
}

/// Whether the last timestamp accepted from a sender still detects replays. If it is further ahead
/// of our clock than the window, it would be rejected today: it was sent while both clocks were
/// wrong, and the sender cannot exceed it until that time. With [`AntiReplay::Monotonic`] no
/// timestamp is ever accepted twice, whatever the clocks do.
pub(crate) fn detects_replays(config: &HmacConfig, number: u64, now: Now) -> bool {
    match config.anti_replay {
        AntiReplay::Time => stamp_of(number).since_epoch() <= now.unix + config.time_window,
        AntiReplay::Monotonic => true,
    }
}

impl Router {
    /// Forgets timestamps that are in the future after our clock was set back. When the clock reaches them again, they
    /// would reject a sender that has been silent and has long forgotten them. This costs little: until then, any
    /// replayed advert within the window is accepted and replaces them.
    pub(crate) fn forget_future_stamps(&mut self, now: Now) {
        if let Auth::Hmac(config) = &self.config.auth {
            self.peers.retain_stamps(|number| detects_replays(config, number, now));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU8;

    use super::*;
    use crate::time::Time;

    fn config(anti_replay: AntiReplay) -> HmacConfig {
        HmacConfig {
            keys: Vec::new(),
            active_key: NonZeroU8::MIN,
            time_window: Duration::from_secs(5),
            anti_replay,
            mode: HmacMode::Enforce,
        }
    }

    fn at(secs: u64) -> Now {
        Now::new(Time::ZERO, Duration::from_secs(secs))
    }

    #[test]
    fn stamps_increase_while_clock_is_stopped() {
        let config = config(AntiReplay::Time);
        let mut last = 0;
        for _ in 0..100_000 {
            let next = stamp_number(next_stamp(&config, last, at(1000)));
            assert!(next > last);
            last = next;
        }
        assert!(stamp_number(next_stamp(&config, last, at(996))) > last, "a small step back");
        let back = next_stamp(&config, last, at(900));
        assert_eq!(back.seconds, 900, "after a big step back, the current time is used");
    }

    #[test]
    fn monotonic_never_goes_back() {
        let config = config(AntiReplay::Monotonic);
        let last = stamp_number(Stamp::new(Duration::from_secs(1000), 7));
        assert!(stamp_number(next_stamp(&config, last, at(10))) > last);
        assert!(hmac_fresh(&config, Stamp::new(Duration::from_secs(10), 0), at(1000)).is_ok());
    }

    #[test]
    fn window_applies_in_both_directions() {
        let config = config(AntiReplay::Time);
        let stamp = |secs| Stamp::new(Duration::from_secs(secs), 0);
        assert_eq!(hmac_fresh(&config, stamp(995), at(1000)), Ok(Duration::from_secs(5)));
        assert_eq!(hmac_fresh(&config, stamp(1005), at(1000)), Ok(Duration::from_secs(5)));
        assert!(hmac_fresh(&config, stamp(994), at(1000)).is_err());
        assert!(hmac_fresh(&config, stamp(1006), at(1000)).is_err());
    }
}
