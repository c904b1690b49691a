//! Reads a configuration for the daemon: text, model, findings, and whether it can be run.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashSet};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use control::daemon::ConfigurationFile;
use findings::files::{FileSystem, ReadError};
use findings::source::{SourceFile, SourceMap};
use findings::{Public, Severity, render};
use flate2::Compression;
use flate2::bufread::{DeflateDecoder, DeflateEncoder};
use keepalived_conf::diagnostic::{Class, Code, Diagnostic, Language, is_limit};
use keepalived_conf::files::{PlainFiles, read_main};
use keepalived_conf::model::Model;
use keepalived_conf::{Loaded, Options as LoadOptions};
use serde::{Deserialize, Serialize};
use sys::memory::LargeSteps;

use crate::names::MachineNames;
use crate::options::Options;

/// The name of the memfd of [`PackedText::publish`]. Its number changes with the encoding.
const PUBLISHED: &str = "standfast-text-1";

/// The text of a configuration: enough to read it again when its files have changed or are gone.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ConfigText {
    /// The main file is the first.
    pub files: Vec<ConfigurationFile>,
    /// The files that each pattern of an `include` matched.
    matches: BTreeMap<String, Vec<String>>,
    /// The seed of `${_RANDOM}`; `None`: nothing was read yet.
    seed: Option<u64>,
}

impl ConfigText {
    /// The files that the `include` patterns match now, but did not match when the text was read.
    pub fn new_includes(&self) -> impl Iterator<Item = String> {
        self.matches.iter().flat_map(|(pattern, before)| {
            let before: HashSet<&String> = before.iter().collect();
            let now = PlainFiles.glob(pattern).into_iter().map(|it| it.display().to_string());
            now.filter(move |it| !before.contains(it))
        })
    }

    pub fn of(read: &LoadedConfig) -> Self {
        Self { files: files(&read.sources), matches: read.matches.clone(), seed: Some(read.seed) }
    }

    /// The active text of the daemon with this pid, including passwords; this needs root. `None`: the daemon's version
    /// does not publish it.
    pub fn of_daemon(pid: u32) -> io::Result<Option<Self>> {
        let name = PathBuf::from(format!("/memfd:{PUBLISHED} (deleted)"));
        let mut open = std::fs::read_dir(format!("/proc/{pid}/fd"))?.flatten().map(|it| it.path());
        let Some(path) = open.find(|it| it.read_link().is_ok_and(|target| target == name)) else {
            return Ok(None);
        };
        let packed: PackedText =
            postcard::from_bytes(&std::fs::read(path)?).map_err(io::Error::other)?;
        Ok(Some(packed.unpack()))
    }

    /// The patterns of the `include` lines.
    pub fn patterns(&self) -> impl Iterator<Item = &str> {
        self.matches.keys().map(String::as_str)
    }
}

/// A [`ConfigText`] that is kept for the lifetime of a configuration. The contents of its files are compressed: they are
/// rarely needed, and may have megabytes.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct PackedText {
    /// The text without the contents of its files.
    metadata: ConfigText,
    contents: Vec<Box<[u8]>>,
    /// The total length of the files, in bytes.
    pub(crate) length: usize,
}

impl PackedText {
    pub(crate) fn of(read: &LoadedConfig) -> Self {
        let mut metadata = ConfigText::of(read);
        let length = metadata.files.iter().map(|file| file.text.len()).sum();
        let pack = |file: &mut ConfigurationFile| {
            let (text, mut packed) = (std::mem::take(&mut file.text), Vec::new());
            // Reading from memory cannot fail.
            let _ =
                DeflateEncoder::new(text.as_bytes(), Compression::fast()).read_to_end(&mut packed);
            packed.into()
        };
        let contents = metadata.files.iter_mut().map(pack).collect();
        Self { metadata, contents, length }
    }

    /// Puts a copy into a memfd, where [`ConfigText::of_daemon`] finds it as long as the result is kept.
    pub(crate) fn publish(&self) -> Option<File> {
        sys::memfd::sealed(PUBLISHED, &postcard::to_stdvec(self).ok()?).ok()
    }

    pub(crate) fn unpack(&self) -> ConfigText {
        let mut text = self.metadata.clone();
        for (file, packed) in text.files.iter_mut().zip(&self.contents) {
            // The data was compressed by this program, so it is valid.
            let _ = DeflateDecoder::new(&**packed).read_to_string(&mut file.text);
        }
        text
    }
}

pub(crate) fn files(sources: &SourceMap) -> Vec<ConfigurationFile> {
    let file = |file: &SourceFile| ConfigurationFile {
        path: file.path().display().to_string(),
        text: file.text().to_owned(),
    };
    sources.files().map(|(_, it)| file(it)).collect()
}

/// A loaded configuration with its sources and findings.
pub struct LoadedConfig {
    pub model: Model,
    pub(crate) sources: SourceMap,
    matches: BTreeMap<String, Vec<String>>,
    seed: u64,
    pub(crate) findings: Vec<Diagnostic>,
    /// The configuration has no statements.
    pub(crate) is_empty: bool,
    /// Virtual routers that are too incomplete for the model.
    unusable: Vec<String>,
}

