//! The class `StickTable`.

use lua::Datum;
use proxy_select::stick::{Key, KeyType, Row, RowValue, Table};
use sample::Value;

use crate::state::{Generation, time};

/// The maximum number of conditions that `dump` accepts.
const MAX_CONDITIONS: usize = 4;

/// `info`, `lookup` and `dump` of a proxy's table.
pub(super) fn call(generation: &Generation, args: &[Datum]) -> Result<Vec<Datum>, String> {
    let text = |at: usize| {
        let text = args.get(at).and_then(Datum::text).unwrap_or_default();
        String::from_utf8_lossy(&text).into_owned()
    };
    let table = generation.tables.get(&*text(1)).ok_or("the table no longer exists")?;
    Ok(vec![match &*text(0) {
        "info" => info(table),
        "lookup" => {
            let bytes = args.get(2).and_then(Datum::text).unwrap_or_default();
            let key = Value::Text(bytes.into()).key(table.settings().kind);
            key.and_then(|key| table.row_of(&key, time())).map_or(Datum::Nil, |row| {
                let expires = row.expires.map_or(-1, |left| left.as_millis() as i64);
                let mut all = values(&row);
                all.push(("use".into(), i64::from(row.uses).into()));
                all.push(("expire".into(), expires.into()));
                Datum::Table(all)
            })
        }
        _ => {
            let conditions = args.get(2).map(Datum::entries).unwrap_or_default();
            if conditions.len() > MAX_CONDITIONS {
                return Err(format!("at most {MAX_CONDITIONS} conditions are allowed"));
            }
            let conditions: Vec<_> = conditions.iter().map(|(_, it)| it.entries()).collect();
            let rows = table.rows(time(), |row| conditions.iter().all(|it| holds(row, it)));
            Datum::Table(rows.map(|row| (index(&row.key), Datum::Table(values(&row)))).collect())
        }
    }])
}

fn info(table: &Table) -> Datum {
    let settings = table.settings();
    let data = settings.store.iter().map(|store| {
        let period = if store.data.is_rate() { store.period.as_millis() as i64 } else { -1 };
        (Datum::from(store.data.word()), Datum::Int(period))
    });
    let length = match settings.kind {
        KeyType::Ip | KeyType::Integer => 4,
        KeyType::Ipv6 => 16,
        KeyType::Text(length) | KeyType::Binary(length) => length as i64,
    };
    let all: [(&str, Datum); 7] = [
        ("type", settings.kind.word().into()),
        ("length", length.into()),
        ("size", (settings.size as i64).into()),
        ("used", (table.len(time()) as i64).into()),
        ("expire", settings.expire.map_or(-1, |it| it.as_millis() as i64).into()),
        ("nopurge", settings.no_purge.into()),
        ("data", Datum::Table(data.collect())),
    ];
    Datum::Table(all.into_iter().map(|(key, value)| (key.into(), value)).collect())
}

/// The key of an entry in the result of `dump`.
fn index(key: &Key) -> Datum {
    match key {
        Key::Integer(number) => Datum::Int((*number).into()),
        Key::Text(text) => Datum::Text(text.to_vec()),
        Key::Ip(_) | Key::Ipv6(_) | Key::Binary(_) => key.to_string().into(),
    }
}

/// What an entry stores, by name.
fn values(row: &Row) -> Vec<(Datum, Datum)> {
    let value = |shown: &RowValue| match &shown.name {
        Some(name) => Datum::from(&**name),
        None => Datum::Int(i64::try_from(shown.value).unwrap_or(i64::MAX)),
    };
    row.values.iter().map(|shown| (shown.data.word().into(), value(shown))).collect()
}

/// Whether a condition such as `{ "gpc0", "gt", 30 }` holds.
fn holds(row: &Row, condition: &[(Datum, Datum)]) -> bool {
    let [(_, name), (_, operator), (_, right)] = condition else { return false };
    let (name, operator) = (name.text().unwrap_or_default(), operator.text().unwrap_or_default());
    let shown = row.values.iter().find(|shown| shown.data.word().as_bytes() == name);
    let Some((left, right)) = shown.map(|it| it.value as i64).zip(right.int()) else {
        return false;
    };
    match &*operator {
        b"eq" => left == right,
        b"ne" => left != right,
        b"le" => left <= right,
        b"lt" => left < right,
        b"ge" => left >= right,
        b"gt" => left > right,
        _ => false,
    }
}
