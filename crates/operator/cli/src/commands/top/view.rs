//! Renders `standfast top` as lines for a given terminal size, problems first. No I/O.

use control::overview::Weight;
use inspect::terminal::painted;
use sorting::Arrange as _;
use sys::logging::Local;

use super::super::tail::time;
use super::figures::{Figures, Latency, OVERRIDDEN, Service, VirtualIp};
use super::screen::Key;

/// The number of columns without a terminal.
const WIDTH: usize = 100;

/// A line of output and its colour.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) text: String,
    /// An ANSI colour number.
    colour: Option<u8>,
}

impl Line {
    fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), colour: None }
    }

    fn coloured(text: impl Into<String>, colour: u8) -> Self {
        Self { text: text.into(), colour: Some(colour) }
    }

    /// The text, with its colour if `on` is set.
    pub(super) fn painted(&self, on: bool) -> String {
        match self.colour {
            Some(colour) => painted(&self.text, colour, on),
            None => self.text.clone(),
        }
    }
}

/// The sort order of services.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Order {
    #[default]
    Problems,
    Requests,
    Errors,
    Latency,
    Name,
}

impl Order {
    const ALL: [(Self, &str); 5] = [
        (Self::Problems, "problems"),
        (Self::Requests, "requests"),
        (Self::Errors, "errors"),
        (Self::Latency, "latency"),
        (Self::Name, "name"),
    ];

    fn position(self) -> usize {
        Self::ALL.iter().position(|(it, _)| *it == self).unwrap_or(0)
    }

    fn sort(self, services: &mut [&Service]) {
        let descending = |a: f64, b: f64| b.total_cmp(&a);
        let errors = |it: &Service| it.errors.unwrap_or(0.0);
        services.arrange_by(|a, b| match self {
            Self::Problems => {
                b.severity().cmp(&a.severity()).then_with(|| descending(a.requests, b.requests))
            }
            Self::Requests => descending(a.requests, b.requests),
            Self::Errors => descending(errors(a), errors(b)),
            Self::Latency => b.latency.p95.cmp(&a.latency.p95),
            Self::Name => a.name.cmp(&b.name),
        });
    }
}

/// The state of the display, which keys change.
#[derive(Debug, Default)]
pub(super) struct View {
    order: Order,
    pub(super) is_paused: bool,
    /// The scroll offset in the table of services.
    scroll: usize,
    /// Why there are no new figures.
    pub(super) error: Option<String>,
}

impl View {
    pub(super) fn press(&mut self, key: Key) {
        match key {
            Key::Sort => {
                self.order = Order::ALL[(self.order.position() + 1) % Order::ALL.len()].0;
                self.scroll = 0;
            }
            Key::Pause => self.is_paused = !self.is_paused,
            Key::Up => self.scroll = self.scroll.saturating_sub(1),
            Key::Down => self.scroll += 1,
            Key::Quit => {}
        }
    }

