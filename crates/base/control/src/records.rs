//! Stores the latest records of each subject in memory, and numbers them.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use sorting::Arrange as _;

use crate::{Record, Severity, Timestamp};

/// Maximum number of records per subject, and for events without a subject.
const DEFAULT_LIMIT: usize = 64;

/// The records of a role. A clone shares them, so it is cheap, and another thread can unpack it.
#[derive(Clone, Debug)]
pub struct Records {
    seq: u64,
    limit: usize,
    by_subject: HashMap<Arc<str>, Arc<VecDeque<Packed>>>,
}

/// A record whose texts share one allocation, which halves its size: a balancer has thousands of them.
#[derive(Clone, Debug)]
struct Packed {
    seq: u64,
    time: Timestamp,
    severity: Severity,
    texts: Box<str>,
    /// The length of each text, or [`ABSENT`].
    lengths: [u32; 7],
}

const ABSENT: u32 = u32::MAX;

impl From<&Record> for Packed {
    fn from(record: &Record) -> Self {
        let Record { seq, time, severity, subject, kind, from, to, message, cause, hint } = record;
        let [subject, from, to, cause, hint] = [subject, from, to, cause, hint].map(Option::as_ref);
        let all = [subject, Some(kind), from, to, Some(message), cause, hint];
        Self {
            seq: *seq,
            time: *time,
            severity: *severity,
            texts: all.map(|text| text.map_or("", String::as_str)).concat().into(),
            lengths: all.map(|text| text.and_then(|it| it.len().try_into().ok()).unwrap_or(ABSENT)),
        }
    }
}

impl From<&Packed> for Record {
    fn from(&Packed { seq, time, severity, ref texts, lengths }: &Packed) -> Self {
        let mut rest = &**texts;
        let [subject, kind, from, to, message, cause, hint] = lengths.map(|length| {
            let text;
            (text, rest) = rest.split_at_checked(length as usize)?;
            Some(text.to_owned())
        });
        let (kind, message) = (kind.unwrap_or_default(), message.unwrap_or_default());
        Self { seq, time, severity, subject, kind, from, to, message, cause, hint }
    }
}

impl Default for Records {
    fn default() -> Self {
        Self { seq: 0, limit: DEFAULT_LIMIT, by_subject: HashMap::new() }
    }
}

impl Records {
    /// An empty store whose numbers are greater than those of all processes that started earlier, unless one wrote a
    /// million records per second.
    pub fn starting(at: Timestamp) -> Self {
        Self { seq: at.micros, ..Self::default() }
    }

