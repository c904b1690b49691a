//! Finds the configuration files that this machine's services use. Their units, or their options in `/etc/default` or
//! `/etc/sysconfig`, may override the default paths.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use findings::files::{FileSystem as _, RealFiles};
use proxy_master::options as haproxy;
use supervisor::{machine, options as keepalived};

/// The directories with the options of both the original services and ours.
pub(crate) const FOLDERS: [&str; 2] = ["/etc/default", "/etc/sysconfig"];
const UNITS: &str = "/etc/systemd/system";
const GENERATED: &str = "/run/systemd/generator.early";
const QUOTES: [char; 2] = ['"', '\''];
const FAILOVER_OPTIONS: &str = "$KEEPALIVED_OPTIONS $DAEMON_ARGS";
const HAPROXY_CFG: &str = "/etc/haproxy/haproxy.cfg";

/// The path of keepalived.conf.
pub fn failover() -> PathBuf {
    of_failover(&settings("standfast", "keepalived"))
}

/// The `-i` with which the service reads this keepalived.conf.
pub fn config_id(file: &Path) -> Option<String> {
    id_of_failover(&settings("standfast", "keepalived"), file)
}

/// The path of haproxy.cfg, and the other files and directories of `-f`.
pub fn proxy() -> Vec<PathBuf> {
    of_proxy(&settings("standfast-proxy", "haproxy"))
}

/// The value of a variable in the proxy's service, for `${NAME}` in haproxy.cfg.
pub fn proxy_variable(name: &str) -> Option<String> {
    value(&settings("standfast-proxy", "haproxy"), name).map(str::to_owned)
}

/// The configuration files that the `original` program reads with the settings of these services.
pub(crate) fn files(services: &[&str], original: &str) -> Vec<PathBuf> {
    let settings = settings_of(services, original);
    if original == "haproxy" { of_proxy(&settings) } else { vec![of_failover(&settings)] }
}

/// Those of our services and the original ones that are enabled at boot.
pub(crate) fn enabled() -> BTreeSet<String> {
    let names = ["keepalived", "standfast", "haproxy", "standfast-proxy"];
    all_enabled().into_iter().filter(|it| names.contains(&it.as_str())).collect()
}

/// The services that are enabled at boot. A container has none, whatever is installed.
pub(crate) fn all_enabled() -> BTreeSet<String> {
    if !has_systemd() {
        return BTreeSet::new();
    }
    let folders = fs::read_dir(UNITS).into_iter().flatten().flatten();
    let is_target =
        |folder: &PathBuf| folder.extension().is_some_and(|it| it == "wants" || it == "requires");
    let targets = folders.map(|it| it.path()).filter(is_target);
    let links = targets.flat_map(fs::read_dir).flatten().flatten();
    links
        .filter_map(|it| Some(it.file_name().to_str()?.strip_suffix(".service")?.to_owned()))
        .collect()
}

/// Whether the proxy's service creates this directory when it starts.
pub(crate) fn creates_directory(folder: &Path) -> bool {
    has_systemd() && ["/run/haproxy", "/var/run/haproxy"].map(Path::new).contains(&folder)
}

/// Whether systemd runs the services of this machine.
pub(crate) fn has_systemd() -> bool {
    Path::new("/run/systemd/system").exists()
}

/// The administrator's own unit of a service, as `systemctl edit --full` writes it; usually empty.
pub(crate) fn unit(service: &str) -> String {
    sys::fsafe::text_or_empty(format!("{UNITS}/{service}.service"))
}

/// The unit that a package or `make install` has installed.
fn packaged_unit(service: &str) -> String {
    let read =
        |folder| fs::read_to_string(format!("{folder}/systemd/system/{service}.service")).ok();
    ["/usr/local/lib", "/usr/lib", "/lib"].into_iter().find_map(read).unwrap_or_default()
}

/// Whether the administrator has made `name` an alias of `service`, so that both share their settings.
pub(crate) fn is_alias(name: &str, service: &str) -> bool {
    let target = fs::read_link(format!("{UNITS}/{name}.service"));
    target.is_ok_and(|it| it.ends_with(format!("{service}.service")))
}

/// Whether systemd resolves `name` to `service`: by [`is_alias`], or by `standfast-generator`, which omits the
/// settings.
pub(crate) fn resolves_to(service: &str, name: &str) -> bool {
    is_alias(name, service) || Path::new(&format!("{GENERATED}/{name}.service")).is_symlink()
}

