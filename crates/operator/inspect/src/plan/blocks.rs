//! Finds the lines of keepalived.conf that change. The models decide whether anything changes: they report a
//! placeholder for each instance, address or server whose other settings differ, and this module replaces it with lines
//! from the syntax trees.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use control::daemon::ConfigurationFile;
use diagnose::lines::{self, Groups, Line};
use diagnose::sections::GroupDifference;
use findings::Language as _;
use haproxy_cfg::outline::short_digest;
use keepalived_conf::diagnostic::Keepalived;
use keepalived_conf::model::Model;
use keepalived_conf::tree::{Item, Token, Tree};

use super::{Change, routers, wording};

/// The suffix of every placeholder.
pub(super) const PLACEHOLDER: &str = "settings change";
/// The subject of root-level lines, and of the placeholder for everything but instances and virtual servers.
pub(super) const ROOT: &str = "keepalived.conf";

const ADDRESS_BLOCKS: [&str; 2] = ["virtual_ipaddress", "virtual_ipaddress_excluded"];

/// The scope of a placeholder: its subject, and the address or real server within it, or an empty string.
type Scope = (String, String);

/// The lines of a file by scope. Each has the key of its group, and starts with the names of the blocks around it.
type Scopes = BTreeMap<Scope, Vec<(String, Line)>>;

/// Replaces the placeholders among `changes`. A placeholder stays if no line explains it, as when a key file has
/// changed.
pub fn explain(changes: &mut Vec<Change>, old: (&Tree, &Model), new: (&Tree, &Model)) {
    let placeholder = |change: &Change| {
        let within = change.what.strip_suffix(PLACEHOLDER)?.strip_suffix(": ").unwrap_or_default();
        Some((change.subject.clone(), within.to_owned()))
    };
    let wanted: BTreeSet<Scope> = changes.iter().filter_map(placeholder).collect();
    if wanted.is_empty() {
        return;
    }
    let (before, after) =
        (scopes(old.0, &routers::renamed(old.1, new.1)), scopes(new.0, &BTreeMap::new()));
    let (mut explained, mut found, mut has_shared) = (BTreeSet::new(), Vec::new(), false);
    for scope in before.keys().chain(after.keys()).collect::<BTreeSet<_>>() {
        let (subject, within) = scope;
        // Any instance or server may depend on the other blocks.
        let is_shared =
            !subject.starts_with("vrrp_instance ") && !subject.starts_with("virtual_server ");
        if !is_shared && !wanted.contains(scope) {
            continue;
        }
        let (old, new) = (groups(&before, scope), groups(&after, scope));
        for (key, old, new) in lines::unequal(&old, &new) {
            for difference in lines::differences(old, new, true) {
                let sizes = [old.len(), new.len()];
                // The entries of a list are values.
                let keyword = key.split(' ').take_while(|it| Keepalived::is_keyword(it));
                let mut change = wording::change(
                    subject,
                    &keyword.collect::<Vec<_>>().join(" "),
                    &GroupDifference { key, sizes, is_ordered: true, difference },
                );
                if within.starts_with("real_server ") {
                    change = change.reworded(|what| format!("{within}: {what}"));
                }
                found.push(change);
                explained.insert(scope);
                has_shared |= is_shared;
            }
        }
    }
    changes.retain(|it| placeholder(it).is_none_or(|it| !has_shared && !explained.contains(&it)));
    changes.extend(found);
}

fn groups<'s>(all: &'s Scopes, scope: &Scope) -> Groups<'s> {
    let mut groups = Groups::new();
    for (key, line) in all.get(scope).into_iter().flatten() {
        groups.entry(key.as_str()).or_default().push(line);
    }
    groups
}

