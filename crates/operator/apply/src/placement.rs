//! Decides which file goes where on each node. No I/O: the caller supplies the files of this machine.
//!
//! A FILE replaces the file that a node's service reads at the same path, or else under the same name. Otherwise its
//! content must be a haproxy.cfg or a keepalived.conf, and it replaces that. A new file goes into the directory of the
//! same name that a service reads.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use sorting::Arrange as _;

use super::protocol::{Inventory, Kind, Listed, NewFile};

/// A file on the command line.
#[derive(Clone, Debug)]
pub(super) struct Source {
    /// The path as the operator wrote it.
    pub(super) given: PathBuf,
    pub(super) absolute: PathBuf,
    /// Its path without symbolic links.
    pub(super) real: PathBuf,
    /// The node of `NODE=FILE`.
    pub(super) node: Option<String>,
    /// It was found in a directory, which may also have files that no service reads.
    pub(super) is_optional: bool,
    /// The file or directory on the command line, as an absolute path.
    pub(super) argument: PathBuf,
    pub(super) file: NewFile,
}

/// The properties of a node that matter for placing files.
#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    /// Its name in messages.
    pub(super) label: String,
    /// The names that identify this node and no other.
    pub(super) names: BTreeSet<String>,
    /// The command runs on this node.
    pub(super) is_local: bool,
    /// The result of the last staging.
    pub(super) services: Vec<Inventory>,
    /// The files that any staging has reported as protected. Only a valid configuration reveals them.
    pub(super) protected: BTreeSet<PathBuf>,
}

impl Node {
    /// Records the result of a staging.
    pub(super) fn update(&mut self, services: Vec<Inventory>) {
        let all = services.iter().flat_map(|it| it.files.iter().chain(&it.folders));
        self.protected.extend(all.filter(|(_, it)| it.is_protected).map(|(path, _)| path.clone()));
        self.services = services;
    }
}

/// The machine on which the command runs.
pub(super) trait Machine {
    /// The file at this path; `None` if there is no regular file.
    ///
    /// # Errors
    /// It cannot be read.
    fn file(&self, path: &Path) -> Result<Option<NewFile>, String>;

    /// The entries of a directory that are not hidden; none if it does not exist.
    fn entries(&self, folder: &Path) -> Vec<PathBuf>;

    /// Its short host name.
    fn name(&self) -> &str;

    /// The path of its own keepalived.conf, without symbolic links.
    fn own_keepalived_conf(&self) -> &Path;
}

/// A file for a node.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Placed {
    pub(super) file: NewFile,
    /// The index of its source; `None` for a dependency of the configuration.
    pub(super) source: Option<usize>,
}

/// The files of one node, by destination.
pub(super) type Placement = BTreeMap<PathBuf, Placed>;

/// Where a source would go on one node.
type Destination<'a> = (&'a Inventory, PathBuf);

/// Places the sources, and the files that a haproxy.cfg among them reads. New files can make a configuration read
/// further ones, so the caller stages the result and repeats this until nothing changes.
///
/// # Errors
/// A destination is ambiguous, or a file is unreadable.
pub(super) fn place(
    sources: &[Source],
    nodes: &[Node],
    machine: &dyn Machine,
) -> Result<Vec<Placement>, String> {
    let mut rules = Vec::new();
    for source in sources {
        let destinations = nodes.iter().map(|node| destination(source, node));
        let destinations = destinations.collect::<Result<Vec<_>, _>>()?;
        let named_nodes = named_nodes(source, nodes, &destinations, machine);
        let is_shared = is_shared(source, &destinations, &named_nodes, machine);
        rules.push((destinations, named_nodes, is_shared));
    }
    let mut all = Vec::new();
    for (at, node) in nodes.iter().enumerate() {
        let mut candidates: BTreeMap<&Path, Vec<usize>> = BTreeMap::new();
        for (index, (destinations, named_nodes, _)) in rules.iter().enumerate() {
            let is_allowed = sources[index].node.is_none() || named_nodes.contains(&at);
            if let Some((_, path)) = destinations[at].as_ref().filter(|_| is_allowed) {
                candidates.entry(path).or_default().push(index);
            }
        }
        let mut placement = Placement::new();
        for (path, mut indexes) in candidates {
            if !matches!(indexes[..], [only] if rules[only].2) {
                indexes.retain(|index| rules[*index].1 == [at]);
            }
            if let [first, second, ..] = indexes[..] {
                let [first, second] = [first, second].map(|it| sources[it].given.display());
                let (path, label) = (path.display(), &node.label);
                return Err(format!("both {first} and {second} would replace {path} on {label}"));
            }
            if let Some(&index) = indexes.first().filter(|_| !node.protected.contains(path)) {
                let placed = Placed { file: sources[index].file.clone(), source: Some(index) };
                placement.insert(path.to_owned(), placed);
            }
        }
        add_dependencies(&mut placement, node, machine)?;
        all.push(placement);
    }
    Ok(all)
}

