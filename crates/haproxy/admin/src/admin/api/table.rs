//! Commands on stick tables.

use std::fmt::Write as _;
use std::sync::Arc;

use haproxy_cfg::Change;
use haproxy_cfg::model::bind::Level;
use proxy_select::Time;
use proxy_select::hash::digest;
use proxy_select::stick::{Data, Key, KeyType, Removed, Row, RowValue, Table};
use sorting::Arrange as _;

use super::command::{Call, CommandResult, DENIED};

/// Selects table entries.
enum Filter {
    All,
    Key(Key),
    /// Entries that meet all of these conditions.
    Data(Vec<(Data, u32, Compare, i64)>),
}

#[derive(Clone, Copy)]
enum Compare {
    Equal,
    NotEqual,
    LessOrEqual,
    GreaterOrEqual,
    Less,
    Greater,
}

impl Compare {
    fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "eq" => Self::Equal,
            "ne" => Self::NotEqual,
            "le" => Self::LessOrEqual,
            "ge" => Self::GreaterOrEqual,
            "lt" => Self::Less,
            "gt" => Self::Greater,
            _ => return None,
        })
    }

    fn holds(self, left: u64, right: i64) -> bool {
        let (left, right) = (i128::from(left), i128::from(right));
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::LessOrEqual => left <= right,
            Self::GreaterOrEqual => left >= right,
            Self::Less => left < right,
            Self::Greater => left > right,
        }
    }
}

/// Parses `data.gpc0`, `data.gpc[3]`, `data.gpc(3)` or `data.http_req_rate` into a data type and an index.
fn data(word: &str) -> Option<(Data, u32)> {
    let word = word.strip_prefix("data.")?;
    let (name, index) =
        match word.strip_suffix([']', ')']).and_then(|word| word.split_once(['[', '('])) {
            Some((name, index)) => (name, index.parse().ok()?),
            None => (word, 0),
        };
    Data::from_word(name).map(|data| (data, index))
}

impl Filter {
    fn parse(table: &Table, words: &[String]) -> Result<Self, String> {
        let only = "Optional argument only supports \"data.<store_data_type>\" <operator> <value> or key <key> or ptr <ptr>\n";
        match words {
            [] => Ok(Self::All),
            [word, rest @ ..] if word == "key" => match rest.first() {
                Some(key) => Self::key(table, key).map(Self::Key),
                None => Err("Showing a table by key requires a key\n".to_owned()),
            },
            [word, rest @ ..] if word == "ptr" => {
                Self::key_of_entry(table, rest.first().map_or("", String::as_str)).map(Self::Key)
            }
            [word, ..] if word.starts_with("data.") => {
                let mut conditions = Vec::new();
                for (number, part) in (1..).zip(words.chunks(3)) {
                    let wrong = |why: &str| Err(format!("Filter entry #{number}: {why}\n"));
                    let Some((data, index)) = data(&part[0]) else {
                        return wrong("Unknown data type");
                    };
                    if !table.settings().store.iter().any(|store| store.data == data) {
                        return wrong("Data type not stored in this table");
                    }
                    let Some(compare) = part.get(1).and_then(|word| Compare::parse(word)) else {
                        return wrong(
                            "Require and operator among \"eq\", \"ne\", \"le\", \"ge\", \"lt\", \"gt\"",
                        );
                    };
                    let Some(value) = part.get(2).and_then(|value| value.parse().ok()) else {
                        return wrong("Require a valid integer value to compare against");
                    };
                    conditions.push((data, index, compare, value));
                }
                Ok(Self::Data(conditions))
            }
            _ => Err(only.to_owned()),
        }
    }

    fn key(table: &Table, text: &str) -> Result<Key, String> {
        let bytes = sample::raw::show(text.as_bytes());
        let key = match table.settings().kind {
            // As in rules, text after the address is ignored: a mask, or a port copied from a log.
            KeyType::Ip => sample::Value::Text(bytes).key(KeyType::Ip),
            // As `show table` prints it.
            KeyType::Binary(length) => sample::from_hex(&bytes)
                .filter(|key| key.len() == length)
                .map(|key| Key::Binary(key.into())),
            kind => Key::from_bytes(kind, &bytes),
        };
        key.ok_or_else(|| "Invalid key\n".to_owned())
    }