/// `renamed`: the new names of instances.
fn scopes(tree: &Tree, renamed: &BTreeMap<&str, &str>) -> Scopes {
    let mut all = Scopes::new();
    for item in &tree.items {
        let subject = match (item.keyword.as_str(), item.arg(0)) {
            _ if item.block.is_none() => {
                flatten(item, "", all.entry((ROOT.to_owned(), String::new())).or_default());
                continue;
            }
            ("vrrp_instance", Some(name)) => {
                format!("vrrp_instance {}", renamed.get(name.as_str()).unwrap_or(&name.as_str()))
            }
            ("virtual_server", Some(name)) if name.as_str() == "group" => {
                format!("virtual_server {}", words(&item.args[1..]))
            }
            ("virtual_server", _) => server(item),
            _ => words(item.words()),
        };
        let mut add = |within: String, item: &Item, path: &str| {
            flatten(item, path, all.entry((subject.clone(), within)).or_default());
        };
        // Priorities and weights are reported with their effects.
        for inner in item.items() {
            match inner.keyword.as_str() {
                "priority" if item.keyword.as_str() == "vrrp_instance" => {}
                "real_server" => {
                    let settings =
                        inner.items().iter().filter(|it| it.keyword.as_str() != "weight");
                    settings.for_each(|it| add(server(inner), it, ""));
                }
                block
                    if item.keyword.as_str() == "vrrp_instance"
                        && ADDRESS_BLOCKS.contains(&block) =>
                {
                    for address in inner.items() {
                        let ip = address
                            .keyword
                            .split('/')
                            .next()
                            .and_then(|it| it.parse::<IpAddr>().ok());
                        add(
                            ip.map(|it| it.to_string()).unwrap_or_default(),
                            address,
                            &format!("{block} "),
                        );
                    }
                }
                _ => add(String::new(), inner, ""),
            }
        }
    }
    all
}

/// The first line of a virtual or real server, spelt as in the other changes.
fn server(item: &Item) -> String {
    let port = item.arg(1).map_or(Some(0), |it| it.parse::<u16>().ok());
    let name = match (item.arg(0), port) {
        (Some(host), Some(port)) if host.as_str() != "fwmark" => match host.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) if port == 0 => host.to_string(),
            Err(_) => format!("{}:{port}", host.as_str()),
        },
        _ => words(&item.args),
    };
    format!("{} {name}", item.keyword.as_str())
}

/// Adds a line, or the lines of a block. `path` names the blocks around it.
fn flatten(item: &Item, path: &str, lines: &mut Vec<(String, Line)>) {
    let text = path.to_owned() + &words(item.words());
    let secret = Keepalived::password(&text);
    let line = Line::new(text, secret, item.line_span);
    if item.items().is_empty() {
        // The lines of an address are one group, whatever their prefix length.
        let keyword = if ADDRESS_BLOCKS.contains(&path.trim_end()) { "" } else { &item.keyword };
        lines.push(((path.to_owned() + keyword).trim_end().to_owned(), line));
        return;
    }
    let path = format!("{} ", line.text);
    let start = lines.len();
    for inner in item.items() {
        flatten(inner, &path, lines);
    }
    // A block such as `webhook URL { … }` has its secret in the first line.
    if line.secret.is_some() {
        lines.insert(start, (item.keyword.to_string(), line));
    }
}

fn words<'t>(tokens: impl IntoIterator<Item = &'t Token>) -> String {
    let word = |it: &Token| match it.is_empty() || it.contains([' ', '#', '!', '}']) {
        true => format!("{:?}", it.as_str()),
        false => it.to_string(),
    };
    tokens.into_iter().map(word).collect::<Vec<_>>().join(" ")
}

/// The passwords in these texts, in order.
fn passwords(files: &[ConfigurationFile]) -> impl Iterator<Item = &str> {
    let lines = files.iter().flat_map(|it| it.text.lines());
    lines.filter_map(|line| Some(line[Keepalived::password(line)?].trim_end()))
}

/// For [`control::daemon::Configuration::password_digests`], from texts that are not masked.
pub(crate) fn password_digests(files: &[ConfigurationFile]) -> Vec<u32> {
    passwords(files).map(short_digest).collect()
}

