//! Converts timestamps to calendar dates for logs, headers and `utime`.

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
const DAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// A moment in a time zone.
pub(crate) struct Date {
    seconds: i64,
    offset: i32,
    year: i64,
    /// From 0.
    month: usize,
    day: i64,
}

/// `Thu, 01 Jan 1970 00:00:00`, so many seconds after 1970, in UTC.
pub fn http_date(seconds: i64) -> String {
    Date::new(seconds, 0).http()
}

/// `01/Jan/1970:00:00:00 +0000`, so many seconds after 1970.
pub fn log_date(seconds: i64) -> String {
    Date::new(seconds, 0).log_with_zone()
}

/// A format with the digits of these nanoseconds in place of `%N`, and the first three in place of `%3N`.
pub(crate) fn with_fraction(format: &str, nanos: i64) -> String {
    let digits = format!("{nanos:09}");
    let fill = |part: &str| {
        let whole = part.replace("%N", &digits);
        (1..=9).fold(whole, |text, count| text.replace(&format!("%{count}N"), &digits[..count]))
    };
    format.split("%%").map(fill).collect::<Vec<_>>().join("%%")
}

impl Date {
    /// The date so many seconds after 1970, `offset` seconds ahead of UTC.
    pub(crate) fn new(seconds: i64, offset: i32) -> Self {
        let local = seconds.saturating_add(i64::from(offset));
        let (year, month, day) = http::date::civil(local.div_euclid(86400));
        let month = month as usize - 1;
        Self { seconds, offset, year, month, day }
    }

    /// Numbers that clients send may be as large as they like.
    fn local(&self) -> i64 {
        self.seconds.saturating_add(i64::from(self.offset))
    }

    fn of_day(&self) -> i64 {
        self.local().rem_euclid(86400)
    }

    fn week_day(&self) -> usize {
        (self.local().div_euclid(86400) + 4).rem_euclid(7) as usize
    }

    /// `+0100`
    pub(crate) fn zone(&self) -> String {
        let sign = if self.offset < 0 { '-' } else { '+' };
        let minutes = self.offset.abs() / 60;
        format!("{sign}{:02}{:02}", minutes / 60, minutes % 60)
    }

    fn clock(&self) -> String {
        let time = self.of_day();
        format!("{:02}:{:02}:{:02}", time / 3600, time / 60 % 60, time % 60)
    }

    /// `06/Feb/2009:12:14:14`
    pub(crate) fn log(&self) -> String {
        format!("{:02}/{}/{:04}:{}", self.day, MONTHS[self.month], self.year, self.clock())
    }

    /// `06/Feb/2009:12:14:14 +0100`
    pub(crate) fn log_with_zone(&self) -> String {
        format!("{} {}", self.log(), self.zone())
    }

    /// `Thu, 01 Jan 1970 00:00:00`, without ` GMT`.
    pub(crate) fn http(&self) -> String {
        let (day, month) = (&DAYS[self.week_day()][..3], MONTHS[self.month]);
        format!("{day}, {:02} {month} {:04} {}", self.day, self.year, self.clock())
    }

    fn day_of_year(&self) -> i64 {
        let leap = self.year % 4 == 0 && (self.year % 100 != 0 || self.year % 400 == 0);
        let before = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334][self.month];
        before + self.day + i64::from(leap && self.month > 1)
    }

    /// The week of the year that has most of its days, and that year: ISO 8601.
    fn week(&self) -> (i64, i64) {
        let from_monday = (self.week_day() as i64 + 6) % 7;
        let thursday = Self::new(self.local().saturating_add((3 - from_monday) * 86400), 0);
        (thursday.year, (thursday.day_of_year() - 1) / 7 + 1)
    }

    /// As strftime(3) in the locale `C`. What it does not know stays as it is. `zone`: the name of the time
    /// zone.
    pub(crate) fn format(&self, format: &str, zone: &str) -> String {
        let time = self.of_day();
        let hour = time / 3600;
        let hour12 = (hour + 11) % 12 + 1;
        let (month, day) = (MONTHS[self.month], DAYS[self.week_day()]);
        let mut out = String::with_capacity(format.len() * 2);
        let mut chars = format.chars();
        while let Some(c) = chars.next() {
            if c != '%' {
                out.push(c);
                continue;
            }
            let mut directive = chars.next();
            let short = directive == Some('-');
            if short {
                directive = chars.next();
            }
            let piece = match directive {
                Some('Y') => self.year.to_string(),
                Some('C') => format!("{:02}", self.year / 100),
                Some('y') => format!("{:02}", self.year.rem_euclid(100)),
                Some('m') => format!("{:02}", self.month + 1),
                Some('d') => format!("{:02}", self.day),
                Some('e') => format!("{:2}", self.day),
                Some('H') => format!("{hour:02}"),
                Some('k') => format!("{hour:2}"),
                Some('I') => format!("{hour12:02}"),
                Some('l') => format!("{hour12:2}"),
                Some('M') => format!("{:02}", time / 60 % 60),
                Some('S') => format!("{:02}", time % 60),
                Some('p') => if hour < 12 { "AM" } else { "PM" }.to_owned(),
                Some('P') => if hour < 12 { "am" } else { "pm" }.to_owned(),
                Some('b' | 'h') => month.to_owned(),
                Some('B') => [
                    "January",
                    "February",
                    "March",
                    "April",
                    "May",
                    "June",
                    "July",
                    "August",
                    "September",
                    "October",
                    "November",
                    "December",
                ][self.month]
                    .to_owned(),
                Some('a') => day[..3].to_owned(),
                Some('A') => day.to_owned(),
                Some('j') => format!("{:03}", self.day_of_year()),
                Some('u') => ((self.week_day() + 6) % 7 + 1).to_string(),
                Some('w') => self.week_day().to_string(),
                Some('s') => self.seconds.to_string(),
                Some('z') => self.zone(),
                Some('Z') => zone.to_owned(),
                Some('U') => {
                    format!("{:02}", (self.day_of_year() + 6 - self.week_day() as i64) / 7)
                }
                Some('W') => {
                    format!(
                        "{:02}",
                        (self.day_of_year() + 6 - (self.week_day() as i64 + 6) % 7) / 7
                    )
                }
                Some('G') => self.week().0.to_string(),
                Some('g') => format!("{:02}", self.week().0.rem_euclid(100)),
                Some('V') => format!("{:02}", self.week().1),
                Some('F') => self.format("%Y-%m-%d", zone),
                Some('T') => self.clock(),
                Some('R') => self.format("%H:%M", zone),
                Some('D' | 'x') => self.format("%m/%d/%y", zone),
                Some('X') => self.clock(),
                Some('r') => self.format("%I:%M:%S %p", zone),
                Some('c') => self.format("%a %b %e %T %Y", zone),
                Some('n') => "\n".to_owned(),
                Some('t') => "\t".to_owned(),
                Some('%') | None => "%".to_owned(),
                Some(other) => format!("%{other}"),
            };
            // `%-d`: without what fills the place.
            let filled = |it: &char| short && matches!(it, '0' | ' ');
            let skipped = piece.chars().take_while(filled).count().min(piece.len().max(1) - 1);
            out.push_str(&piece[skipped..]);
        }
        out
    }
}
