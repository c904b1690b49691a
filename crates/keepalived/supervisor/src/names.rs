//! Names of routing tables, protocols, scopes and the like, as iproute2's files define them
//! (`rt_tables` etc.).

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use keepalived_conf::lower::{NameKind, NameTables};
use sorting::Arrange as _;

/// iproute2's directories; later ones take precedence. `iproute_usr_dir` replaces both.
const USR: [&str; 2] = ["/usr/lib/iproute2", "/usr/share/iproute2"];
/// `iproute_etc_dir` replaces this directory.
const ETC: &str = "/etc/iproute2";

const FILES: [(NameKind, &str); 6] = [
    (NameKind::Table, "rt_tables"),
    (NameKind::Protocol, "rt_protos"),
    (NameKind::Scope, "rt_scopes"),
    (NameKind::TypeOfService, "rt_dsfield"),
    (NameKind::Realm, "rt_realms"),
    (NameKind::Group, "group"),
];

/// Maximum size of a file in bytes; the rest is not read.
const MAX_FILE: u64 = 1024 * 1024;
/// Maximum number of files in a `.d` directory.
const MAX_FILES: usize = 256;

/// The names of this machine. They are read on first use, because few configurations need them.
#[derive(Default)]
pub struct MachineNames(RefCell<Tables>);

#[derive(Default)]
struct Tables {
    /// The configured directories.
    usr: Option<PathBuf>,
    etc: Option<PathBuf>,
    names: Option<Names>,
}

impl Tables {
    fn directories(&self) -> Vec<&Path> {
        let usr = self.usr.as_deref().map_or(USR.map(Path::new).to_vec(), |usr| vec![usr]);
        usr.into_iter().chain([self.etc.as_deref().unwrap_or(Path::new(ETC))]).collect()
    }
}

type Names = HashMap<(NameKind, String), u32>;

impl NameTables for MachineNames {
    fn set_directories(&self, usr: Option<&Path>, etc: Option<&Path>) {
        let mut tables = self.0.borrow_mut();
        if (tables.usr.as_deref(), tables.etc.as_deref()) != (usr, etc) {
            let [usr, etc] = [usr, etc].map(|it| it.map(Path::to_owned));
            *tables = Tables { usr, etc, names: None };
        }
    }

    fn lookup(&self, kind: NameKind, name: &str) -> Option<u32> {
        let mut tables = self.0.borrow_mut();
        if tables.names.is_none() {
            tables.names = Some(load(&tables.directories()));
        }
        let known = tables.names.as_ref()?.get(&(kind, name.to_owned())).copied();
        // As in `ip`, types of service are hexadecimal without a prefix too.
        known.or_else(|| number(name, 16).filter(|_| kind == NameKind::TypeOfService))
    }
}

/// Reads the files of these directories, the last directory first, and then the `*.conf` files of their `.d` directories.
/// A name keeps its first number, as in Keepalived: FRR adds a second protocol `static`, for its own routes.
/// Missing files and invalid lines are skipped.
fn load(directories: &[&Path]) -> Names {
    let mut names = Names::new();
    for (kind, file) in FILES {
        let main = directories.iter().rev().map(|it| it.join(file));
        let added = main.clone().flat_map(|path| drop_ins(&path.with_extension("d")));
        for text in main.chain(added).filter_map(|path| read(&path).ok()) {
            for (name, number) in text.lines().filter_map(definition) {
                names.entry((kind, name.to_owned())).or_insert(number);
            }
        }
    }
    names
}

/// The name and the number of a line.
fn definition(line: &str) -> Option<(&str, u32)> {
    let mut words = line.split('#').next()?.split_whitespace();
    let first = words.next()?;
    let number = match first.strip_prefix("0x").or_else(|| first.strip_prefix("0X")) {
        Some(digits) => number(digits, 16)?,
        None => number(first, 10)?,
    };
    Some((words.next()?, number))
}

/// Parses digits without a sign.
fn number(digits: &str, radix: u32) -> Option<u32> {
    u32::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))
}

fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    sys::fsafe::open(path)?.take(MAX_FILE).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn drop_ins(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok);
    let is_conf = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().as_encoded_bytes();
        name.ends_with(b".conf") && !name.starts_with(b".")
    };
    let mut files: Vec<_> =
        entries.map(|entry| entry.path()).filter(is_conf).take(MAX_FILES).collect();
    files.arrange();
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_directories_and_earlier_lines_win_and_invalid_lines_are_skipped() {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("first/rt_tables", "100 blue\n101\tgreen # a comment\n# 5 x\n\n7\nx y\n+8 plus\n"),
            ("second/rt_tables", "200 blue\n201 blue\n"),
            ("first/rt_protos", "4 static\n"),
            ("second/rt_protos.d/frr.conf", "196 static\n"),
            ("second/rt_tables.d/b.conf", "0x12d red\n"),
            ("second/rt_tables.d/a.conf", "300 red\n"),
            ("second/rt_tables.d/ignored.txt", "9 nine\n"),
            ("second/rt_dsfield", "0x10 lowdelay\n"),
        ] {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let names = load(&[&root.path().join("first"), &root.path().join("second")]);
        let find = |kind, name: &str| names.get(&(kind, name.to_owned())).copied();
        assert_eq!(find(NameKind::Table, "blue"), Some(200));
        assert_eq!(find(NameKind::Table, "green"), Some(101));
        assert_eq!(find(NameKind::Table, "red"), Some(300));
        assert_eq!(find(NameKind::Protocol, "static"), Some(4));
        assert_eq!(find(NameKind::TypeOfService, "lowdelay"), Some(16));
        assert_eq!(names.len(), 5);
    }

    #[test]
    fn a_configuration_may_name_other_directories() {
        let root = tempfile::tempdir().unwrap();
        for (directory, text) in [("usr", "100 blue\n101 green\n"), ("etc", "200 blue\n")] {
            std::fs::create_dir(root.path().join(directory)).unwrap();
            std::fs::write(root.path().join(directory).join("rt_tables"), text).unwrap();
        }
        let tables = |first: &str, second: &str| {
            let directory = |name: &str| root.path().join(name).display().to_string();
            let text = format!(
                "static_routes {{\n default dev eth0 table blue\n default dev eth0 table green\n}}\n\
                 global_defs {{\n iproute_usr_dir {}\n iproute_etc_dir {}\n}}\n",
                directory(first),
                directory(second),
            );
            let loaded = keepalived_conf::load_text(&text, &keepalived_conf::Options::default());
            let read = keepalived_conf::lower::lower(&loaded.tree, &MachineNames::default());
            let routes = read.model.static_routes.iter().map(|it| it.entry.table);
            routes.collect::<Vec<_>>()
        };
        assert_eq!(tables("usr", "etc"), [200, 101]);
        assert_eq!(tables("etc", "usr"), [100, 101]);
    }
}
