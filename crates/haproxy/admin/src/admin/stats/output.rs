//! The output formats: `;csv`, `;typed`, `;json`, and those of `show info`.

use std::fmt::Write as _;

use haproxy_cfg::{Change, Version};
use proxy_core::state::Generation;

use super::column::{COLUMNS, Column, MODULES, numbered};
use super::info::{INFO_FIELDS, Info};
use super::object::{Object, Selection};
use super::value::Value;

/// How statistics are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    /// One line per object (`;csv`), or per field of `show info`.
    #[default]
    Plain,
    /// A line for each value, with its type and tags.
    Typed,
    Json,
}

/// The header of `;csv`.
fn header(version: Version) -> String {
    let names = |columns: &[Column]| -> String {
        columns
            .iter()
            .filter(|it| it.is_in(version))
            .flat_map(|column| [column.name, ","])
            .collect()
    };
    format!("# {}-,{}\n", names(&COLUMNS), names(&MODULES))
}

/// Formats objects. `about` adds each value's description in the typed format.
pub(crate) fn objects<'a>(
    objects: impl Iterator<Item = Object<'a>>,
    version: Version,
    form: OutputFormat,
    about: bool,
) -> String {
    let mut out = String::new();
    let mut listing = Listing::start(&mut out, version, form, about);
    objects.for_each(|object| listing.add(&mut out, &object));
    listing.end(&mut out);
    out
}

/// Writes [`objects`] one by one.
pub(super) struct Listing {
    form: OutputFormat,
    with_description: bool,
    is_empty: bool,
}

impl Listing {
    pub(super) fn start(
        out: &mut String,
        version: Version,
        form: OutputFormat,
        with_description: bool,
    ) -> Self {
        match form {
            OutputFormat::Plain => out.push_str(&header(version)),
            OutputFormat::Typed => {}
            OutputFormat::Json => out.push('['),
        }
        Self { form, with_description, is_empty: true }
    }

    pub(super) fn add(&mut self, out: &mut String, object: &Object<'_>) {
        match self.form {
            OutputFormat::Plain => csv(out, object),
            OutputFormat::Typed => typed(out, object, self.with_description),
            OutputFormat::Json => {
                out.push_str(if self.is_empty { "[" } else { ",[" });
                json(out, object);
                out.push(']');
            }
        }
        self.is_empty = false;
    }

    pub(super) fn end(self, out: &mut String) {
        if self.form == OutputFormat::Json {
            out.push_str("]\n");
        }
    }
}

fn csv(out: &mut String, object: &Object<'_>) {
    for (columns, terminator) in [(&COLUMNS[..], "-,"), (&MODULES, "\n")] {
        for column in columns.iter().filter(|it| it.is_in(object.version())) {
            column.value(object).csv(out);
            out.push(',');
        }
        out.push_str(terminator);
    }
}

/// The columns in which an object has a value, with their numbers.
fn values(object: &Object<'_>) -> impl Iterator<Item = (usize, &'static Column, Value)> {
    let all = numbered(object.version())
        .map(|(position, column)| (position, column, column.value(object)));
    all.filter(|(.., value)| *value != Value::None)
}

fn typed(out: &mut String, object: &Object<'_>, about: bool) {
    let (letter, proxy, id) = (object.kind.letter(), object.proxy.config.id, object.id());
    for (position, column, value) in values(object) {
        let (name, tags, kind) = (column.name, column.tags_of(object), column.kind);
        let persistence = persistence_tag(object.version(), column.is_persistent());
        let _ = write!(
            out,
            "{letter}.{proxy}.{id}.{position}.{name}.1:{tags}{persistence}:{kind}:{value}"
        );
        end_line(out, column.description, about);
    }
}

/// The fourth tag of a typed line, if the version has one.
pub(super) fn persistence_tag(version: Version, is_persistent: bool) -> &'static str {
    match is_persistent {
        _ if !version.has(Change::ByteStatistics) => "",
        true => "P",
        false => "V",
    }
}

fn json(out: &mut String, object: &Object<'_>) {
    let (word, proxy, id) = (object.kind.word(), object.proxy.config.id, object.id());
    let head = format!(r#"{{"objType":"{word}","proxyId":{proxy},"id":{id},"field""#);
    let mut separator = "";
    for (position, column, value) in values(object) {
        let [origin, nature, scope] = tag_words(column.tags_of(object));
        let (name, kind, value) = (column.name, column.kind, value.json());
        let _ = write!(
            out,
            "{separator}{head}:{{\"pos\":{position},\"name\":\"{name}\"}},\"processNum\":1,\
             \"tags\":{{\"origin\":\"{origin}\",\"nature\":\"{nature}\",\"scope\":\"{scope}\"}},\
             \"value\":{{\"type\":\"{kind}\",\"value\":{value}}}}}"
        );
        separator = ",";
    }
}

/// The column values of one object. `kind` is its number in column `type`, and `name` is that of a server or a
/// listener.
pub(crate) fn object_values(
    generation: &Generation,
    proxy: &str,
    kind: i64,
    name: &str,
) -> Option<Vec<(&'static str, Value)>> {
    let proxies = vec![proxy.to_owned()];
    let wanted = Selection { proxies, show_legends: true, disabled: true, ..Selection::default() };
    let all = super::object::objects(generation, &wanted);
    let is_named = |object: &Object<'_>| {
        let server = object.server.map(|server| &*server.config.name);
        server
            .or(object.listening.map(|socket| socket.name.as_deref().map_or("", String::as_str)))
            .is_none_or(|own| own == name)
    };
    let object = all.filter(|object| object.kind as i64 == kind).find(is_named)?;
    Some(COLUMNS.iter().map(|column| (column.name, column.value(&object))).collect())
}