/// Checks the final result of [`place`]; returns the optional sources that are not used.
///
/// # Errors
/// A source has no destination, or no node runs the service that would read it.
pub(super) fn verify<'a>(
    sources: &'a [Source],
    nodes: &[Node],
    placements: &[Placement],
) -> Result<Vec<&'a Source>, String> {
    let mut readers: BTreeMap<usize, Vec<&Inventory>> = BTreeMap::new();
    for (node, placement) in nodes.iter().zip(placements) {
        for (path, index) in placement.iter().filter_map(|(path, it)| Some((path, it.source?))) {
            let Some(reader) = node.services.iter().find(|it| it.files.contains_key(path)) else {
                return Err(format!("{}: no service reads {}", node.label, path.display()));
            };
            readers.entry(index).or_default().push(reader);
        }
    }
    let mut unused = Vec::new();
    for (index, source) in sources.iter().enumerate() {
        let given = source.given.display();
        let lacks_proxy = |node: &&Node| node.services.iter().all(|it| it.kind != Kind::Proxy);
        if let Some(Node { label, .. }) = nodes.iter().find(lacks_proxy)
            && source.node.is_none()
            && language(source) == Some(Kind::Proxy)
        {
            return Err(format!(
                "{given}: the proxy is not running on {label}; --nodes selects the nodes"
            ));
        }
        match readers.get(&index) {
            Some(readers) if readers.iter().any(|it| it.is_running) => {}
            Some(readers) => {
                return Err(format!("{given}: {} is not running on any node", readers[0].kind));
            }
            None if is_irrelevant(source, nodes) => unused.push(source),
            None => return Err(format!("{given}: {}", why_unplaced(source, nodes))),
        }
    }
    match readers.is_empty() {
        true => Err("no service on any node reads one of these files".to_owned()),
        false => Ok(unused),
    }
}

/// Whether a source without a placement is a file of a directory that no service is meant to read, such as a README.
fn is_irrelevant(source: &Source, nodes: &[Node]) -> bool {
    if !source.is_optional || language(source).is_some() {
        return false;
    }
    let is_wanted = |node: &Node| match destination(source, node) {
        Ok(Some((_, path))) => !node.protected.contains(&path),
        _ => has_certificate(source) && suitable_folders(source, node).next().is_some(),
    };
    !nodes.iter().any(is_wanted)
}