/// The drop-in files that `systemctl edit` has added to a service.
pub(crate) fn drop_ins(service: &str) -> String {
    let folder = fs::read_dir(format!("{UNITS}/{service}.service.d"));
    let files = folder.into_iter().flatten().flatten().map(|it| it.path());
    let files: BTreeSet<_> =
        files.filter(|path| path.extension().is_some_and(|it| it == "conf")).collect();
    joined(files)
}

/// The concatenated texts of the readable files.
fn joined(files: impl IntoIterator<Item = PathBuf>) -> String {
    let texts = files.into_iter().map(sys::fsafe::text_or_empty);
    texts.filter(|it| !it.is_empty()).collect::<Vec<_>>().join("\n")
}

/// The settings of whichever of the two services this machine uses.
fn settings(own: &str, original: &str) -> String {
    match [own, original].into_iter().find(|it| enabled().contains(*it)) {
        Some(service) => settings_of(&[service], original),
        None if machine::has_original(original) => settings_of(&[own], original),
        // If the original program is not installed, its service may run ours.
        None => settings_of(&[original, own], original),
    }
}

/// The units of these services, followed by their environment files. Later assignments win.
fn settings_of(services: &[&str], original: &str) -> String {
    let units = units(services, original);
    format!("{units}\n{}", variables_of(&units, original)).replace("\\\n", " ")
}

/// The text of a service's environment files.
pub(crate) fn variables(service: &str, original: &str) -> String {
    variables_of(&units(&[service], original), original).replace("\\\n", " ")
}

/// The original's unit if it is among these services, and what the administrator has written for them.
fn units(services: &[&str], original: &str) -> String {
    // The unit of RHEL and Fedora also reads /etc/haproxy/conf.d.
    let is_active = services.contains(&original) && unit(original).is_empty();
    let first = is_active.then(|| expand_specifiers(&packaged_unit(original), original));
    let written =
        services.iter().map(|it| expand_specifiers(&[unit(it), drop_ins(it)].join("\n"), it));
    first.into_iter().chain(written).collect::<Vec<_>>().join("\n")
}

/// A unit with the usual specifiers of systemd replaced. Others stay, and so does `%%`.
fn expand_specifiers(unit: &str, service: &str) -> String {
    let replaced = |part: &str| {
        part.replace("%n", "%N.service")
            .replace("%N", service)
            .replace("%p", service)
            .replace("%H", &sys::users::host_name())
            .replace("%E", "/etc")
            .replace("%t", "/run")
    };
    unit.split("%%").map(replaced).collect::<Vec<_>>().join("%%")
}

/// The text of the files that our service shares with the original one, and of those of `EnvironmentFile=`.
fn variables_of(units: &str, original: &str) -> String {
    let mut files = FOLDERS.map(|folder| Path::new(folder).join(original)).to_vec();
    for pattern in units.lines().filter_map(|it| it.trim().strip_prefix("EnvironmentFile=")) {
        match pattern {
            "" => files.clear(),
            _ => files.extend(RealFiles.glob(pattern.trim_start_matches(['-', ' ']))),
        }
    }
    joined(files)
}

fn of_failover(settings: &str) -> PathBuf {
    match keepalived::parse(&options(settings, FAILOVER_OPTIONS)) {
        Ok(keepalived::Action::Run(options)) => options.config,
        _ => keepalived::DEFAULT_CONFIG.into(),
    }
}

fn id_of_failover(settings: &str, file: &Path) -> Option<String> {
    let file = std::path::absolute(file).ok()?;
    match keepalived::parse(&options(settings, FAILOVER_OPTIONS)) {
        Ok(keepalived::Action::Run(options)) if options.config == file => options.config_id,
        _ => None,
    }
}

fn of_proxy(settings: &str) -> Vec<PathBuf> {
    let settings = format!("CONFIG={HAPROXY_CFG}\nPIDFILE=/run/haproxy.pid\n{settings}");
    match haproxy::parse(&options(&settings, "-f $CONFIG $EXTRAOPTS $OPTIONS $MORE")) {
        Ok(haproxy::Action::Run(options)) => options.files,
        _ => vec![HAPROXY_CFG.into()],
    }
}