impl LoadedConfig {
    /// Why the configuration cannot be run, if so. Keepalived exits with status 2 in these cases.
    pub(crate) fn refusal(&self) -> Option<String> {
        let error = self.fatal_error().map(|it| Public::new(&self.sources).line(it));
        error.or_else(|| Some(format!("vrrp_instance {} cannot be used", self.unusable.first()?)))
    }

    /// The first finding that prevents running the configuration.
    pub(crate) fn fatal_error(&self) -> Option<&Diagnostic> {
        let is_fatal = |finding: &&Diagnostic| {
            finding.class == Class::Fatal
                || finding.class == Class::Unreadable
                || is_limit(finding)
                || finding.code == Code::Language(Language::DuplicateVrid)
        };
        self.findings.iter().find(is_fatal)
    }

    /// Whether a required include file is missing: Keepalived has an exit status for that.
    pub(crate) fn has_unreadable_file(&self) -> bool {
        self.findings.iter().any(|finding| finding.class == Class::Unreadable)
    }

    /// The errors, to which a reload must not add any. Unknown keywords are included: with `prioritty 150` the priority
    /// would otherwise silently be the default.
    pub(crate) fn errors(&self) -> impl Iterator<Item = &Diagnostic> {
        self.findings.iter().filter(|finding| {
            finding.severity == Severity::Error && finding.class != Class::Unnoticed
        })
    }
}

/// The id for `@ID` lines without `-i`.
pub fn host_id() -> String {
    let name = sys::users::host_name();
    name.split('.').next().unwrap_or_default().to_owned()
}

/// The options of the command line for reading files.
pub fn load_options(config_id: Option<&str>, all_checks: bool) -> LoadOptions {
    LoadOptions {
        config_id: config_id.map_or_else(host_id, str::to_owned),
        all_checks,
        seed: sys::clock::Clock::Boottime.now(),
    }
}

/// The running system's files. The main file is read first, because it decides whether the
/// configuration is readable at all.
pub struct ConfigFiles<'a> {
    files: &'a dyn FileSystem,
    path: PathBuf,
    main: Cell<Option<Vec<u8>>>,
    /// A stored text, whose files take precedence over those on disk.
    stored: ConfigText,
    matches: RefCell<BTreeMap<String, Vec<String>>>,
    /// Reading a large file needs much memory.
    _steps: Option<LargeSteps>,
}

impl<'a> ConfigFiles<'a> {
    /// Reads the main file.
    pub fn new(path: &Path) -> Result<Self, ReadError> {
        Self::within(&PlainFiles, path)
    }

    fn within(files: &'a dyn FileSystem, path: &Path) -> Result<Self, ReadError> {
        let text = read_main(files, path)?;
        let steps = LargeSteps::to_read(text.len());
        Ok(Self {
            files,
            path: path.to_owned(),
            main: Cell::new(Some(text)),
            stored: ConfigText::default(),
            matches: RefCell::default(),
            _steps: steps,
        })
    }

    /// Reads from a stored text; `None` if it has no file.
    fn stored(text: ConfigText) -> Option<Self> {
        let path = PathBuf::from(&text.files.first()?.path);
        let steps = LargeSteps::to_read(text.files.iter().map(|file| file.text.len()).sum());
        let (main, matches) = (Cell::default(), RefCell::default());
        Some(Self { files: &PlainFiles, path, main, stored: text, matches, _steps: steps })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn load(&self, options: &LoadOptions) -> Loaded {
        keepalived_conf::load(self, &self.path, options)
    }
}

impl FileSystem for ConfigFiles<'_> {
    fn read(&self, path: &Path) -> Result<Vec<u8>, ReadError> {
        if path == self.path
            && let Some(bytes) = self.main.take()
        {
            return Ok(bytes);
        }
        match self.stored.files.iter().find(|file| Path::new(&file.path) == path) {
            Some(file) => Ok(file.text.clone().into_bytes()),
            None => self.files.read(path),
        }
    }

    fn glob(&self, pattern: &str) -> Vec<PathBuf> {
        let found = match self.stored.matches.get(pattern) {
            Some(paths) => paths.iter().map(PathBuf::from).collect(),
            None => self.files.glob(pattern),
        };
        let names = found.iter().map(|path| path.display().to_string()).collect();
        self.matches.borrow_mut().insert(pattern.to_owned(), names);
        found
    }

    fn variable(&self, name: &str) -> Option<String> {
        PlainFiles.variable(name)
    }

    fn current_dir(&self) -> PathBuf {
        PlainFiles.current_dir()
    }
}

/// Reads a configuration.
///
/// # Errors
/// The main file cannot be read.
pub fn read(path: &Path, options: &Options) -> Result<LoadedConfig, String> {
    read_from(&PlainFiles, path, options)
}