/// The values of `show info`, by name.
pub(crate) fn info_values(generation: &Generation) -> Vec<(&'static str, Value)> {
    let info = Info::of(generation);
    INFO_FIELDS
        .iter()
        .map(|field| (field.name_in(generation.config.global.version), (field.read)(&info)))
        .collect()
}

/// `show info`
pub(crate) fn info(
    generation: &Generation,
    form: OutputFormat,
    about: bool,
    precise: bool,
) -> String {
    let info = Info::of(generation);
    let mut out = String::new();
    let mut list = Vec::new();
    let version = generation.config.global.version;
    for field in INFO_FIELDS {
        let value = (field.read)(&info);
        let (position, name, kind) = (field.position, field.name_in(version), field.kind);
        if matches!(value, Value::None) {
            continue;
        }
        match form {
            OutputFormat::Json => list.push(serde_json::json!({
                "field": { "pos": position, "name": name },
                "processNum": 1,
                "tags": tags(field.tags),
                "value": { "type": kind, "value": value.json() },
            })),
            OutputFormat::Typed => {
                let (tags, persistence) = (field.tags, persistence_tag(version, false));
                let _ = write!(out, "{position}.{name}.1:{tags}{persistence}:{kind}:{value}");
                end_line(&mut out, field.description, about);
            }
            OutputFormat::Plain => {
                let _ = match name {
                    "Uptime_sec" if precise => {
                        write!(
                            out,
                            "{name}: {:.5}",
                            proxy_io::clock::start().elapsed().as_secs_f64()
                        )
                    }
                    _ => write!(out, "{name}: {value}"),
                };
                end_line(&mut out, field.description, about);
            }
        }
    }
    if form == OutputFormat::Json { format!("{}\n", serde_json::Value::from(list)) } else { out }
}

fn end_line(out: &mut String, about: &str, wanted: bool) {
    let _ = if wanted { writeln!(out, ":\"{about}\"") } else { writeln!(out) };
}

/// The tags of a typed line, with their JSON names.
pub(super) fn tags(letters: &str) -> serde_json::Value {
    let [origin, nature, scope] = tag_words(letters);
    serde_json::json!({ "origin": origin, "nature": nature, "scope": scope })
}

fn tag_words(letters: &str) -> [&'static str; 3] {
    let mut letters = letters.chars();
    let origin = match letters.next() {
        Some('S') => "Status",
        Some('K') => "Key",
        Some('C') => "Config",
        Some('P') => "Product",
        _ => "Metric",
    };
    let nature = match letters.next() {
        Some('A') => "Age",
        Some('a') => "Avg",
        Some('C') => "Counter",
        Some('D') => "Duration",
        Some('L') => "Limit",
        Some('M') => "Max",
        Some('m') => "Min",
        Some('N') => "Name",
        Some('O') => "Output",
        Some('R') => "Rate",
        _ => "Gauge",
    };
    let scope = match letters.next() {
        Some('C') => "Cluster",
        Some('S') => "Service",
        _ => "Process",
    };
    [origin, nature, scope]
}

/// The schema of [`OutputFormat::Json`].
pub(crate) fn schema() -> serde_json::Value {
    let words = |words: &[&str]| serde_json::json!({ "type": "string", "enum": words });
    let number = serde_json::json!({ "type": "integer" });
    let object = |properties: serde_json::Value| {
        let names: Vec<_> = properties.as_object().into_iter().flat_map(|it| it.keys()).collect();
        let names = serde_json::json!(names);
        serde_json::json!({ "type": "object", "required": names, "properties": properties })
    };
    let value = |kinds: &[&str], is: &str| {
        object(serde_json::json!({ "type": words(kinds), "value": { "type": is } }))
    };
    let field = serde_json::json!({
        "field": object(serde_json::json!({ "pos": number, "name": { "type": "string" } })),
        "processNum": number,
        "tags": object(serde_json::json!({
            "origin": words(&["Metric", "Status", "Key", "Config", "Product"]),
            "nature": words(&[
                "Gauge", "Limit", "Min", "Max", "Rate", "Counter", "Duration", "Age", "Name", "Output", "Avg",
            ]),
            "scope": words(&["Cluster", "Process", "Service"]),
        })),
        "value": { "oneOf": [
            value(&["s32", "s64", "u32", "u64"], "integer"),
            value(&["str"], "string"),
        ] },
    });
    let mut of_object = field.clone();
    of_object["objType"] = words(&["Frontend", "Backend", "Listener", "Server"]);
    of_object["proxyId"] = number.clone();
    of_object["id"] = number;
    let list = |title: &str, items: serde_json::Value| serde_json::json!({ "title": title, "type": "array", "items": items });
    serde_json::json!({
        "$schema": "http://json-schema.org/draft-04/schema#",
        "oneOf": [
            list("Info", object(field)),
            list("Stat", list("Object", object(of_object))),
        ],
    })
}