/// The options of the administrator's `ExecStart=`, or else the `default` ones, with variables expanded.
fn options(settings: &str, default: &str) -> Vec<String> {
    let line = value(settings, "ExecStart").unwrap_or(default);
    let options = line.split_whitespace().map(|it| it.trim_matches(QUOTES));
    let expanded = |word: &str| match word.strip_prefix('$') {
        Some(name) => words(settings, name.trim_matches(['{', '}'])),
        None => vec![word.to_owned()],
    };
    options.skip_while(|it| !it.starts_with(['-', '$'])).flat_map(expanded).collect()
}

/// The words to which a unit expands `$NAME`.
fn words(settings: &str, name: &str) -> Vec<String> {
    value(settings, name).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
}

/// The value of a variable. The last assignment counts.
fn value<'s>(settings: &'s str, name: &str) -> Option<&'s str> {
    let assignments = settings
        .lines()
        .map(str::trim)
        .flat_map(|line| line.strip_prefix("Environment=").map_or_else(|| vec![line], assignments));
    let mut assigned = assignments.filter_map(|it| it.trim_matches(QUOTES).split_once('='));
    let (_, value) = assigned.rfind(|(it, _)| *it == name)?;
    Some(value.trim().trim_matches(QUOTES))
}

/// Splits the value of `Environment=` in a unit: `A=1 "B=2 3"`.
fn assignments(text: &str) -> Vec<&str> {
    let mut quote = None;
    let separates = |c: char| {
        match quote {
            None if QUOTES.contains(&c) => quote = Some(c),
            Some(open) if open == c => quote = None,
            _ => {}
        }
        quote.is_none() && c.is_whitespace()
    };
    text.split(separates).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_of_a_service_name_its_files() {
        let default =
            "# DAEMON_ARGS=\"-f /x\"\nDAEMON_ARGS=\"\"\n#CONFIG=/x\nEXTRAOPTS=\"-de -m 16\"\n";
        assert_eq!(of_failover(default), PathBuf::from("/etc/keepalived/keepalived.conf"));
        assert_eq!(of_proxy(default), [PathBuf::from("/etc/haproxy/haproxy.cfg")]);
        assert_eq!(
            of_failover("KEEPALIVED_OPTIONS=-D\nDAEMON_ARGS='-P -f /a'"),
            PathBuf::from("/a")
        );
        let two = ["/a", "/b"].map(PathBuf::from);
        assert_eq!(of_proxy("CONFIG=\"/a -f /b\""), two);
        assert_eq!(of_proxy("CONFIG=/x\nCONFIG=/a\nOPTIONS=\"-f /b\""), two);
        assert_eq!(of_proxy("[Service]\nEnvironment=\"MORE=-f /b\"\nCONFIG=/a"), two);
        let unit =
            "ExecStart=\nExecStart=/usr/sbin/haproxy -Ws -f ${CONFIG} -f /b -p $PIDFILE $EXTRAOPTS";
        assert_eq!(of_proxy(&format!("{unit}\nCONFIG=/a\nMORE=-f /c")), two);
        assert_eq!(of_failover("ExecStart=@standfast keepalived -n -f /a"), PathBuf::from("/a"));
    }

    #[test]
    fn environment_files_are_found_as_by_systemd() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("a.env"), "V=1").unwrap();
        fs::write(folder.path().join("b.env"), "V=2").unwrap();
        let read = |name: &str| {
            let unit = format!("EnvironmentFile=-{}/{name}", folder.path().display());
            variables_of(&expand_specifiers(&unit, "b"), "no-such-program")
        };
        let names = ["%N.env", "%%N.env", "*.env", "a.env\nEnvironmentFile="];
        assert_eq!(names.map(read), ["V=2", "", "V=1\nV=2", ""]);
    }

    #[test]
    fn config_id_applies_only_to_the_file_of_the_service() {
        let id = |file| id_of_failover("DAEMON_ARGS='-i main -f /a'", Path::new(file));
        assert_eq!((id("/a").as_deref(), id("/b")), (Some("main"), None));
    }

    #[test]
    fn a_variable_is_found_in_a_file_and_in_a_unit() {
        let settings = "Environment=A=1 \"B=2 3\" C='4'\n#D=5\nE=\"6 7\"\nA=8\n";
        let values = ["A", "B", "C", "D", "E"].map(|name| value(settings, name));
        assert_eq!(values, [Some("8"), Some("2 3"), Some("4"), None, Some("6 7")]);
    }
}