    /// Renders the view. Without a size, nothing is cut off.
    pub(super) fn lines(&mut self, figures: &Figures, size: Option<(u16, u16)>) -> Vec<Line> {
        let (columns, rows) = size.map_or((WIDTH, usize::MAX), |(columns, rows)| {
            (usize::from(columns), usize::from(rows))
        });
        let mut lines = self.head(figures);
        // Each part gets at most a quarter, and the services what is left.
        let part = (rows / 4).max(1);
        let problems = figures.problems.iter().map(|it| {
            let subject = match it.subject.as_str() {
                "" => String::new(),
                subject => format!("{subject}: "),
            };
            let why = if it.why.is_empty() { String::new() } else { format!(" ({})", it.why) };
            let colour = match it.weight {
                Weight::Outage => Some(1),
                Weight::Degraded => Some(3),
                _ => None,
            };
            Line { text: format!("! {subject}{}{why}", it.what), colour }
        });
        add(&mut lines, problems.collect(), part);
        add(&mut lines, virtual_ips(&figures.virtual_ips), part);
        let services = self.services(figures, columns);
        let foot = usize::from(size.is_some());
        let room = rows.saturating_sub(lines.len() + 2 + foot).max(1);
        if !services.is_empty() {
            lines.push(Line::default());
            lines.push(Line::coloured(
                row(columns, ["SERVICE", "STATE", "REQ/S", "ERR/S", "P50", "P95", "OPEN"]),
                6,
            ));
            self.scroll = self.scroll.min(services.len().saturating_sub(room));
            lines.extend(services.into_iter().skip(self.scroll).take(room));
        }
        if size.is_some() {
            lines.truncate(rows.saturating_sub(1));
            lines.resize_with(rows.saturating_sub(1), Line::default);
            let order = Order::ALL[self.order.position()].1;
            let pause = if self.is_paused { "p resume" } else { "p pause" };
            lines.push(Line::coloured(format!("q quit  {pause}  s sort: {order}  ↑↓ scroll"), 6));
            for line in &mut lines {
                line.text = truncate(&line.text, columns);
            }
        }
        lines
    }

    fn head(&self, figures: &Figures) -> Vec<Line> {
        let Local { hour, minute, second, .. } = Local::of(figures.time.secs());
        let paused = if self.is_paused { "  paused" } else { "" };
        let mut lines = vec![Line::new(format!(
            "{}  {hour:02}:{minute:02}:{second:02}{paused}  {} requests/s  {} errors/s  {} connections",
            figures.node,
            rate(figures.requests),
            rate(figures.errors),
            figures.connections,
        ))];
        let mut traffic =
            format!("in {}/s  out {}/s", bytes(figures.bytes_in), bytes(figures.bytes_out));
        let Latency { p50, p95 } = figures.latency;
        for (part, known) in [("half", p50), ("95 %", p95)] {
            if let Some(known) = known {
                traffic.push_str(&format!("  {part} of responses within {}", time(known)));
            }
        }
        lines.push(Line::new(traffic));
        let error = self.error.as_ref().and_then(|text| text.lines().next());
        lines.extend(error.map(|text| Line::coloured(format!("! not updating: {text}"), 1)));
        lines
    }

    fn services(&self, figures: &Figures, columns: usize) -> Vec<Line> {
        let mut services: Vec<&Service> = figures.services.iter().collect();
        self.order.sort(&mut services);
        let mut lines = Vec::new();
        for service in services {
            lines.push(service_line(service, "", columns));
            let mut servers: Vec<&Service> = service.servers.iter().collect();
            self.order.sort(&mut servers);
            lines.extend(servers.into_iter().map(|it| service_line(it, "  ", columns)));
        }
        lines
    }
}

/// Adds a part after an empty line. Beyond `limit` lines, it is cut off with a count of the rest.
fn add(lines: &mut Vec<Line>, mut part: Vec<Line>, limit: usize) {
    if part.is_empty() {
        return;
    }
    if part.len() > limit {
        let more = part.len() - limit + 1;
        part.truncate(limit - 1);
        part.push(Line::new(format!("  and {more} more")));
    }
    lines.push(Line::default());
    lines.append(&mut part);
}

fn virtual_ips(all: &[VirtualIp]) -> Vec<Line> {
    let line = |it: &VirtualIp| {
        let nodes = it.nodes.iter().map(|(node, state, priority)| {
            let state = state.map_or("unknown".to_owned(), |state| state.to_string());
            match priority {
                0 => format!("{node} {state}"),
                priority => format!("{node} {state} ({priority})"),
            }
        });
        let nodes = nodes.collect::<Vec<_>>().join("  ");
        let text = format!("{:<15}  {:<10}  {nodes}", it.address, it.instance);
        match it.holders.len() {
            0 if it.has_no_master() => Line::coloured(text + "  no MASTER", 1),
            0 | 1 => Line::new(text),
            _ => Line::coloured(text + "  multiple MASTERs", 1),
        }
    };
    all.iter().map(line).collect()
}