pub(crate) fn read_from(
    files: &dyn FileSystem,
    path: &Path,
    options: &Options,
) -> Result<LoadedConfig, String> {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let opened = ConfigFiles::within(files, &absolute).map_err(|error| {
        format!("Unable to read configuration file {}: {error}", path.display())
    })?;
    Ok(read_opened(&opened, options))
}

/// Loads a stored text, regardless of the current state of its files; `None` if it has no file.
pub(crate) fn read_again(text: ConfigText, options: &Options) -> Option<LoadedConfig> {
    Some(read_opened(&ConfigFiles::stored(text)?, options))
}

fn read_opened(opened: &ConfigFiles<'_>, options: &Options) -> LoadedConfig {
    let mut load = load_options(options.config_id.as_deref(), options.all_includes);
    load.seed = opened.stored.seed.unwrap_or(load.seed);
    let names = MachineNames::default();
    let mut read = load_once(opened, &load, &names);
    if let Some(seed) = read.model.global.random_seed {
        // Load again, now that the random seed is known.
        load.seed = u64::from(seed);
        read = load_once(opened, &load, &names);
    }
    render::sort(&mut read.findings, &read.sources);
    read.model.global.umask = options.umask.unwrap_or(read.model.global.umask);
    let snmp = &mut read.model.global.snmp;
    if options.snmp {
        (snmp.vrrp, snmp.checker, snmp.rfc_v2, snmp.rfc_v3) = (true, true, true, true);
    }
    if options.snmp_socket.is_some() {
        snmp.socket.clone_from(&options.snmp_socket);
    }
    read
}

fn load_once(
    opened: &ConfigFiles<'_>,
    options: &LoadOptions,
    names: &MachineNames,
) -> LoadedConfig {
    let Loaded { tree, sources, diagnostics: mut findings } = opened.load(options);
    let matches = opened.matches.take();
    // A directory with one file per instance is empty on purpose once its last instance is removed.
    let is_empty_glob = |(pattern, files): (&String, &Vec<String>)| {
        files.is_empty() && pattern.contains(['*', '?', '['])
    };
    let is_empty = tree.items.is_empty()
        && !findings.iter().any(is_limit)
        && !matches.iter().any(is_empty_glob);
    let routers = tree.items.iter().filter(|item| item.keyword.as_str() == "vrrp_instance");
    // An instance without exactly one name is reported and left out; the others run.
    let routers = routers.filter(|router| router.args.len() == 1);
    let mut unusable: Vec<String> = routers.filter_map(|r| Some(r.arg(0)?.to_string())).collect();
    let lowered = keepalived_conf::lower::consume(tree, names);
    let usable: HashSet<&str> = lowered.model.vrrp.iter().map(|r| r.name.text.as_str()).collect();
    unusable.retain(|name| !usable.contains(name.as_str()));
    findings.extend(lowered.diagnostics);
    LoadedConfig {
        model: lowered.model,
        sources,
        matches,
        seed: options.seed,
        findings,
        is_empty,
        unusable,
    }
}

/// Logs the errors. Advice is printed only by `standfast check`.
pub(crate) fn log_findings(read: &LoadedConfig) {
    let public = Public::new(&read.sources);
    for finding in &read.findings {
        if finding.class == Class::Unnoticed && finding.severity == Severity::Advice {
            continue;
        }
        let text = public.line(finding);
        match finding.severity {
            Severity::Error => {
                log::error!("{text}");
                public.help(finding).for_each(|help| log::error!("{help}"));
            }
            Severity::Warning | Severity::Deprecated => log::warn!("{text}"),
            Severity::Advice => log::info!("{text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_text_loads_after_its_files_have_changed() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        let router = |name: &str, vip: u8| {
            format!(
                "vrrp_instance {name} {{\n interface eth0\n virtual_router_id {vip}\n \
                 priority ${{_RANDOM 1 254}}\n \
                 virtual_ipaddress {{\n 198.51.100.{vip}\n }}\n}}\n"
            )
        };
        std::fs::create_dir(at("more")).unwrap();
        std::fs::write(at("main"), format!("include ./more/*.conf\n{}", router("A", 1))).unwrap();
        std::fs::write(at("more/b.conf"), router("B", 2)).unwrap();
        let options = Options { config: at("main"), ..Options::default() };
        let first = read(&options.config, &options).unwrap();

        std::fs::remove_file(at("main")).unwrap();
        std::fs::write(at("more/b.conf"), router("B", 3)).unwrap();
        std::fs::write(at("more/c.conf"), router("C", 4)).unwrap();
        // Read twice: a text that was inherited in one upgrade must survive the next one too.
        let second = read_again(ConfigText::of(&first), &options).unwrap();
        let third = read_again(ConfigText::of(&second), &options).unwrap();
        assert_eq!(third.model.vrrp.len(), 2);
        assert_eq!(third.model.vrrp, first.model.vrrp);
        assert_eq!(files(&third.sources), files(&first.sources));
        assert!(read_again(ConfigText::default(), &options).is_none());
    }
}