    /// Sets the maximum number of records per subject.
    pub fn keep(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// Restores the records of an earlier process, oldest first, with their numbers.
    pub fn resume(&mut self, earlier: impl IntoIterator<Item = Record>) {
        for record in earlier {
            self.seq = record.seq.saturating_sub(1);
            self.add(record);
        }
    }

    /// Numbers and stores a record.
    pub fn add(&mut self, record: Record) -> Record {
        let subject = record.subject.clone().unwrap_or_default();
        self.add_under(&subject, record)
    }

    /// Numbers a record and stores it under another subject, such as a real server's record under its virtual server.
    pub fn add_under(&mut self, subject: &str, mut record: Record) -> Record {
        self.seq += 1;
        record.seq = self.seq;
        // There may be thousands of virtual servers, and most never get a second record.
        let kept = self.by_subject.entry(subject.into());
        let kept = Arc::make_mut(kept.or_insert_with(|| VecDeque::with_capacity(1).into()));
        while kept.len() >= self.limit.max(1) {
            kept.pop_front();
        }
        kept.push_back((&record).into());
        record
    }

    /// The records of a subject, oldest first.
    pub fn of(&self, subject: &str) -> Vec<Record> {
        self.by_subject
            .get(subject)
            .into_iter()
            .flat_map(|it| it.iter())
            .map(Record::from)
            .collect()
    }

    /// The number of the latest record.
    pub fn last_number(&self) -> u64 {
        self.seq
    }

    /// All records, oldest first.
    pub fn all(&self) -> Vec<Record> {
        self.after(0)
    }

    /// The records with numbers above `seq`, oldest first. A `seq` beyond the latest number predates a backward step of
    /// the clock, so all records are returned.
    pub fn after(&self, seq: u64) -> Vec<Record> {
        let seq = if seq > self.seq { 0 } else { seq };
        let newer =
            self.by_subject.values().flat_map(|it| it.iter()).filter(|record| record.seq > seq);
        let mut newer: Vec<_> = newer.map(Record::from).collect();
        newer.arrange_by_key(|record| record.seq);
        newer
    }

    /// Removes the records of unknown subjects, after a reload.
    pub fn retain(&mut self, known: impl Fn(&str) -> bool) {
        self.by_subject.retain(|subject, _| subject.is_empty() || known(subject));
    }

    /// Moves the records of the subjects that a reload renamed, given pairs of old and new name. All move at once,
    /// because a subject may get the old name of another.
    pub fn rename<'a>(&mut self, names: impl Iterator<Item = (&'a str, &'a str)>) {
        let taken = names.filter_map(|(old, new)| Some((self.by_subject.remove(old)?, new)));
        let taken: Vec<_> = taken.collect();
        for (mut kept, new) in taken {
            for record in Arc::make_mut(&mut kept) {
                *record = (&Record { subject: Some(new.to_owned()), ..(&*record).into() }).into();
            }
            self.by_subject.insert(new.into(), kept);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(subject: &str, text: &str) -> Record {
        Record {
            seq: 0,
            time: Timestamp::default(),
            severity: Severity::Info,
            subject: Some(subject.to_owned()),
            kind: "test".into(),
            from: None,
            to: None,
            message: text.into(),
            cause: None,
            hint: None,
        }
    }

    #[test]
    fn record_survives_packing() {
        let texts = [None, Some(""), Some("größer"), Some("x")].map(|it| it.map(str::to_owned));
        let [from, to, cause, hint] = texts;
        let mut records = Records::default();
        let added = records.add(Record { from, to, cause, hint, ..record("A", "") });
        assert_eq!(records.of("A"), [added]);
    }

    #[test]
    fn oldest_records_are_dropped_and_numbering_continues() {
        let mut records = Records::default();
        for n in 0..DEFAULT_LIMIT + 3 {
            records.add(record("A", &n.to_string()));
        }
        records.add(record("B", "b"));
        let of_a = records.of("A");
        assert_eq!(of_a.len(), DEFAULT_LIMIT);
        assert_eq!(of_a[0].message, "3");
        assert_eq!(records.all().last().map(|r| r.seq), Some(DEFAULT_LIMIT as u64 + 4));
    }

    #[test]
    fn resumed_process_continues_the_numbering() {
        let (mut first, mut second) = (Records::default(), Records::default());
        for subject in ["A", "B", "A"] {
            first.add(record(subject, "x"));
        }
        second.resume(first.all().split_off(1));
        assert_eq!(second.of("A")[0].seq, 3);
        assert_eq!(second.add(record("A", "y")).seq, 4);
    }

    #[test]
    fn process_without_saved_records_uses_greater_numbers() {
        let mut first = Records::starting(Timestamp::from_micros(5_000_000));
        let last = first.add(record("A", "x")).seq;
        let mut second = Records::starting(Timestamp::from_micros(6_000_000));
        let next = second.add(record("A", "y"));
        assert!(next.seq > last);
        assert_eq!(second.after(last), std::slice::from_ref(&next));
        assert_eq!(second.after(next.seq), []);
        assert_eq!(second.after(next.seq + 1), [next]);
    }

    #[test]
    fn records_can_be_stored_under_another_subject() {
        let mut records = Records::default();
        records.keep(2);
        for text in ["1", "2", "3"] {
            records.add_under("whole", record("part", text));
        }
        let of_whole = records.of("whole");
        assert_eq!(of_whole.iter().map(|r| r.seq).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(of_whole[0].subject.as_deref(), Some("part"));
        assert!(records.of("part").is_empty());
    }

    #[test]
    fn retain_keeps_known_subjects_and_node_records() {
        let mut records = Records::default();
        for subject in ["A", "B", ""] {
            records.add(record(subject, "x"));
        }
        records.retain(|name| name == "B");
        assert!(records.of("A").is_empty());
        assert_eq!((records.of("B").len(), records.of("").len()), (1, 1));
    }

    #[test]
    fn renamed_instance_keeps_its_records() {
        let mut records = Records::default();
        records.add(record("A", "x"));
        records.rename([("A", "B")].into_iter());
        assert!(records.of("A").is_empty());
        assert_eq!(records.of("B")[0].subject.as_deref(), Some("B"));
    }
}