    /// The key of the entry that `show table` has listed with this [`entry_id`].
    fn key_of_entry(table: &Table, text: &str) -> Result<Key, String> {
        let id = text.strip_prefix("0x").and_then(|digits| u64::from_str_radix(digits, 16).ok());
        let id = id.ok_or("Pointer expected (0xffff notation)\n")?;
        let now = Time::from_millis(proxy_io::clock::tick());
        let row = table.rows(now, |row| entry_id(&row.key) == id).next();
        Ok(row.ok_or("No entry can be found matching ptr.\n")?.key)
    }

    fn rows<'a>(&'a self, table: &'a Table, now: Time) -> Box<dyn Iterator<Item = Row> + 'a> {
        match self {
            Self::All => Box::new(table.rows(now, |_| true)),
            Self::Key(key) => Box::new(table.row_of(key, now).into_iter()),
            Self::Data(conditions) => {
                let holds = move |row: &Row| {
                    conditions.iter().all(|(data, index, compare, value)| {
                        let shown =
                            row.values.iter().find(|it| it.data == *data && it.index == *index);
                        shown.is_some_and(|shown| compare.holds(shown.value, *value))
                    })
                };
                Box::new(table.rows(now, holds))
            }
        }
    }
}

/// `show table`
pub(super) fn show(call: &mut Call<'_>) -> CommandResult {
    let now = Time::from_millis(proxy_io::clock::tick());
    let head = |name: &str, table: &Table| {
        let settings = table.settings();
        let (kind, size) = (settings.kind.word(), settings.size);
        format!("# table: {name}, type: {kind}, size:{size}, used:{}\n", table.len(now))
    };
    let name = call.word(0);
    if name.is_empty() {
        let mut tables: Vec<_> = call.generation.tables.iter().collect();
        tables.arrange_by_key(|(name, _)| *name);
        return Ok(tables.into_iter().map(|(name, table)| head(name, table)).collect());
    }
    let Some(table) = call.generation.tables.get(name) else {
        return Err("No such table\n".to_owned());
    };
    // The response to a `ptr` would reveal whether a key is in the table.
    if call.session.level < Level::Operator && call.word(1) == "ptr" {
        return Err(DENIED.to_owned());
    }
    let filter = Filter::parse(table, &call.words[1..])?;
    // Keys can be client addresses, cookies and tokens.
    if call.session.level < Level::Operator {
        return match filter {
            Filter::Key(_) => Err(DENIED.to_owned()),
            Filter::All | Filter::Data(_) => {
                Ok(head(name, table) + "# contents not dumped due to insufficient privileges\n")
            }
        };
    }
    let mut rows = filter.rows(table, now);
    if call.generation.config.global.version.has(Change::TableOrder) {
        rows = Box::new(in_bucket_order(name, rows).filter_map(|key| table.row_of(&key, now)));
    }
    let mut rows = rows.peekable();
    if matches!(filter, Filter::Key(_)) && rows.peek().is_none() {
        return Ok(String::new());
    }
    let mut out = head(name, table);
    let has_shard = call.generation.config.global.version.has(Change::TableShard);
    for row in rows {
        line(&mut out, &row, has_shard);
    }
    Ok(out)
}

/// The keys in the order of HAProxy's hash buckets, so that the listings of both programs can be compared line by line.
fn in_bucket_order(table: &str, rows: impl Iterator<Item = Row>) -> std::vec::IntoIter<Key> {
    const BUCKETS: u32 = 64;
    let seed = sample::xxh64(table.as_bytes(), 0) as u32;
    let mut keys: Vec<_> = rows.map(|row| row.key).collect();
    keys.sort_by_cached_key(|key| {
        let bytes = match key {
            Key::Ip(ip) => ip.octets().to_vec(),
            Key::Ipv6(ip) => ip.octets().to_vec(),
            Key::Integer(number) => number.to_ne_bytes().to_vec(),
            Key::Text(bytes) | Key::Binary(bytes) => bytes.to_vec(),
        };
        (sample::xxh32(&bytes, seed) % BUCKETS, bytes)
    });
    keys.into_iter()
}

