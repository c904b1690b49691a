//! The table of results, at most 80 columns wide.

use std::time::Duration;

pub(crate) struct Row {
    title: &'static str,
    unit: Unit,
    goal: Goal,
}

/// The unit of a row's values.
#[derive(Clone, Copy)]
pub(crate) enum Unit {
    /// Seconds.
    Time,
    Bytes,
    Count,
}

/// The target for Standfast.
#[derive(Clone, Copy)]
pub(crate) enum Goal {
    /// At most this, in the row's unit.
    Below(f64),
    /// At most this share of the other program's number.
    Ratio(f64),
    /// At least this share of the other program's number.
    AtLeast(f64),
}

impl Row {
    pub(crate) const fn new(title: &'static str, unit: Unit, goal: Goal) -> Self {
        Self { title, unit, goal }
    }
}

/// Prints the column titles. `theirs` is the baseline that `ours` is compared with.
pub(crate) fn head(theirs: &str, ours: &str) {
    println!("{:<33} {theirs:>10} {ours:>10} {:>6} {:>9} ", "", "ratio", "target");
}

pub(crate) fn line(row: &Row, theirs: Option<f64>, ours: Option<f64>) {
    let show = |value: Option<f64>| value.map_or("-".into(), |it| row.unit.format(it));
    let share = match (theirs, ours) {
        (Some(theirs), Some(ours)) if theirs > 0.0 => Some(ours / theirs),
        _ => None,
    };
    let (target, reached) = match row.goal {
        Goal::Below(limit) => (format!("<={}", row.unit.format(limit)), ours.map(|it| it <= limit)),
        Goal::AtLeast(limit) => (format!(">={limit:.2}x"), share.map(|it| it >= limit)),
        Goal::Ratio(limit) => (format!("<={limit:.2}x"), share.map(|it| it <= limit)),
    };
    let verdict = match reached {
        Some(true) => "yes",
        Some(false) => "NO",
        None => "",
    };
    println!(
        "{:<33} {:>10} {:>10} {:>6} {:>9} {:>3}",
        row.title,
        show(theirs),
        show(ours),
        share.map_or("-".into(), |it| format!("{it:.3}")),
        target,
        verdict,
    );
}

impl Unit {
    /// A value with its unit, to three significant digits. Counts are exact.
    pub(crate) fn format(self, value: f64) -> String {
        let scales: &[(f64, &str)] = match self {
            Self::Time => &[(1.0, "s"), (1e-3, "ms"), (1e-6, "µs")],
            Self::Bytes => &[(1e6, "MB"), (1e3, "kB"), (1.0, "B")],
            Self::Count => return with_commas(value.round() as u64),
        };
        let (scale, name) = scales.iter().find(|it| value >= it.0).unwrap_or(&scales[2]);
        let value = value / scale;
        let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
        format!("{value:.decimals$} {name}")
    }
}

fn with_commas(number: u64) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", with_commas(number / 1000), number % 1000),
    }
}

/// The median, or 0 without values.
pub(crate) fn median(values: &[f64]) -> f64 {
    percentile(values, 50)
}

/// The value that `percent` of all values do not exceed, or 0 without values.
pub(crate) fn percentile(values: &[f64], percent: usize) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() * percent / 100).copied().unwrap_or_default()
}

/// The largest value, or 0 without values.
pub(crate) fn worst(values: &[f64]) -> f64 {
    values.iter().copied().fold(0.0, f64::max)
}

pub(crate) fn seconds(time: Duration) -> f64 {
    time.as_secs_f64()
}
