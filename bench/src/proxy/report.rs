//! Markdown tables, printed row by row, in the form that `bench/README.md` has.

/// The title and the width of a column.
pub(super) type Column = (&'static str, usize);

pub(super) const HAPROXY: Column = ("HAProxy", 8);
pub(super) const STANDFAST: Column = ("Standfast", 9);
pub(super) const RATIO: Column = ("Ratio", 10);
pub(super) const TARGET: Column = ("Target", 11);
const NAME: Column = ("Name", 17);

/// The table of a group. Its head is printed with the first row.
pub(super) struct Table {
    group: &'static str,
    columns: Vec<Column>,
    ratios: Vec<(&'static str, f64)>,
}

impl Table {
    pub(super) fn new(group: &'static str, columns: &[Column]) -> Self {
        Self { group, columns: [&[NAME], columns].concat(), ratios: Vec::new() }
    }

    /// Prints a row. `ratio` is for the summary.
    pub(super) fn add(&mut self, name: &'static str, ratio: f64, cells: &[String]) {
        if self.ratios.is_empty() {
            println!("\n### {}\n", self.group);
            self.print_row(self.columns.iter().map(|(title, _)| title.to_string()));
            self.print_row(self.columns.iter().map(|(_, width)| "-".repeat(*width)));
        }
        self.ratios.push((name, ratio));
        self.print_row([format!("`{name}`")].into_iter().chain(cells.iter().cloned()));
    }

    pub(super) fn print_summary(&self) {
        let worst = self.ratios.iter().max_by(|one, other| one.1.total_cmp(&other.1));
        let (Some((name, worst)), count @ 2..) = (worst, self.ratios.len()) else { return };
        let mean = (self.ratios.iter().map(|it| it.1.ln()).sum::<f64>() / count as f64).exp();
        println!("\nGeometric mean of {count} ratios: {mean:.2}. Worst: `{name}`, {worst:.2}.");
    }

    fn print_row(&self, cells: impl Iterator<Item = String>) {
        for (cell, (_, width)) in cells.zip(&self.columns) {
            print!("| {cell:<width$} ");
        }
        println!("|");
    }
}

/// The cell for [`TARGET`].
pub(super) fn target(ratio: f64, limit: f64) -> String {
    format!("{limit:.2} {}", if ratio <= limit { "met" } else { "missed" })
}
