//! Loads a configuration file and its includes into a syntax tree.

use std::path::Path;

use findings::files::{FileSystem, MemoryFiles};
use findings::source::SourceMap;

use crate::diagnostic::Diagnostic;
use crate::preprocess::Preprocessor;
use crate::tree::Tree;

/// Options that affect how a configuration is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The id that `@ID` is compared with, and the value of `${_INSTANCE}`: option `-i`, by default the first label of
    /// the host name.
    pub config_id: String,
    /// Option `-e`: a missing file is an error in every include.
    pub all_checks: bool,
    /// The seed of `${_RANDOM}`.
    pub seed: u64,
}

#[derive(Clone, Debug)]
pub struct Loaded {
    pub tree: Tree,
    pub sources: SourceMap,
    /// Findings about files, preprocessing, braces and quotes.
    pub diagnostics: Vec<Diagnostic>,
}

/// Loads the configuration at `path`. All errors, including an unreadable file, become diagnostics; the tree holds what
/// could be read.
#[must_use]
pub fn load(files: &dyn FileSystem, path: &Path, options: &Options) -> Loaded {
    let mut source = Preprocessor::open(files, options, path);
    let tree = crate::parser::parse(&mut source);
    source.finish();
    Loaded { tree, sources: source.sources, diagnostics: source.diagnostics.into_vec() }
}

/// Loads a configuration from a string. Includes match nothing.
#[must_use]
pub fn load_text(text: &str, options: &Options) -> Loaded {
    let path = Path::new("keepalived.conf");
    load(&MemoryFiles::new().with(path, text), path, options)
}