fn why_unplaced(source: &Source, nodes: &[Node]) -> String {
    let labels: Vec<_> = nodes.iter().map(|it| it.label.as_str()).collect();
    let labels = labels.join(", ");
    if let Some(name) = &source.node
        && !nodes.iter().any(|it| it.names.contains(name))
    {
        return format!("{name} is not one of the nodes ({labels})");
    }
    let found = nodes.iter().find_map(|node| Some((node, destination(source, node).ok()??)));
    let has = |kind| nodes.iter().flat_map(|it| &it.services).any(|it| it.kind == kind);
    match (found, language(source)) {
        (Some((node, (_, path))), _) if node.protected.contains(&path) => format!(
            "{} is maintained by the proxy or the operating system, and is never replaced",
            path.display()
        ),
        (Some((_, (_, path))), _) => format!(
            "cannot tell on which of the nodes ({labels}) it replaces {}. Write NODE=FILE, or name \
             each file after its node. A keepalived.conf for all nodes needs @host lines",
            path.display()
        ),
        (None, Some(kind)) if has(kind) => "the proxy's configuration consists of several files: \
                                            give it the name of the one that it replaces"
            .to_owned(),
        (None, Some(kind)) => {
            format!("{kind} is not running on {labels}; --nodes selects the nodes")
        }
        (None, None)
            if let Some((_, folder)) =
                nodes.iter().flat_map(|it| suitable_folders(source, it)).next() =>
        {
            format!(
                "no configuration on {labels} reads a file with this name. To add it to a directory \
             such as {}, apply it from that path or from a directory with the same name",
                folder.display()
            )
        }
        (None, None) => format!(
            "no configuration on {labels} reads a file with this name. Give it the name of the file \
             that it replaces, or apply it with a haproxy.cfg that reads it"
        ),
    }
}

fn destination<'a>(source: &Source, node: &'a Node) -> Result<Option<Destination<'a>>, String> {
    let files = || node.services.iter().flat_map(|it| it.files.iter().map(move |file| (it, file)));
    for service in &node.services {
        let is_in_folder =
            source.absolute.parent().is_some_and(|it| service.folders.contains_key(it));
        if service.files.contains_key(&source.absolute) || is_in_folder && !source.is_optional {
            return Ok(Some((service, source.absolute.clone())));
        }
    }
    let name = source.absolute.file_name();
    let mut named: Vec<_> = files().filter(|(_, (path, _))| path.file_name() == name).collect();
    named.arrange_by_key(|(_, (_, file))| &file.real);
    named.dedup_by_key(|(_, (_, file))| file.real.clone());
    let by_content = || {
        let mut services = node.services.iter().filter(|it| Some(it.kind) == language(source));
        let service = services.next().filter(|_| services.next().is_none())?;
        Some((service, service.main.clone()?))
    };
    match named[..] {
        // A part of the configuration must not replace the main file, unless it was named as a sibling of that file.
        [] => Ok(match (by_folder(source, node), by_content()) {
            (Some((_, part)), Some(main))
                if !source.is_optional && part.parent() == main.1.parent() =>
            {
                Some(main)
            }
            (part, main) => part.or(main),
        }),
        [(service, (path, _))] => Ok(Some((service, path.clone()))),
        [(_, (first, _)), (_, (second, _)), ..] => Err(format!(
            "{}: {} reads both {} and {}. Put the file at the path that it replaces, and apply it \
             from there",
            source.given.display(),
            node.label,
            first.display(),
            second.display()
        )),
    }
}

/// The destination of a new file: the suitable directory whose path has the longest common ending with that of the
/// source's directory. `None` if no name matches, or if two match equally well.
fn by_folder<'a>(source: &Source, node: &'a Node) -> Option<Destination<'a>> {
    let (parent, name) = source.absolute.parent().zip(source.absolute.file_name())?;
    let common = |folder: &Path| {
        folder.iter().rev().zip(parent.iter().rev()).take_while(|(a, b)| a == b).count()
    };
    // A path that the configuration names and the node lacks may be a new directory.
    let missing = node.services.iter().filter(|_| has_certificate(source)).flat_map(|service| {
        let missing = service.files.iter().filter(|(_, it)| it.on_disk.is_none());
        missing.map(move |(path, _)| (service, path))
    });
    let mut folders: Vec<_> = suitable_folders(source, node).chain(missing).collect();
    folders.arrange_by_key(|(_, path)| common(path));
    let (service, best) = folders.pop()?;
    let second = folders.last().map_or(0, |(_, path)| common(path));
    (common(best) > second).then(|| (service, best.join(name)))
}

