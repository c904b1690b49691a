//! `cpu-map`: the CPUs that each thread may run on.

use std::collections::{BTreeMap, BTreeSet};

use crate::keyword::arguments::{Args, Fault, bad};
use crate::syntax::lexer::Word;

/// The highest number of a thread or a group.
const MAX_THREAD: u32 = 64;
const MAX_CPU: u32 = 1023;

/// The result of all `cpu-map` lines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CpuMap {
    /// The CPUs of all threads.
    all: Option<BTreeSet<usize>>,
    /// The CPUs of individual threads, by thread number from 1.
    threads: BTreeMap<u32, BTreeSet<usize>>,
}

impl CpuMap {
    /// The CPUs of a thread, by its number from 1. `None`: any CPU.
    pub fn of(&self, thread: u32) -> Option<Vec<usize>> {
        let own = self.threads.get(&thread);
        let both = match (&self.all, own) {
            (Some(all), Some(own)) => all.intersection(own).copied().collect(),
            (all, own) => all.as_ref().or(own)?.iter().copied().collect::<Vec<_>>(),
        };
        Some(both).filter(|both| !both.is_empty())
    }

    /// `cpu-map [auto:]<group>[/<threads>] <processors>…`
    pub(crate) fn line(&mut self, args: &mut Args<'_>) -> Result<(), Fault> {
        let word = args.need("a process number and a list of CPU ranges")?;
        let (is_auto, text) = match word.text.strip_prefix("auto:") {
            Some(text) => (true, text),
            None => (false, word.text.as_str()),
        };
        let (group, threads) = match text.split_once('/') {
            Some((group, threads)) => (group, Some(threads)),
            None => (text, None),
        };
        let has_first = numbers(word, group)?.contains(&1);
        let threads = threads.map(|threads| numbers(word, threads)).transpose()?;
        let mut cpus = BTreeSet::new();
        let sets = args.rest();
        for part in sets.iter().flat_map(|word| word.text.split(',').map(move |it| (word, it))) {
            cpus.extend(range(part.0, part.1)?);
        }
        if cpus.is_empty() {
            return Err(args.missing("a list of CPU ranges"));
        }
        if is_auto {
            let count = threads.as_ref().map_or(1, BTreeSet::len);
            if count != cpus.len() {
                let message = "cpu-map : PROC/THREAD range and CPU sets must have the same size to be \
                               automatically bound";
                return Err(bad(word, message));
            }
        }
        // There is only one thread group.
        if !has_first {
            return Ok(());
        }
        match threads {
            None => self.all = Some(cpus),
            Some(threads) if is_auto => {
                let each = threads.into_iter().zip(cpus);
                self.threads.extend(each.map(|(thread, own)| (thread, BTreeSet::from([own]))));
            }
            Some(threads) => {
                self.threads.extend(threads.into_iter().map(|thread| (thread, cpus.clone())));
            }
        }
        Ok(())
    }
}

/// `all`, `odd`, `even`, `3`, `1-4`, `2-`
fn numbers(word: &Word, text: &str) -> Result<BTreeSet<u32>, Fault> {
    let invalid = || {
        let message = format!(
            "cpu-map : '{text}' is not a valid number/range. It supports numbers from 1 to {MAX_THREAD}."
        );
        bad(word, message)
    };
    let (first, last) = match text {
        "all" => (1, MAX_THREAD),
        "odd" => return Ok((1..=MAX_THREAD).step_by(2).collect()),
        "even" => return Ok((2..=MAX_THREAD).step_by(2).collect()),
        _ => match text.split_once('-') {
            Some((first, "")) => (first.parse().map_err(|_| invalid())?, MAX_THREAD),
            Some((first, last)) => {
                (first.parse().map_err(|_| invalid())?, last.parse().map_err(|_| invalid())?)
            }
            None => text.parse().map(|number| (number, number)).map_err(|_| invalid())?,
        },
    };
    let (first, last): (u32, u32) = (first.min(last), last.max(first));
    if first == 0 || last > MAX_THREAD { Err(invalid()) } else { Ok((first..=last).collect()) }
}

/// `3`, `0-7`, `2-`
fn range(word: &Word, text: &str) -> Result<std::ops::RangeInclusive<usize>, Fault> {
    let invalid = |_| bad(word, format!("cpu-map : '{text}' is not a CPU range."));
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let last = if last.is_empty() { Ok(MAX_THREAD - 1) } else { last.parse() };
    let (first, last): (u32, u32) = (first.parse().map_err(invalid)?, last.map_err(invalid)?);
    if first.max(last) > MAX_CPU {
        let message = format!("cpu-map : supports CPU numbers from 0 to {MAX_CPU}.");
        return Err(bad(word, message));
    }
    Ok(first.min(last) as usize..=first.max(last) as usize)
}

#[cfg(test)]
mod tests {
    use findings::source::Span;

    use super::*;
    use crate::syntax::reader::Prefix;

    fn read(lines: &[&str]) -> Result<CpuMap, String> {
        let mut map = CpuMap::default();
        for line in lines {
            let words =
                crate::syntax::lexer::split(line, Span::NOWHERE, &|_| None).expect("a valid line");
            let mut args = Args::new("cpu-map", Span::NOWHERE, &words, Prefix::None);
            map.line(&mut args).map_err(|fault| fault.message.clone())?;
        }
        Ok(map)
    }

    #[test]
    fn a_thread_gets_the_intersection_of_thread_and_group_cpus() {
        let map = read(&["1 0-3", "auto:1/1-2 2-3", "1/3 7", "1/odd 0"]).unwrap();
        let of = |thread| map.of(thread);
        assert_eq!((of(1), of(2)), (Some(vec![0]), Some(vec![3])));
        assert_eq!((of(3), of(4)), (Some(vec![0]), Some(vec![0, 1, 2, 3])));
        assert_eq!(read(&["1 0", "1/1 5"]).unwrap().of(1), None, "the CPU sets are disjoint");
        assert_eq!(read(&["2 0"]).unwrap(), CpuMap::default(), "there is no second group");
    }

    #[test]
    fn invalid_ranges_are_rejected() {
        for line in ["x 0", "1/65 0", "0 0", "1/ 0", "1 odd", "1 1024", "1", "auto:1/1-4 0-1"] {
            assert!(read(&[line]).is_err(), "{line}");
        }
        assert!(read(&["1/2- 0,3", "auto:1/1-2 0 1", "auto:1/all 0-"]).is_ok());
    }
}
