//! The effects of the files that a haproxy.cfg names: certificates, maps, ACL files, pages and scripts.

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use control::inputs::{CertificateSummary, Certificates, ListContent, LoadedConfiguration};
use haproxy_cfg::Config;
use manifest::{Effect, Kind, Manifest, Purpose};
use sample::pattern::{Method, Reference};

use super::Change;
use super::wording::first_few;

/// Compares the files of `new` with those that the proxy has loaded. `query` gets the present entries of lists from the
/// proxy.
pub(super) fn compare(
    old: &LoadedConfiguration,
    new: &Config,
    query: impl FnOnce(Vec<String>) -> Option<Vec<Option<ListContent>>>,
) -> Vec<Change> {
    let (before, after) = (&old.files, &new.inputs.manifest);
    let used = proxy_admin::inputs::certificates(new);
    let mut changes = certificates(&old.certificates, &used);

    let digest = |files: &Manifest, path: &Path| files.get(path).map(|it| it.digest.clone());
    let mut lists = proxy_admin::inputs::lists_by_name(new);
    lists.retain(|name, _| {
        new.inputs.lists.get(*name).is_some_and(|it| digest(before, it) != digest(after, it))
    });
    let contents = if lists.is_empty() {
        None
    } else {
        query(lists.keys().map(ToString::to_string).collect())
    };
    let mut compared: BTreeSet<&Path> = BTreeSet::new();
    for ((name, list), content) in lists.into_iter().zip(contents.into_iter().flatten()) {
        let Some(content) = content else { continue };
        compared.extend(new.inputs.lists.get(name).map(PathBuf::as_path));
        let kind = if list.is_map { Kind::Map } else { Kind::Acl };
        changes.extend(entries(&format!("{} {name}", kind.noun()), &content, list));
    }

    // A name is the end of its file's path.
    let names = [&old.certificates, &used]
        .into_iter()
        .flat_map(|it| it.chains.keys().chain(it.ca_files.keys()).chain(it.lists.keys()));
    let names: BTreeSet<&Path> = names.map(|it| Path::new(it.trim_start_matches("./"))).collect();
    let is_compared = |path: &Path| {
        let mut ends = path.ancestors().filter_map(|base| path.strip_prefix(base).ok());
        compared.contains(path) || names.contains(path) || ends.any(|it| names.contains(it))
    };
    // The other files are known only by their digests.
    for (file, effect) in manifest::diff(before, after, Purpose::Plan) {
        let subject = format!("{} {}", file.kind.noun(), file.path.display());
        changes.push(match effect {
            _ if file.kind == Kind::Configuration || is_compared(&file.path) => continue,
            Effect::Added => Change::added(subject, "new"),
            Effect::Removed => Change::removed(subject, "removed"),
            Effect::Changed | Effect::Kept => Change::changed(subject, "its content changes"),
        });
    }
    changes
}

/// Whether the configuration files themselves are those that the proxy has loaded, byte for byte.
pub(super) fn has_same_text(old: &LoadedConfiguration, new: &Config) -> bool {
    let [old, new] = [&old.files, &new.inputs.manifest].map(|manifest| {
        manifest.entries().iter().filter(|it| it.kind == Kind::Configuration && !it.directory)
    });
    old.eq(new)
}

fn certificates(old: &Certificates, new: &Certificates) -> Vec<Change> {
    let mut changes = Vec::new();
    let names: BTreeSet<&String> = old.chains.keys().chain(new.chains.keys()).collect();
    for name in names {
        let [before, after] =
            [old, new].map(|it| it.chains.get(name).map_or(&[][..], Vec::as_slice));
        changes.extend(chain(&format!("certificate {name}"), before, after));
    }
    for (name, after) in &new.ca_files {
        let Some(before) = old.ca_files.get(name) else { continue };
        let only = |these: &[CertificateSummary], other: &[CertificateSummary]| -> Vec<String> {
            let other: BTreeSet<&str> = other.iter().map(|it| it.fingerprint.as_str()).collect();
            these.iter().filter(|it| !other.contains(&*it.fingerprint)).map(described).collect()
        };
        let parts = [("added", only(after, before)), ("removed", only(before, after))];
        changes.extend(summary(&format!("CA file {name}"), counted(["CA", "CAs"], parts)));
    }
    for (name, after) in &new.lists {
        let Some(before) = old.lists.get(name).filter(|it| *it != after) else { continue };
        let only = |these: &[String], other: &[String]| -> Vec<String> {
            let other: BTreeSet<&String> = other.iter().collect();
            these.iter().filter(|it| !other.contains(it)).cloned().collect()
        };
        let parts = [("added", only(after, before)), ("removed", only(before, after))];
        let subject = format!("crt-list {name}");
        let reordered = || Change::changed(&subject, "the order of its lines changes");
        changes
            .push(summary(&subject, counted(["line", "lines"], parts)).unwrap_or_else(reordered));
    }
    changes
}

