//! Processes `include` lines and tracks the `include_check` setting.

use std::path::Path;

use findings::files::ReadError;
use findings::source::Span;

use super::include::{self, Checks};
use super::line::Line;
use super::{MAX_FILES, MAX_INCLUDE_DEPTH, Preprocessor, budget, is_space, normalise};
use crate::diagnostic::{Class, Diagnostic, IntoDiagnostic, Preprocess};

impl Preprocessor<'_> {
    pub(super) fn include_check(&mut self, line: &Line) {
        let text = line.text();
        let mut words = words(text).skip(1).peekable();
        if !text.starts_with("include_check ") && text != "include_check" {
            return;
        }
        match words.peek() {
            None => self.checks = Checks::ALL,
            Some(first) if text[first.clone()].starts_with(['+', '-']) => {}
            Some(_) => self.checks = Checks::READ,
        }
        for range in words {
            if !self.checks.set(&text[range.clone()]) {
                let span = line.span(range.clone(), &self.sources);
                Preprocess::IncludeCheck.error(format!("`{}` is not a valid value for include_check", &text[range]))
                    .at(span, "ignored")
                    .help("it takes read, match, wildcard_match and brace_match, each with an optional + or -").report_to(self);
            }
        }
    }

    pub(super) fn include(&mut self, line: &Line, own: Checks, at: usize) {
        let pattern = &line.text()[at..];
        let span = line.span(at..line.text().len(), &self.sources);
        let whole = line.span(0..line.text().len(), &self.sources);
        let checks = self.checks.and(own);
        let found = include::find(self.files, &self.directory(), pattern);
        if !self.spend((budget::PATH + pattern.len()) * (found.paths.len() + found.empty.len())) {
            return;
        }
        let nothing = found.paths.is_empty();
        let failed = (checks.any && nothing && found.missing)
            || (checks.wildcard && nothing && found.empty_wildcard)
            || (checks.brace && found.braces && found.missing);
        // A plain wildcard may match nothing: that is how a drop-in directory is included.
        let drop_in = found.empty_wildcard && nothing;
        if failed || (!found.empty.is_empty() && !drop_in) {
            let message = if nothing {
                format!("no file matches `{pattern}`")
            } else {
                format!("no file matches `{}`", found.empty.join("`, `"))
            };
            let mut diagnostic = missing(failed, message).at(span, "").help(if failed {
                "this include requires a match; plain `include` continues without one"
            } else {
                "Keepalived continues without it; includea makes a missing file an error"
            });
            if pattern.starts_with(['"', '\'']) {
                diagnostic = diagnostic.help("quotes are read as part of the name: remove them");
            }
            diagnostic.report_to(self);
        }
        let mut opened = Vec::new();
        for path in found.paths {
            match self.files.read(&path) {
                // Charge for every file that is read, even one that is then rejected as an include loop.
                Ok(bytes) if !self.spend(bytes.len() / 16) => return,
                Ok(bytes) => match self.size.add_bytes(bytes.len()) {
                    Ok(()) => opened.push((path, bytes)),
                    Err(limit) => return self.exceed(limit, span),
                },
                Err(error) => self.unreadable(&path, &error, checks.read, span),
            }
        }
        // Push in reverse, so that the first file is read first.
        for (path, bytes) in opened.into_iter().rev() {
            self.push_include(&path, bytes, span, whole);
        }
    }

    fn unreadable(&mut self, path: &Path, error: &ReadError, failed: bool, span: Span) {
        missing(failed, format!("cannot include {}: {error}", path.display()))
            .at(span, "included here")
            .report_to(self);
    }

    fn push_include(&mut self, path: &Path, bytes: Vec<u8>, span: Span, whole: Span) {
        let normalised = normalise(path);
        let mut depth = 0;
        let mut looping = false;
        let mut next = Some(whole);
        while let Some(at) = next {
            depth += 1;
            let file = self.sources.file(at.file);
            looping |= normalise(&self.files.current_dir().join(file.path())) == normalised;
            next = file.included_from();
        }
        if looping {
            Preprocess::IncludeLoop
                .error(format!("{} includes itself", path.display()))
                .at(span, "not read again")
                .help("Keepalived would read it until it runs out of file descriptors")
                .report_to(self);
        } else if depth > MAX_INCLUDE_DEPTH || self.sources.files().len() >= MAX_FILES {
            let message = format!(
                "more than {MAX_FILES} files or {MAX_INCLUDE_DEPTH} levels of files are included"
            );
            let diagnostic = Preprocess::IncludeLimit.error(message).class(Class::CannotRun);
            self.diagnostics.stop(diagnostic.at(span, "reading stops here"));
        } else {
            self.push_file(path, bytes, Some(whole));
        }
    }
}

fn missing(failed: bool, message: String) -> Diagnostic {
    if failed {
        Preprocess::IncludeMissing.error(message).class(Class::Unreadable)
    } else {
        Preprocess::IncludeMissing.warning(message).unreported()
    }
}

/// The words of a line.
fn words(text: &str) -> impl Iterator<Item = std::ops::Range<usize>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let start = at + text[at..].find(|c| !is_space(c))?;
        let end = text[start..].find(is_space).map_or(text.len(), |i| start + i);
        at = end;
        Some(start..end)
    })
}