/// A stable hash of the key, which takes the place of the memory address by which HAProxy identifies an entry.
fn entry_id(key: &Key) -> u64 {
    digest(key) >> 16
}

fn line(out: &mut String, row: &Row, has_shard: bool) {
    let entry_id = entry_id(&row.key);
    let expires = row.expires.map_or(0, |left| left.as_millis());
    // Writing to a string cannot fail.
    let _ = write!(out, "{entry_id:#x}: key={} use={} exp={expires}", row.key, row.uses);
    // Scripts count the columns.
    if has_shard {
        out.push_str(" shard=0");
    }
    for RowValue { data, index, period, value, name } in &row.values {
        // Array elements are named like standalone counters: `gpc2`, `gpc2_rate(10000)`.
        let _ = match data {
            Data::GpcRate => write!(out, " gpc{index}_rate"),
            _ if data.is_array() => write!(out, " {}{index}", data.word()),
            _ => write!(out, " {}", data.word()),
        };
        if !period.is_zero() {
            let _ = write!(out, "({})", period.as_millis());
        }
        let _ = match (data, name) {
            (Data::ServerKey, name) => write!(out, "={}", name.as_deref().unwrap_or("-")),
            _ => write!(out, "={value}"),
        };
    }
    out.push('\n');
}

/// The table that a call names, and the remaining arguments.
fn named<'a>(call: &'a Call<'_>, usage: &str) -> Result<(Arc<Table>, &'a [String]), String> {
    match call.words {
        [] => Err(format!("Required arguments: {usage}\n")),
        [name, rest @ ..] => match call.generation.tables.get(&**name) {
            Some(table) => Ok((Arc::clone(table), rest)),
            None => Err("No such table\n".to_owned()),
        },
    }
}

/// `clear table`
pub(super) fn clear(call: &mut Call<'_>) -> CommandResult {
    let usage = "<table> \"data.<store_data_type>\" <operator> <value> or <table> key <key> or <table> ptr <ptr>";
    let (table, words) = named(call, usage)?;
    let now = Time::from_millis(proxy_io::clock::tick());
    match Filter::parse(&table, words) {
        Ok(Filter::Key(key)) => match table.remove(&key) {
            Removed::InUse => Err("Entry currently in use, cannot remove\n".to_owned()),
            Removed::Gone | Removed::Missing => Ok(String::new()),
        },
        Ok(filter) => {
            for row in filter.rows(&table, now) {
                if row.uses == 0 {
                    table.remove(&row.key);
                }
            }
            Ok(String::new())
        }
        Err(error) => Err(error),
    }
}

/// `set table`
pub(super) fn set(call: &mut Call<'_>) -> CommandResult {
    let usage = "<table> key <key> [data.<store_data_type> <value>]*";
    let (table, words) = named(call, usage)?;
    let now = Time::from_millis(proxy_io::clock::tick());
    let (key, values) = match words {
        [] => return Ok(String::new()),
        [word, key, values @ ..] if word == "key" => (Filter::key(&table, key)?, values),
        [word, id, values @ ..] if word == "ptr" => (Filter::key_of_entry(&table, id)?, values),
        _ => return Err(format!("Required arguments: {usage}\n")),
    };
    // As in HAProxy, values before an invalid argument are stored: a script that bans clients may never check the
    // response.
    let no_room = || Err("Unable to allocate a new entry\n".to_owned());
    if !table.touch(&key, now) {
        return no_room();
    }
    for pair in values.chunks(2) {
        let Some((data, index)) = data(&pair[0]) else {
            return match pair[0].starts_with("data.") {
                true => Err("Unknown data type\n".to_owned()),
                false => Err("\"data.<type>\" followed by a value expected\n".to_owned()),
            };
        };
        let store = table.settings().store.iter().find(|store| store.data == data);
        if index >= store.ok_or("Data type not stored in this table\n")?.count {
            return Err("index out of range in this data array\n".to_owned());
        }
        let Some(value) = pair.get(1).and_then(|value| value.parse().ok()) else {
            return Err("Require a valid integer value to store\n".to_owned());
        };
        if !table.set(&key, data, index, value, now) {
            return no_room();
        }
    }
    Ok(String::new())
}
