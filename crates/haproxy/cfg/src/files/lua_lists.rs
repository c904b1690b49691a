//! The calls with which scripts read and change pattern lists and maps, at load time and at run time.

use std::sync::Arc;

use lua::Datum;
use sample::pattern::{Reference, Which};
use sample::raw;
use sorting::Arrange as _;

/// Performs a script's operation on the lists from one file. `args` are the operation, the file, and then a key and a
/// value, or for `replace` an array of keys and one of values. An operation of a `Patref` that a list refuses returns
/// `nil` and the reason.
///
/// # Errors
/// The list does not exist, or an argument is missing.
pub fn call(lists: &[Arc<Reference>], args: &[Datum]) -> Result<Vec<Datum>, String> {
    let optional = |at: usize| args.get(at).and_then(text_of);
    let text =
        |at: usize| optional(at).ok_or_else(|| format!("bad argument #{at}: string expected"));
    let (what, file) = (text(0)?, text(1)?);
    let found: Vec<_> = lists.iter().filter(|list| list.is_from(&file)).collect();
    // A file may serve both as a map and as an ACL.
    let Some(main) = found.iter().min_by_key(|list| !list.is_map) else {
        return Err(format!("unknown map or acl file '{file}'"));
    };
    let each = |change: &dyn Fn(&Reference) -> Result<(), String>| {
        Ok(match found.iter().try_for_each(|list| change(list)) {
            Ok(()) => vec![true.into()],
            Err(why) => vec![Datum::Nil, why.as_str().into()],
        })
    };
    if !matches!(&*what, "is map" | "entries" | "get" | "check") {
        found.iter().for_each(|list| list.mark_dynamic());
    }
    match &*what {
        "is map" => return Ok(vec![main.is_map.into()]),
        "entries" => {
            let entries: Vec<_> = main.entries().collect();
            let keys = entries.iter().map(|it| datum(&it.key));
            let values = entries.iter().map(|it| datum(&it.value().unwrap_or_default()));
            return Ok(vec![Datum::list(keys), Datum::list(values)]);
        }
        "replace" => {
            let [keys, values] = [2, 3].map(|at| array(args.get(at)));
            return each(&|list| {
                let entries = keys.iter().zip(&values);
                let entries = entries.map(|(key, it)| list.prepare(key, value_for(list, Some(it))));
                list.replace(entries.collect::<Result<_, _>>()?)
            });
        }
        _ => {}
    }
    let (key, value) = (text(2)?, optional(3));
    let value = value.as_deref();
    match &*what {
        "get" => Ok(vec![match main.first(&key) {
            Some(entry) => entry.value().map_or(true.into(), |value| datum(&value)),
            None => Datum::Nil,
        }]),
        "check" => each(&|list| list.prepare(&key, value_for(list, value)).map(drop)),
        "append" => each(&|list| list.add(&key, value_for(list, value))),
        "update" => each(&|list| list.ensure(&key, value_for(list, value))),
        "delete" => {
            let removed: usize = found.iter().map(|list| list.remove(Which::Key(&key))).sum();
            Ok(vec![(removed > 0).into()])
        }
        // `core.add_acl` and `core.set_map`. As in HAProxy, a key that is invalid for a list is skipped. An error would
        // end the task that fills the list.
        _ => {
            let value = if what == "add" { None } else { Some(text(3)?) };
            found.iter().for_each(|list| drop(list.ensure(&key, value.as_deref())));
            Ok(Vec::new())
        }
    }
}

/// Entries of a map have a value; entries of an ACL do not.
fn value_for<'a>(list: &Reference, value: Option<&'a str>) -> Option<&'a str> {
    list.is_map.then(|| value.unwrap_or_default())
}

fn text_of(datum: &Datum) -> Option<String> {
    datum.text().map(|text| raw::hide(&text))
}

fn datum(text: &str) -> Datum {
    Datum::from(&*raw::show(text.as_bytes()))
}

/// The texts of a Lua array, in order.
fn array(table: Option<&Datum>) -> Vec<String> {
    let mut entries: Vec<_> = table.into_iter().flat_map(Datum::entries).collect();
    entries.arrange_by_key(|(index, _)| index.int());
    entries.into_iter().map(|(_, text)| text_of(text).unwrap_or_default()).collect()
}