/// The directories from which a service reads all files of the source's type.
fn suitable_folders<'a>(
    source: &Source,
    node: &'a Node,
) -> impl Iterator<Item = (&'a Inventory, &'a PathBuf)> {
    let is_certificate = has_certificate(source);
    let part_of = match source.absolute.extension().and_then(|it| it.to_str()) {
        Some("cfg") => Some(Kind::Proxy),
        Some("conf") => Some(Kind::Daemon),
        _ => None,
    };
    // The files of a directory with the live configuration are already where they belong.
    let mut files = node.services.iter().flat_map(|it| &it.files);
    let is_live = files.any(|(path, it)| it.is_configuration && path.starts_with(&source.argument));
    let only = source.absolute.parent().filter(|_| is_live);
    node.services.iter().flat_map(move |service| {
        let suitable = service.folders.iter().filter(move |(path, folder)| {
            let is_suitable = if folder.is_configuration {
                part_of == Some(service.kind)
            } else {
                is_certificate
            };
            is_suitable && only.is_none_or(|it| it == *path) && !node.protected.contains(*path)
        });
        suitable.map(move |(path, _)| (service, path))
    })
}

/// Whether the source has a certificate or a CRL, and is not a backup copy in a given directory.
fn has_certificate(source: &Source) -> bool {
    let (text, path) = (text(source), source.absolute.to_string_lossy());
    let is_backup = ["~", ".bak", ".old", ".orig", ".save"].iter().any(|it| path.ends_with(it));
    !(source.is_optional && is_backup)
        && ["CERTIFICATE-----", "X509 CRL-----"].iter().any(|it| text.contains(it))
}