/// The change from one certificate with its issuers to another. An empty chain is not in use, or not issued yet.
fn chain(subject: &str, old: &[CertificateSummary], new: &[CertificateSummary]) -> Option<Change> {
    let (before, after) = match (old.first(), new.first()) {
        _ if old == new => return None,
        (None, after) => {
            return Some(Change::added(subject, format!("new: {}", described(after?))));
        }
        (Some(before), None) => {
            return Some(Change::removed(subject, format!("removed: {}", described(before))));
        }
        (Some(before), Some(after)) => (before, after),
    };
    if before == after {
        return Some(Change::changed(subject, "its chain of issuers changes"));
    }
    let is_renewed = before.names == after.names && after.until > before.until;
    let verb = if is_renewed { "renewed" } else { "replaced" };
    let (from, to) = (date(before.until), date(after.until));
    let mut what = format!("{verb} for {}: expiry {from} → {to}", first_few(&after.names));
    let gained: Vec<_> = after.names.difference(&before.names).collect();
    let lost: Vec<_> = before.names.difference(&after.names).collect();
    for (verb, names) in [("now valid", &gained), ("no longer valid", &lost)] {
        if !names.is_empty() {
            what += &format!("; {verb} for {}", first_few(names));
        }
    }
    Some(Change::changed(subject, what).interrupts_if(!lost.is_empty()))
}

fn described(certificate: &CertificateSummary) -> String {
    format!("{} until {}", first_few(&certificate.names), date(certificate.until))
}

fn date(seconds: Option<i64>) -> String {
    let time = seconds.and_then(|it| jiff::Timestamp::from_second(it).ok());
    time.map_or("unknown".to_owned(), |it| it.strftime("%Y-%m-%d").to_string())
}

/// How the entries of a list change; `None` if it matches and returns the same.
fn entries(subject: &str, old: &ListContent, new: &Reference) -> Option<Change> {
    // An ACL only tests whether any entry matches. A map returns the first match, unless it looks keys up.
    let is_ordered = new.is_map
        && new.lookup("").iter().any(|(method, ..)| !matches!(method, Method::Str | Method::Ip));
    let Some(before) = &old.entries else {
        let what = match old.digest == new.digest {
            true => {
                is_ordered.then(|| "the same entries, too many to compare their order".to_owned())
            }
            false => {
                Some(format!("its entries change: {} → {} entries", old.count, new.entry_count()))
            }
        };
        return what.map(|it| Change::changed(subject, it));
    };
    let after: Vec<(String, Option<String>)> =
        new.entries().map(|it| (it.key.to_string(), it.value().map(Into::into))).collect();
    let ((old_keys, old_values), (new_keys, new_values)) =
        (first_values(before), first_values(&after));
    let only = |keys: &[&str],
                own: &HashMap<&str, Option<&str>>,
                other: &HashMap<&str, _>|
     -> Vec<String> {
        let keys = keys.iter().filter(|it| !other.contains_key(*it));
        keys.map(|key| own[key].map_or((*key).to_owned(), |value| format!("{key} {value}")))
            .collect()
    };
    let changed = new_keys.iter().filter_map(|key| {
        let (from, to) = ((*old_values.get(key)?)?, new_values[key]?);
        (from != to).then(|| format!("{key} {from} → {to}"))
    });
    let parts = [
        ("added", only(&new_keys, &new_values, &old_values)),
        ("removed", only(&old_keys, &old_values, &new_values)),
        ("changed", changed.collect()),
    ];
    let kept_old = old_keys.iter().filter(|it| new_values.contains_key(*it));
    let mut kept = kept_old.zip(new_keys.iter().filter(|it| old_values.contains_key(*it)));
    let moved = kept.find(|(a, b)| is_ordered && a != b);
    let moved =
        moved.map(|(a, b)| ("the order changes".into(), format!(": {b} now comes before {a}")));
    summary(subject, counted(["entry", "entries"], parts).chain(moved))
}

/// The distinct keys in order, and the value of each key's first entry.
fn first_values(entries: &[(String, Option<String>)]) -> (Vec<&str>, HashMap<&str, Option<&str>>) {
    let (mut keys, mut values) = (Vec::new(), HashMap::with_capacity(entries.len()));
    for (key, value) in entries {
        values.entry(key.as_str()).or_insert_with(|| {
            keys.push(key.as_str());
            value.as_deref()
        });
    }
    (keys, values)
}

