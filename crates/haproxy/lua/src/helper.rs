//! Script functions that do not need the proxy: time, dates, networks and regular expressions.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use regexes::{Expression, Pattern};
use sample::pattern::Net;
use sample::raw;

use crate::{Datum, Handle};

/// The size of each thread's cache of compiled expressions, for scripts that call `Regex.new` for each request.
const CACHE_SIZE: usize = 256;

type CallResult = Result<Vec<Datum>, String>;

thread_local! {
    static COMPILED: RefCell<HashMap<(String, bool), Arc<Expression>>> = RefCell::default();
}

/// Handles a call. `None`: the host must handle it.
pub(crate) fn call(name: &str, args: &[Datum]) -> Option<CallResult> {
    let text = |at: usize| {
        let text = args.get(at).and_then(Datum::text).unwrap_or_default();
        raw::hide(&text)
    };
    Some(match name {
        "now" => {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
            let (seconds, micros) = (now.as_secs() as i64, i64::from(now.subsec_micros()));
            Ok(vec![Datum::Int(seconds), Datum::Int(micros)])
        }
        "date" => Ok(vec![date(&text(0), &text(1)).into()]),
        "address" => Ok(vec![text(0).parse::<Net>().is_ok().then(|| text(0)).into()]),
        "same net" => Ok(vec![match (text(0).parse(), text(1).parse()) {
            (Ok(one), Ok(other)) => Datum::Bool(overlaps(one, other)),
            _ => Datum::Bool(false),
        }]),
        "new regex" => Ok(match compiled(text(0), is_case_sensitive(args.get(1))) {
            Ok((regex, is_new)) => vec![Datum::Handle(Handle(regex)), is_new.into()],
            Err(why) => vec![Datum::Nil, Datum::Nil, why.into()],
        }),
        "match regex" => {
            as_regex(args.first()).ok_or_else(|| "a regex is required".to_owned()).and_then(
                |regex| {
                    let subject = args.get(1).and_then(Datum::text).unwrap_or_default();
                    let groups = regex.groups(&subject, 0).map_err(|error| error.to_string())?;
                    let Some(groups) = groups else { return Ok(vec![Datum::Nil]) };
                    // As in HAProxy, the list ends before the first unmatched group.
                    let ranges = groups.iter().map_while(Clone::clone);
                    Ok(vec![Datum::list(ranges.map(|range| subject[range].into()))])
                },
            )
        }
        _ => return None,
    })
}

fn is_case_sensitive(sensitive: Option<&Datum>) -> bool {
    sensitive.is_some_and(Datum::is_true)
}

/// Parses an HTTP date into Unix seconds. `form` names one of the three formats, or is empty for any.
fn date(text: &str, form: &str) -> Option<i64> {
    let own = match (text.contains(','), text.contains('-')) {
        (true, true) => "rfc850",
        (true, false) => "imf",
        (false, _) => "asctime",
    };
    let parsed = httpdate::parse_http_date(text).ok().filter(|_| form.is_empty() || form == own)?;
    Some(parsed.duration_since(UNIX_EPOCH).ok()?.as_secs() as i64)
}

/// Whether one network is in the other.
fn overlaps(one: Net, other: Net) -> bool {
    match (one, other) {
        (Net::V4 { bits: a, mask: m }, Net::V4 { bits: b, mask: n }) => a & m & n == b & m & n,
        (Net::V6 { bits: a, mask: m }, Net::V6 { bits: b, mask: n }) => a & m & n == b & m & n,
        _ => false,
    }
}

/// The expression that an object of the class `Regex` holds.
fn as_regex(datum: Option<&Datum>) -> Option<&Expression> {
    let Datum::Handle(Handle(handle)) = datum? else { return None };
    handle.downcast_ref()
}

/// Returns the compiled expression, and whether it was missing from the cache.
fn compiled(text: String, case: bool) -> Result<(Arc<Expression>, bool), String> {
    let key = (text, case);
    if let Some(known) = COMPILED.with_borrow(|all| all.get(&key).cloned()) {
        return Ok((known, false));
    }
    let options = if case { Vec::new() } else { vec!["caseless".to_owned()] };
    let pattern = Pattern { text: raw::escaped(&key.0), options, ..Pattern::default() };
    let made =
        Expression::for_requests(&pattern).map(Arc::new).map_err(|error| error.to_string())?;
    COMPILED.with_borrow_mut(|all| {
        if all.len() >= CACHE_SIZE {
            all.clear();
        }
        all.insert(key, Arc::clone(&made));
    });
    Ok((made, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_and_networks() {
        let forms = [
            ("Sun, 06 Nov 1994 08:49:37 GMT", "imf"),
            ("Sunday, 06-Nov-94 08:49:37 GMT", "rfc850"),
            ("Sun Nov  6 08:49:37 1994", "asctime"),
        ];
        for (text, form) in forms {
            assert_eq!((date(text, ""), date(text, form)), (Some(784_111_777), Some(784_111_777)));
            assert_eq!(date(text, "other"), None);
        }
        let overlaps = |one: &str, other: &str| {
            let args = [one.into(), other.into()];
            call("same net", &args).unwrap().unwrap() == [Datum::Bool(true)]
        };
        assert!(overlaps("127.0.0.1/32", "127.0.0.0/8") && overlaps("127.0.0.0/8", "127.0.0.1"));
        assert!(!overlaps("128.0.0.1", "127.0.0.0/8") && !overlaps("::1", "127.0.0.1"));
    }

    #[test]
    fn regular_expressions_give_their_groups() {
        let new = |text: &str| call("new regex", &[text.into(), false.into()]).unwrap().unwrap();
        let args = [new("needle (..)").remove(0), "a NEEDLE in".into()];
        let groups = Datum::list(["NEEDLE in".into(), "in".into()]);
        assert_eq!(call("match regex", &args).unwrap(), Ok(vec![groups]));
        assert!(matches!(new("(")[..], [Datum::Nil, Datum::Nil, Datum::Text(_)]));
    }
}