/// The nodes that a source names: by `NODE=`, by being this node's own keepalived.conf, by a word of its file name, or
/// by its directory.
fn named_nodes(
    source: &Source,
    nodes: &[Node],
    destinations: &[Option<Destination<'_>>],
    machine: &dyn Machine,
) -> Vec<usize> {
    let is_live_here = |at: usize| {
        let real = destinations[at].as_ref().and_then(|(service, path)| service.files.get(path));
        nodes[at].is_local && real.is_some_and(|it| it.real == source.real)
    };
    let all = 0..nodes.len();
    match &source.node {
        Some(name) => all.filter(|at| nodes[*at].names.contains(name)).collect(),
        None if all.clone().any(is_live_here) => all.filter(|at| is_live_here(*at)).collect(),
        None if source.real == machine.own_keepalived_conf() => Vec::new(),
        None => all.filter(|at| nodes[*at].names.iter().any(|it| mentions(source, it))).collect(),
    }
}

/// Whether a source may go to nodes that it does not name.
fn is_shared(
    source: &Source,
    destinations: &[Option<Destination<'_>>],
    named_nodes: &[usize],
    machine: &dyn Machine,
) -> bool {
    let of_daemon = destinations.iter().flatten().filter(|(it, _)| it.kind == Kind::Daemon);
    let running = |(service, path): &Destination<'_>| {
        service.files.get(path).and_then(|it| it.running.clone())
    };
    let contents: Vec<_> = of_daemon.map(running).collect();
    let is_id_line = |line: &str| {
        let id = line.split_whitespace().next().and_then(|it| it.strip_prefix('@'));
        id.is_some_and(|it| it.trim_start_matches('^') != "standfast")
    };
    if contents.is_empty() || text(source).lines().any(is_id_line) {
        return true;
    }
    // Nodes that run the same file now can share the next one, unless it belongs to one node.
    let belongs_to_one = !named_nodes.is_empty()
        || source.real == machine.own_keepalived_conf()
        || mentions(source, machine.name());
    !belongs_to_one && contents.iter().all(|it| *it == contents[0])
}

/// Whether the name is a word of the file's name, as in `keepalived-lb1.conf`, or the name of one of its directories.
fn mentions(source: &Source, name: &str) -> bool {
    let file = source.absolute.file_name().unwrap_or_default().to_string_lossy();
    let is_word = |(at, _): (usize, &str)| {
        !file[..at].ends_with(char::is_alphanumeric)
            && !file[at + name.len()..].starts_with(char::is_alphanumeric)
    };
    source.absolute.parent().is_some_and(|it| it.ends_with(name))
        || source.given.iter().any(|it| it == name)
        || file.match_indices(name).any(is_word)
}

/// The service whose configuration language the source is written in.
fn language(source: &Source) -> Option<Kind> {
    const BLOCKS: [&str; 5] =
        ["global_defs", "vrrp_instance", "virtual_server", "announce_instance", "include"];
    let starts_block = |line: &str| {
        let mut words = line.split([' ', '\t', '{']).filter(|it| !it.is_empty());
        words.find(|it| !it.starts_with('@')).is_some_and(|it| BLOCKS.contains(&it))
    };
    // A directory may have backups, such as `haproxy.cfg.bak`.
    let extension = source.absolute.extension().unwrap_or_default();
    if source.is_optional && extension != "cfg" && extension != "conf" {
        return None;
    }
    match inspect::configuration::is_haproxy(source.file.content.bytes())? {
        // A map of domain suffixes starts with a dot too.
        true => text(source).lines().any(starts_section).then_some(Kind::Proxy),
        false => text(source).lines().any(starts_block).then_some(Kind::Daemon),
    }
}

fn starts_section(line: &str) -> bool {
    line.split_whitespace().next().is_some_and(haproxy_cfg::starts_section)
}

fn text(source: &Source) -> String {
    let decoded = textfile::decode(source.file.content.bytes()).unwrap_or_default();
    String::from_utf8_lossy(&decoded).into_owned()
}

/// Adds this machine's copy of each file that a new haproxy.cfg reads, where the node's copy differs.
fn add_dependencies(
    placement: &mut Placement,
    node: &Node,
    machine: &dyn Machine,
) -> Result<(), String> {
    for service in node.services.iter().filter(|it| it.kind == Kind::Proxy) {
        let mut parts = service.files.iter().filter(|(_, it)| it.is_configuration);
        if !parts.any(|(path, _)| placement.contains_key(path)) {
            continue;
        }
        // One file may be read under several paths.
        let taken = placement.keys().filter_map(|it| service.files.get(it));
        let taken: BTreeSet<_> = taken.map(|it| &it.real).collect();
        // The node cannot know the contents of a certificate directory on this machine.
        let folders = service.folders.iter();
        let folders =
            folders.filter(|(path, it)| !it.is_configuration && !node.protected.contains(*path));
        // A path that the node lacks may be such a directory.
        let missing = service.files.iter().filter(|(_, it)| it.on_disk.is_none());
        let entries: Vec<_> =
            folders.chain(missing).flat_map(|(path, _)| machine.entries(path)).collect();
        let unknown = Listed::default();
        let new = entries.iter().filter(|it| !service.files.contains_key(*it));
        for (path, listed) in service.files.iter().chain(new.map(|it| (it, &unknown))) {
            if listed.is_configuration
                || taken.contains(&listed.real)
                || node.protected.contains(path)
            {
                continue;
            }
            let differs = |it: &NewFile| Some(it.content.digest()) != listed.on_disk;
            if let Some(file) = machine.file(path)?.filter(differs) {
                let is_older = file.content.expires().is_some_and(|it| Some(it) < listed.expires);
                if is_older && !placement.contains_key(path) {
                    return Err(format!(
                        "{} expires later on {} than on this machine: copy the renewed certificate \
                         here, or name this file to send it anyway",
                        path.display(),
                        node.label
                    ));
                }
                placement.entry(path.clone()).or_insert(Placed { file, source: None });
            }
        }
    }
    Ok(())
}