/// `2 entries added` and ` (a, b)` for each part that is not empty.
fn counted(
    [one, many]: [&str; 2],
    parts: impl IntoIterator<Item = (&'static str, Vec<String>)>,
) -> impl Iterator<Item = (String, String)> {
    let part = move |(verb, items): (&str, Vec<String>)| {
        let noun = if items.len() == 1 { one } else { many };
        let examples = format!(" ({})", first_few(&items));
        (!items.is_empty()).then(|| (format!("{} {noun} {verb}", items.len()), examples))
    };
    parts.into_iter().filter_map(part)
}

/// One change for all `parts`. Each part is a description, and the values that follow it on a terminal.
fn summary(subject: &str, parts: impl Iterator<Item = (String, String)>) -> Option<Change> {
    let (plain, full): (Vec<_>, Vec<_>) =
        parts.map(|(what, values)| (what.clone(), what + &values)).unzip();
    (!plain.is_empty())
        .then(|| Change::changed(subject, plain.join("; ")).with_terminal_text(full.join("; ")))
}

#[cfg(test)]
mod tests {
    use haproxy_cfg::{Memory, Options};

    use super::*;

    const TEXT: &str = "listen a\n mode http\n bind :80\n errorfile 503 /page
 http-request deny if { src -f /acl } || { src -f opt@/optional }
 http-request set-header a %[path,map(/str)]%[path,map_reg(/reg)]\n";

    /// The plan after one file has been changed.
    fn planned(path: &str, content: &str) -> String {
        let files = Memory::new()
            .with("/h", TEXT)
            .with("/page", "HTTP/1.0 503 No\r\n\r\n")
            .with("/acl", "192.0.2.1\n192.0.2.2\n")
            .with("/str", "a 1\nb 2\n")
            .with("/reg", "a 1\nb 2\n");
        let [old, new] = [files.clone(), files.with(path, content)].map(|files| {
            haproxy_cfg::load(&["/h".into()], &Options::default(), &files).config.unwrap()
        });
        let query = |names: Vec<String>| Some(proxy_admin::inputs::lists(&old, &names));
        let changes = compare(&proxy_admin::inputs::loaded(&old), &new, query);
        changes.iter().map(|it| it.line(false).trim_end().to_owned()).collect()
    }

    #[test]
    fn files_are_compared_by_their_entries() {
        for (path, content, expected) in [
            ("/acl", "# comment\n192.0.2.2\n\n192.0.2.1\n", ""),
            ("/str", "b   2\na 1\na 3\n", ""),
            ("/reg", "b 2\na 1\n", "~ map /reg: the order changes: b now comes before a"),
            ("/acl", "192.0.2.1\n", "~ ACL file /acl: 1 entry removed (192.0.2.2)"),
            ("/optional", "192.0.2.9\n", "~ ACL file /optional: 1 entry added (192.0.2.9)"),
            (
                "/str",
                "a 9\nb 2\nc 3\nd 4\n",
                "~ map /str: 2 entries added (c 3, d 4); 1 entry changed (a 1 → 9)",
            ),
            ("/page", "HTTP/1.0 503 Later\r\n\r\n", "~ page /page: its content changes"),
        ] {
            assert_eq!(planned(path, content), expected, "{content}");
        }
    }

    #[test]
    fn a_large_list_is_compared_by_its_digest() {
        let list = Reference::new(None, None, String::new(), false, [("a", None)]);
        let old = |digest| ListContent { count: 300_000, digest, entries: None };
        assert_eq!(entries("a", &old(list.digest), &list), None);
        assert_eq!(
            entries("a", &old(0), &list).unwrap().what,
            "its entries change: 300000 → 1 entries"
        );
    }

    #[test]
    fn a_certificate_is_described_by_its_names_and_expiry() {
        let certificate = |names: &[&str], day: i64| CertificateSummary {
            fingerprint: format!("{names:?}{day}"),
            names: names.iter().map(|it| (*it).to_owned()).collect(),
            until: Some(day * 86_400),
        };
        let old = certificate(&["a", "b"], 0);
        let line = |new: &[CertificateSummary]| {
            chain("c", std::slice::from_ref(&old), new).map(|it| it.line(false))
        };
        assert_eq!(line(std::slice::from_ref(&old)), None);
        for (new, expected) in [
            (
                vec![certificate(&["a", "b"], 1)],
                "~ c: renewed for a, b: expiry 1970-01-01 → 1970-01-02\n",
            ),
            (
                vec![certificate(&["a"], 1)],
                "! c: replaced for a: expiry 1970-01-01 → 1970-01-02; no longer valid for b\n",
            ),
            (vec![old.clone(), certificate(&["ca"], 1)], "~ c: its chain of issuers changes\n"),
            (vec![], "- c: removed: a, b until 1970-01-01\n"),
        ] {
            assert_eq!(line(&new).unwrap(), expected);
        }
    }
}
