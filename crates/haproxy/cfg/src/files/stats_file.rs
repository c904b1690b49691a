//! The format of `stats-file` and `dump stats-file`: counters by GUID.
//!
//! ```text
//! #fe guid,stot,bin,
//! www,1024,73400,
//! // A comment
//! #be guid,stot,
//! ```

use std::path::Path;
use std::rc::Rc;

use crate::diagnostics::{Consistency, Finding};
use crate::files::side_files::MAX_PER_KIND;
use crate::files::state_file::read_state;
use crate::keyword::context::Context;
use crate::model::{Global, guid};

/// The sections of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Side {
    /// Frontends and listeners.
    Front,
    /// Backends and servers.
    Back,
}

/// The counters of one object.
#[derive(Clone, Debug)]
pub struct Row<'a> {
    /// The section that the line is in.
    pub side: Side,
    pub guid: &'a str,
    columns: Rc<[&'a str]>,
    values: &'a str,
}

/// A line that cannot be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InvalidLine {
    number: usize,
    cause: &'static str,
}

impl Side {
    /// The first word of the section's header.
    #[must_use]
    pub fn tag(self) -> &'static str {
        match self {
            Self::Front => "#fe",
            Self::Back => "#be",
        }
    }
}

impl<'a> Row<'a> {
    /// The values by column name. Those that are not numbers are skipped, and so are those that a sum could overflow.
    pub fn values(&self) -> impl Iterator<Item = (&'a str, u64)> {
        let pairs = self.columns.iter().zip(self.values.split(','));
        let numbers = pairs.filter_map(|(name, value)| Some((*name, value.parse().ok()?)));
        numbers.filter(|(_, value)| *value < 1 << 60)
    }
}

/// The rows of a file. Unknown sections are skipped, and so is an unterminated last line, which may have lost digits. A
/// file that does not start with a header yields one error and nothing else.
pub fn rows(text: &str) -> impl Iterator<Item = Result<Row<'_>, InvalidLine>> {
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n')).map(str::trim);
    let lines = (1..).zip(lines).filter(|(_, line)| !line.is_empty() && !line.starts_with("//"));
    let is_stats_file = lines.clone().next().is_none_or(|(_, first)| header(first).is_ok());
    let mut section = None;
    lines.take(if is_stats_file { usize::MAX } else { 1 }).filter_map(move |(number, line)| {
        let invalid = |cause| Some(Err(InvalidLine { number, cause }));
        if !is_stats_file {
            return invalid("this is not the output of 'dump stats-file'");
        }
        if line.starts_with('#') {
            let parsed = header(line);
            section = parsed.clone().unwrap_or_default();
            return parsed.err().and_then(invalid);
        }
        let (side, columns) = section.clone()?;
        let (guid, values) = line.split_once(',').unwrap_or((line, ""));
        match guid::validate(guid) {
            Ok(()) => Some(Ok(Row { side, guid, columns, values })),
            Err(_) => invalid("the line does not start with a GUID"),
        }
    })
}

/// The side and the column names of a section.
type Header<'a> = (Side, Rc<[&'a str]>);

/// Parses a header line. `None`: the section is unknown.
fn header(line: &str) -> Result<Option<Header<'_>>, &'static str> {
    const INVALID: &str = "expected a header such as '#fe guid,stot,'";
    let parts = line.strip_suffix(',').and_then(|line| line.split_once(' '));
    let (tag, names) = parts.filter(|(tag, _)| tag.starts_with('#')).ok_or(INVALID)?;
    let Some(side) = [Side::Front, Side::Back].into_iter().find(|it| it.tag() == tag) else {
        return Ok(None);
    };
    let mut names = names.split(',');
    (names.next() == Some("guid")).then(|| Some((side, names.collect()))).ok_or(INVALID)
}

/// Reads the file of `stats-file`. Its problems are warnings: lost counters must not prevent a start.
pub(crate) fn load(context: &mut Context<'_>, global: &mut Global) {
    let Some((path, content)) = &mut global.stats_file else { return };
    // `default-path` does not apply.
    let (text, error) =
        context.overlay.within(Default::default(), || read_state(context.overlay, path));
    let name = Path::display(path);
    let verb = if text.is_some() { "read all of" } else { "load" };
    let unreadable = error.map(|error| format!("Can't {verb} stats-file '{name}': {error}"));
    let invalid = rows(text.as_deref().unwrap_or_default()).filter_map(Result::err);
    let invalid = invalid.take(MAX_PER_KIND).map(|InvalidLine { number, cause }| {
        format!("Ignored stats-file line {number} in file '{name}': {cause}")
    });
    for message in unreadable.into_iter().chain(invalid) {
        context.findings.push(Finding::warning(Consistency::Undefined, message));
    }
    *content = text.map(Into::into);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Vec<String> {
        let describe = |row: Result<Row<'_>, InvalidLine>| match row {
            Ok(row) => format!("{:?} {} {:?}", row.side, row.guid, Vec::from_iter(row.values())),
            Err(line) => format!("line {}", line.number),
        };
        rows(text).map(describe).collect()
    }

    #[test]
    fn only_usable_values_are_read() {
        let text = "// c\n#fe guid,a,b,c,\nf,1,x,3,4\n\n#new guid,a,\nn,1,\n#be name,a,\nm,1,\n\
                    #be guid,a,b,\r\ns,,-2\nnot/valid,1,\nb,7,\nb,12";
        let [front, back] = [r#"Front f [("a", 1), ("c", 3)]"#, r#"Back b [("a", 7)]"#];
        assert_eq!(parse(text), [front, "line 7", "Back s []", "line 11", back]);
    }

    #[test]
    fn a_file_of_another_format_yields_one_error() {
        assert_eq!(parse("\nglobal\n#fe guid,a,\nf,1,\n"), ["line 2"]);
        assert_eq!(parse(""), [""; 0]);
    }
}