fn service_line(service: &Service, indent: &str, columns: usize) -> Line {
    let known = |time: Option<u64>| time.map_or(String::new(), self::time);
    let text = row(
        columns,
        [
            &format!("{indent}{}", service.name),
            if service.state == OVERRIDDEN { "override" } else { &service.state },
            &rate(service.requests),
            &service.errors.map_or(String::new(), rate),
            &known(service.latency.p50),
            &known(service.latency.p95),
            &service.sessions.to_string(),
        ],
    );
    match service.severity() {
        2 => Line::coloured(text, 1),
        1 => Line::coloured(text, 3),
        _ => Line::new(text),
    }
}

/// A row of the table. The name gets the remaining width.
fn row(columns: usize, [name, state, requests, errors, p50, p95, open]: [&str; 7]) -> String {
    let width = columns.saturating_sub(54).clamp(12, 40);
    let (name, state) = (truncate(name, width), truncate(state, 10));
    format!("{name:<width$}  {state:<10}  {requests:>7} {errors:>6} {p50:>7} {p95:>7} {open:>7}")
}

/// Truncates a text to `limit` characters.
fn truncate(text: &str, limit: usize) -> String {
    if text.chars().count() <= limit {
        return text.to_owned();
    }
    text.chars().take(limit.saturating_sub(1)).chain(['…']).collect()
}

/// Formats a rate per second.
fn rate(value: f64) -> String {
    match value {
        0.0 => "0".to_owned(),
        ..9.95 => format!("{value:.1}"),
        ..99_999.5 => format!("{value:.0}"),
        _ => format!("{:.0}k", value / 1000.0),
    }
}

fn bytes(value: f64) -> String {
    match value {
        ..1e3 => format!("{value:.0} B"),
        ..1e6 => format!("{:.1} kB", value / 1e3),
        ..1e9 => format!("{:.1} MB", value / 1e6),
        _ => format!("{:.1} GB", value / 1e9),
    }
}

#[cfg(test)]
mod tests {
    use control::overview::Problem;

    use super::super::figures::tests::figures;
    use super::*;

    fn texts(lines: &[Line]) -> String {
        lines.iter().map(|line| format!("{}\n", line.text)).collect()
    }

    #[test]
    fn problems_come_first_and_everything_fits_into_the_terminal() {
        let mut figures = figures();
        let problem = |n| Problem { what: format!("problem {n}"), ..Problem::default() };
        figures.problems = (0..20).map(problem).collect();
        let mut view = View::default();
        for size in [(80, 24), (40, 10), (200, 60), (1, 1), (10, 3)] {
            let lines = view.lines(&figures, Some(size));
            assert_eq!(lines.len(), usize::from(size.1), "{}", texts(&lines));
            let widest = lines.iter().map(|line| line.text.chars().count()).max().unwrap();
            assert!(widest <= usize::from(size.0), "{widest}: {}", texts(&lines));
        }
        let text = texts(&view.lines(&figures, Some((80, 24))));
        let position = |part: &str| text.find(part).unwrap_or_else(|| panic!("{part}: {text}"));
        assert!(position("! problem 0") < position("and 15 more"));
        assert!(position("lb1 MASTER (150)  lb2 BACKUP (150)") < position("\napi "));
        assert!(
            position("\napi ") < position("\n  b  ") && position("\n  b  ") < position("\n  a  ")
        );
        assert!(position("\n  a  ") < position("\nidle"));
        assert!(text.ends_with("s sort: problems  ↑↓ scroll\n"), "{text}");
        view.press(Key::Sort);
        for _ in 0..3 {
            view.press(Key::Sort);
        }
        let text = texts(&view.lines(&figures, None));
        assert!(text.find("\napi").unwrap() < text.find("\nidle").unwrap(), "{text}");
        assert!(text.contains("100 requests/s  10 errors/s"), "{text}");
        assert!(text.contains("half of responses within 3 ms"), "{text}");
    }
}
