//! Lua pattern matching with a time limit. The interpreter's own functions cannot be interrupted, and some patterns
//! backtrack almost endlessly, so `script/patterns.lua` uses those functions only for short strings.
//!
//! Matches and pattern errors are the same as in Lua 5.3; a test compares the two.

/// The maximum number of captures in a pattern.
const MAX_CAPTURES: usize = 32;
/// The maximum recursion depth, as in Lua.
const MAX_DEPTH: u32 = 200;
/// The number of steps between two checks of the deadline.
const STEPS_PER_CHECK: u32 = 4096;
/// The number of steps that Lua's own functions may take: a few hundredths of a second.
const MAX_NATIVE_STEPS: f64 = 1e7;

/// The message for an invalid pattern or a timeout.
pub(crate) type PatternError = String;

/// A capture: its start and its length.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Group {
    pub(crate) start: usize,
    pub(crate) length: Length,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Length {
    /// The capture is not closed yet.
    Open,
    /// `()`: a position capture.
    Position,
    Bytes(usize),
}

/// A search for a pattern in a subject string.
pub(crate) struct Search<'a, T> {
    text: &'a [u8],
    pattern: &'a [u8],
    /// The captures of the last match.
    pub(crate) groups: Vec<Group>,
    depth: u32,
    steps: u32,
    /// Returns an error once the deadline has passed.
    check_deadline: T,
}

impl<'a, T: FnMut() -> Result<(), PatternError>> Search<'a, T> {
    pub(crate) fn new(text: &'a [u8], pattern: &'a [u8], check_deadline: T) -> Self {
        Self { text, pattern, groups: Vec::new(), depth: 0, steps: 0, check_deadline }
    }

    /// The first match that starts at or after `from` (exactly there if `anchored`), and does not end at `last`.
    ///
    /// # Errors
    /// The pattern is invalid, or the search takes too long.
    pub(crate) fn find(
        &mut self,
        from: usize,
        anchored: bool,
        last: Option<usize>,
    ) -> Result<Option<(usize, usize)>, PatternError> {
        let starts = if anchored { from..=from } else { from..=self.text.len() };
        for start in starts {
            self.groups.clear();
            self.depth = 0;
            if let Some(end) = self.run(start, 0)?
                && Some(end) != last
            {
                return Ok(Some((start, end)));
            }
        }
        Ok(None)
    }

    /// Matches the pattern from offset `p` against the text from offset `s`. Returns the end of the match.
    fn run(&mut self, s: usize, p: usize) -> Result<Option<usize>, PatternError> {
        if self.depth == MAX_DEPTH {
            return Err("pattern too complex".to_owned());
        }
        self.depth += 1;
        let end = self.items(s, p);
        self.depth -= 1;
        end
    }

    fn items(&mut self, mut s: usize, mut p: usize) -> Result<Option<usize>, PatternError> {
        loop {
            self.step()?;
            match (self.item(p), self.item(p + 1)) {
                (None, _) => return Ok(Some(s)),
                (Some(b'('), Some(b')')) => return self.open(s, p + 2, Length::Position),
                (Some(b'('), _) => return self.open(s, p + 1, Length::Open),
                (Some(b')'), _) => return self.close(s, p + 1),
                (Some(b'$'), None) => return Ok((s == self.text.len()).then_some(s)),
                (Some(b'%'), Some(b'b')) => match self.balanced(s, p + 2)? {
                    Some(end) => (s, p) = (end, p + 4),
                    None => return Ok(None),
                },
                (Some(b'%'), Some(b'f')) => {
                    if self.item(p + 2) != Some(b'[') {
                        return Err("missing '[' after '%f' in pattern".to_owned());
                    }
                    let end = self.class_end(p + 2)?;
                    let set = &self.pattern[p + 2..end];
                    let before = s.checked_sub(1).map_or(0, |at| self.text[at]);
                    let here = self.text.get(s).copied().unwrap_or(0);
                    if in_set(before, set) || !in_set(here, set) {
                        return Ok(None);
                    }
                    p = end;
                }
                (Some(b'%'), Some(digit @ b'0'..=b'9')) => match self.back_reference(s, digit)? {
                    Some(end) => (s, p) = (end, p + 2),
                    None => return Ok(None),
                },
                _ => {
                    let end = self.class_end(p)?;
                    let (is_match, quantifier) = (self.is_match(s, p, end), self.item(end));
                    match quantifier {
                        Some(b'*' | b'-' | b'?') if !is_match => p = end + 1,
                        _ if !is_match => return Ok(None),
                        Some(b'?') => match self.run(s + 1, end + 1)? {
                            Some(end) => return Ok(Some(end)),
                            None => p = end + 1,
                        },
                        Some(b'*') => return self.greedy(s, p, end),
                        Some(b'+') => return self.greedy(s + 1, p, end),
                        Some(b'-') => return self.lazy(s, p, end),
                        _ => (s, p) = (s + 1, end),
                    }
                }
            }
        }
    }

