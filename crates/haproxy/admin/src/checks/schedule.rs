//! When checks run: the first ones are spread out, later ones follow the server's state. No I/O.

use std::time::Duration;

/// The delay before each check's first run, so that servers are not all checked at once: the later a server appears in
/// the file, the larger the fraction of its own interval. `intervals` covers all checks of the process; `max_spread` is
/// `max-spread-checks`.
pub(super) fn initial_delays(
    intervals: &[Duration],
    max_spread: Option<Duration>,
) -> Vec<Duration> {
    let longest = max_spread.unwrap_or(Duration::MAX);
    let all = intervals.len().max(1) as f64;
    let indexed = intervals.iter().enumerate();
    indexed.map(|(index, own)| own.min(&longest).mul_f64(index as f64 / all)).collect()
}

/// An interval with up to `percent` of jitter (`spread-checks`). `random` is from 0 to 1.
pub(super) fn spread(interval: Duration, percent: u32, random: f64) -> Duration {
    let share = f64::from(percent.min(50)) / 100.0;
    interval.mul_f64(1.0 + share * (2.0 * random.clamp(0.0, 1.0) - 1.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// HAProxy 2.6.12 does so with equal intervals.
    #[test]
    fn first_checks_are_spread_over_their_intervals() {
        assert_eq!(initial_delays(&[ms(2000); 4], None), [ms(0), ms(500), ms(1000), ms(1500)]);
        assert_eq!(
            initial_delays(&[ms(2000), ms(400), ms(8000), ms(0)], None)[1..3],
            [ms(100), ms(4000)]
        );
        assert_eq!(initial_delays(&[ms(400); 2], None), [ms(0), ms(200)]);
        assert_eq!(initial_delays(&[ms(60_000); 2], Some(ms(100))), [ms(0), ms(50)]);
        assert!(initial_delays(&[], None).is_empty());
    }

    #[test]
    fn interval_jitter_stays_within_the_percentage() {
        assert_eq!(spread(ms(1000), 0, 0.3), ms(1000));
        assert_eq!(spread(ms(1000), 50, 0.0), ms(500));
        assert_eq!(spread(ms(1000), 10, 1.0), ms(1100));
    }
}