/// Restores those passwords in `masked` that `new` has too. The others stay masked, and so differ from the new ones.
pub(super) fn unmask(
    masked: &[ConfigurationFile],
    digests: &[u32],
    new: &[ConfigurationFile],
) -> Vec<ConfigurationFile> {
    let known: BTreeMap<u32, &str> = passwords(new).map(|it| (short_digest(it), it)).collect();
    let mut digests = digests.iter();
    let mut line = |line: &str| {
        let mut line = format!("{line}\n");
        if let Some(range) = Keepalived::password(line.trim_end())
            && let Some(password) = digests.next().and_then(|it| known.get(it))
        {
            line.replace_range(range, &format!("{password} "));
        }
        line
    };
    let file = |it: &ConfigurationFile| ConfigurationFile {
        path: it.path.clone(),
        text: it.text.lines().map(&mut line).collect(),
    };
    masked.iter().map(file).collect()
}

#[cfg(test)]
mod tests {
    use control::daemon::{Configuration, Status};
    use findings::render::mask_file;

    use super::*;

    const BEFORE: &str = "global_defs {\n router_id a\n webhook http://192.0.2.9/secret1\n}
static_routes {\n 203.0.113.0/24 via 192.0.2.1\n}
vrrp_script c {\n script /bin/true\n interval 2\n}
vrrp_instance A {\n interface eth0\n virtual_router_id 51
 authentication {\n auth_type PASS\n auth_pass secret2 # comment\n }
 virtual_ipaddress {\n 198.51.100.1\n }\n track_script {\n c\n }
 virtual_routes {\n 10.0.0.0/8 via 192.0.2.1\n 10.1.0.0/16 via 192.0.2.1\n }\n}
virtual_server 198.51.100.1 80 {\n lb_algo rr\n real_server 10.0.0.1 80 {
 TCP_CHECK {\n connect_timeout 3\n }\n }\n}\n";

    fn planned(after: &str) -> String {
        let file =
            |text: &str| vec![ConfigurationFile { path: "/k.conf".into(), text: text.into() }];
        let running = Configuration {
            files: file(&mask_file::<Keepalived>(BEFORE)),
            password_digests: password_digests(&file(BEFORE)),
            ..Configuration::default()
        };
        let changes = crate::plan::failover(&running, &file(after), &Status::default());
        changes.iter().map(|it| it.line(false)).collect()
    }

    #[test]
    fn the_lines_that_change_are_named() {
        for (from, to, expected) in [
            (" script /bin/true\n interval 2", "  interval 2 # x\n script \"/bin/true\"", ""),
            ("router_id a", "router_id b", "~ global_defs: router_id a → b"),
            ("interval 2", "interval 5", "~ vrrp_script c: interval 2 → 5"),
            (
                "0/24 via 192.0.2.1",
                "0/24 via 192.0.2.2",
                "~ static_routes: 203.0.113.0/24 via 192.0.2.1 → via 192.0.2.2",
            ),
            (
                " 10.0.0.0/8 via 192.0.2.1\n",
                "",
                "- vrrp_instance A: `virtual_routes 10.0.0.0/8 via 192.0.2.1` is removed",
            ),
            (
                "A {",
                "B {\n virtual_rules {\n from 10.0.0.1 table 7\n }",
                "~ vrrp_instance B: renamed from A\n+ vrrp_instance B: `virtual_rules from 10.0.0.1 table 7` is new",
            ),
            ("algo rr", "algo wlc", "~ virtual_server 198.51.100.1:80: lb_algo rr → wlc"),
            (
                "timeout 3",
                "timeout 4",
                "~ virtual_server 198.51.100.1:80: real_server 10.0.0.1:80: TCP_CHECK connect_timeout 3 → 4",
            ),
            (
                "secret1",
                "secret3",
                "~ global_defs: `webhook http://192.0.2.9/***`: the hidden value changes",
            ),
        ] {
            assert_eq!(planned(&BEFORE.replace(from, to)).trim_end(), expected);
        }
    }

    #[test]
    fn a_password_of_the_same_length_is_a_change() {
        let plan = planned(&BEFORE.replace("secret2", "secret3"));
        assert!(plan.starts_with("! vrrp_instance A: authentication changes"), "{plan}");
        assert!(!plan.contains("secret"), "{plan}");
    }
}