    /// Greedy repetition: `*` and `+`.
    fn greedy(&mut self, s: usize, p: usize, end: usize) -> Result<Option<usize>, PatternError> {
        let mut last = s;
        while self.is_match(last, p, end) {
            self.step()?;
            last += 1;
        }
        for s in (s..=last).rev() {
            if let Some(end) = self.run(s, end + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Lazy repetition: `-`.
    fn lazy(&mut self, mut s: usize, p: usize, end: usize) -> Result<Option<usize>, PatternError> {
        loop {
            if let Some(end) = self.run(s, end + 1)? {
                return Ok(Some(end));
            }
            if !self.is_match(s, p, end) {
                return Ok(None);
            }
            s += 1;
        }
    }

    fn open(&mut self, s: usize, p: usize, length: Length) -> Result<Option<usize>, PatternError> {
        if self.groups.len() == MAX_CAPTURES {
            return Err("too many captures".to_owned());
        }
        self.groups.push(Group { start: s, length });
        let end = self.run(s, p)?;
        if end.is_none() {
            self.groups.pop();
        }
        Ok(end)
    }

    fn close(&mut self, s: usize, p: usize) -> Result<Option<usize>, PatternError> {
        let open = self.groups.iter().rposition(|group| group.length == Length::Open);
        let at = open.ok_or("invalid pattern capture")?;
        self.groups[at].length = Length::Bytes(s - self.groups[at].start);
        let end = self.run(s, p)?;
        if end.is_none() {
            self.groups[at].length = Length::Open;
        }
        Ok(end)
    }

    /// `%bxy`
    fn balanced(&mut self, s: usize, p: usize) -> Result<Option<usize>, PatternError> {
        let (Some(opens), Some(closes)) = (self.item(p), self.item(p + 1)) else {
            return Err("malformed pattern (missing arguments to '%b')".to_owned());
        };
        if self.text.get(s) != Some(&opens) {
            return Ok(None);
        }
        let mut depth = 1;
        for at in s + 1..self.text.len() {
            self.step()?;
            if self.text[at] == closes {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + 1));
                }
            } else if self.text[at] == opens {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// `%1`: a back-reference to a capture.
    fn back_reference(&mut self, s: usize, digit: u8) -> Result<Option<usize>, PatternError> {
        let number = i32::from(digit) - i32::from(b'0');
        let group = usize::try_from(number - 1).ok().and_then(|at| self.groups.get(at));
        match group {
            Some(&Group { start, length: Length::Bytes(length) }) => {
                self.steps += (length / 16) as u32;
                let same = self.text[s..].starts_with(&self.text[start..start + length]);
                Ok(same.then_some(s + length))
            }
            Some(Group { length: Length::Position, .. }) => Ok(None),
            _ => Err(format!("invalid capture index %{number}")),
        }
    }

    fn item(&self, p: usize) -> Option<u8> {
        self.pattern.get(p).copied()
    }

    /// Whether the character at `s` matches the class at `p..end` of the pattern.
    fn is_match(&self, s: usize, p: usize, end: usize) -> bool {
        let Some(&byte) = self.text.get(s) else { return false };
        match self.pattern[p] {
            b'.' => true,
            b'%' => in_class(byte, self.pattern[p + 1]),
            b'[' => in_set(byte, &self.pattern[p..end]),
            plain => plain == byte,
        }
    }

    fn class_end(&self, p: usize) -> Result<usize, PatternError> {
        class_end(self.pattern, p)
    }

    fn step(&mut self) -> Result<(), PatternError> {
        self.steps += 1;
        if self.steps >= STEPS_PER_CHECK {
            self.steps = 0;
            return (self.check_deadline)();
        }
        Ok(())
    }
}

/// The end of the character class that starts at `p`.
fn class_end(pattern: &[u8], p: usize) -> Result<usize, PatternError> {
    match pattern[p] {
        b'%' if p + 1 == pattern.len() => Err("malformed pattern (ends with '%')".to_owned()),
        b'%' => Ok(p + 2),
        b'[' => {
            let mut at = p + 1;
            if pattern.get(at) == Some(&b'^') {
                at += 1;
            }
            // The first character is always a member, even `]`.
            loop {
                match pattern.get(at) {
                    None => return Err("malformed pattern (missing ']')".to_owned()),
                    Some(b'%') if at + 1 < pattern.len() => at += 2,
                    Some(_) => at += 1,
                }
                if pattern.get(at) == Some(&b']') {
                    return Ok(at + 1);
                }
            }
        }
        _ => Ok(p + 1),
    }
}

/// Whether a set, from `[` to `]`, has this character.
fn in_set(byte: u8, set: &[u8]) -> bool {
    let members = &set[1..set.len() - 1];
    let (members, has) = match members {
        [b'^', rest @ ..] => (rest, false),
        _ => (members, true),
    };
    let mut at = 0;
    while at < members.len() {
        let found = match &members[at..] {
            [b'%', class, ..] => {
                at += 2;
                in_class(byte, *class)
            }
            [first, b'-', last, ..] => {
                at += 3;
                (*first..=*last).contains(&byte)
            }
            [one, ..] => {
                at += 1;
                *one == byte
            }
            [] => false,
        };
        if found {
            return has;
        }
    }
    !has
}

/// Whether a character belongs to `%class`.
fn in_class(byte: u8, class: u8) -> bool {
    let belongs = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'g' => byte.is_ascii_graphic(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    belongs == class.is_ascii_lowercase()
}

/// The maximum subject length for which Lua's own functions may run this pattern. `None`: the pattern is invalid.
pub(crate) fn longest(pattern: &[u8]) -> Option<usize> {
    let anchored = pattern.first() == Some(&b'^');
    // Each start position and each repetition multiplies the number of paths to try.
    let (mut loops, mut doubles, mut p) = (i32::from(!anchored), 0, usize::from(anchored));
    while p < pattern.len() {
        match &pattern[p..] {
            [b'(' | b')', ..] => p += 1,
            [b'%', b'b', _, _, ..] => {
                loops += 1;
                p += 4;
            }
            [b'%', b'b', ..] => return None,
            [b'%', b'f', ..] => p += 2,
            [b'%', b'0'..=b'9', ..] => {
                loops += 1;
                p += 2;
            }
            _ => {
                p = class_end(pattern, p).ok()?;
                match pattern.get(p) {
                    // Nothing after the last item can fail, so it never backtracks.
                    Some(b'*' | b'+' | b'-') if pattern[p + 1..].iter().all(|&it| it == b')') => {}
                    Some(b'*' | b'+' | b'-') => loops += 1,
                    Some(b'?') => doubles += 1,
                    _ => continue,
                }
                p += 1;
            }
        }
    }
    Some((MAX_NATIVE_STEPS / f64::from(doubles).exp2()).powf(1.0 / f64::from(loops.max(1))) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn native_subject_limit_shrinks_with_backtracking() {
        assert_eq!(longest(b"^[a-z-]+$"), Some(10_000_000));
        assert_eq!(longest(b"%s+"), Some(10_000_000));
        assert_eq!(longest(b"([^;]*)"), Some(10_000_000));
        assert_eq!(longest(b"%s+$"), Some(3162));
        assert_eq!(longest(b"x.-y"), Some(3162));
        assert_eq!(longest(b"(a*)%1"), Some(215));
        assert_eq!(longest(&b"a?".repeat(40)), Some(0));
        for wrong in ["%", "[a", "[]", "%b(", "x%"] {
            assert_eq!(longest(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
