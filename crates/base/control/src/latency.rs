//! A compact histogram of response times, from which the median and high percentiles are estimated.

/// Number of classes. The last one holds all times from about 115 s on.
pub const CLASSES: usize = 64;

/// The class of a time in milliseconds: exact below 8 ms, then four for each doubling.
pub fn class(milliseconds: u64) -> usize {
    if milliseconds < 8 {
        return milliseconds as usize;
    }
    let octave = milliseconds.ilog2() as usize;
    let quarter = (milliseconds >> (octave - 2)) as usize & 3;
    (8 + (octave - 3) * 4 + quarter).min(CLASSES - 1)
}

/// The upper bound of a class, in milliseconds.
fn upper_bound(class: usize) -> u64 {
    match class.checked_sub(8) {
        None => class as u64,
        Some(above) => ((above as u64 % 4 + 5) << (above / 4 + 1)) - 1,
    }
}

/// The given percentile in milliseconds, overestimated by at most a fifth. `None`: there are too few samples.
pub fn percentile(counts: &[u64], percent: u64) -> Option<u64> {
    let all: u64 = counts.iter().sum();
    if all * (100 - percent) < 100 {
        return None;
    }
    let wanted = (all * percent).div_ceil(100);
    let mut seen = 0;
    let class = counts.iter().position(|count| {
        seen += count;
        seen >= wanted
    });
    class.map(upper_bound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_time_is_in_its_class() {
        let mut before = 0;
        for time in 0..110_000 {
            let class = class(time);
            assert!(class == before || class == before + 1, "{time}");
            assert!(upper_bound(class) >= time && upper_bound(class) <= time + time / 4, "{time}");
            before = class;
        }
        assert_eq!(class(u64::MAX), CLASSES - 1);
    }

    #[test]
    fn percentile_needs_enough_samples() {
        let mut counts = vec![0; CLASSES];
        counts[class(5)] = 18;
        assert_eq!((percentile(&counts, 50), percentile(&counts, 95)), (Some(5), None));
        counts[class(1000)] = 2;
        assert_eq!((percentile(&counts, 50), percentile(&counts, 95)), (Some(5), Some(1023)));
        assert_eq!(percentile(&[], 50), None);
    }
}
