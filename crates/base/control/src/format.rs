//! The versions of stored formats, and the rule for all of them: data without a version is version 1, and data of a later
//! version than [`Format::version`] is neither read nor overwritten.
//!
//! A JSON object carries its version as its first member, `{"format":1,…`, so that a reader finds it without knowing the
//! rest. A change needs a new version if the previous release would misread or lose the data; a field that it ignores
//! does not.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

/// The name of the JSON member with the version.
pub const MEMBER: &str = "format";
/// The version of data that carries none.
pub const FIRST: u64 = 1;

/// A kind of stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// A line of a journal.
    Journal,
    /// The last event that each webhook has received.
    WebhookProgress,
    /// The state from which a role or the proxy resumes.
    RoleState,
    /// What a program passes to the one that replaces it in a live upgrade.
    Handover,
    /// A node's store of server overrides.
    Overrides,
    /// A version that `standfast apply` has stored.
    AppliedFiles,
}

impl Format {
    /// The version that this build writes. It reads all versions up to this one.
    pub const fn version(self) -> u64 {
        match self {
            Self::Journal
            | Self::WebhookProgress
            | Self::RoleState
            | Self::Handover
            | Self::Overrides
            | Self::AppliedFiles => FIRST,
        }
    }

    /// Adds the version to a value that is serialized as a JSON object.
    pub fn versioned<T: Serialize>(self, data: &T) -> impl Serialize {
        #[derive(Serialize)]
        struct Versioned<'a, T> {
            format: u64,
            #[serde(flatten)]
            data: &'a T,
        }
        Versioned { format: self.version(), data }
    }

    /// Checks that this build can read data of version `found`.
    ///
    /// # Errors
    /// The data has a later version.
    pub fn check(self, found: u64) -> Result<(), TooNew> {
        self.compare(found, self.version())
    }

    /// Checks the version of a JSON object. The rest of it may be incomplete or invalid.
    ///
    /// # Errors
    /// The data has a later version.
    pub fn check_json(self, json: &[u8]) -> Result<(), TooNew> {
        self.check(json_version(json).unwrap_or(FIRST))
    }

    fn compare(self, found: u64, supported: u64) -> Result<(), TooNew> {
        if found > supported { Err(TooNew { format: self, found, supported }) } else { Ok(()) }
    }
}

fn json_version(json: &[u8]) -> Option<u64> {
    let mut rest = json;
    for token in ["{", "\"", MEMBER, "\"", ":"] {
        rest = rest.trim_ascii_start().strip_prefix(token.as_bytes())?;
    }
    let digits = rest.trim_ascii_start().iter().take_while(|byte| byte.is_ascii_digit());
    let digits = digits.map(|digit| u64::from(digit - b'0'));
    digits.reduce(|number, digit| number.saturating_mul(10).saturating_add(digit))
}

/// The latest versions that a build can take over in a live upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Supported {
    handover: u64,
    role_state: u64,
}

impl Supported {
    /// The versions of this build.
    pub const OURS: Self =
        Self { handover: Format::Handover.version(), role_state: Format::RoleState.version() };
    /// The versions of a build that does not report any.
    pub const UNREPORTED: Self = Self { handover: FIRST, role_state: FIRST };

    /// Checks that a build with these versions can take over from one with the versions `running`.
    ///
    /// # Errors
    /// The first format that it cannot read.
    pub fn check(self, running: Self) -> Result<(), TooNew> {
        Format::Handover.compare(running.handover, self.handover)?;
        Format::RoleState.compare(running.role_state, self.role_state)
    }
}

/// Data has a later version than its reader supports. The caller adds the name of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooNew {
    /// The kind of data.
    pub format: Format,
    /// Its version.
    pub found: u64,
    /// The latest version that the reader supports.
    pub supported: u64,
}

impl fmt::Display for TooNew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MOVE: &str = "install the newer Standfast again, or move the file away";
        const RESTART: &str = "install the newer Standfast again, or restart the service";
        let (name, remedy) = match self.format {
            Format::Journal => ("journal", MOVE),
            Format::WebhookProgress => ("webhook progress", MOVE),
            Format::Overrides => ("override store", MOVE),
            Format::AppliedFiles => ("applied files", MOVE),
            Format::RoleState => ("role state", RESTART),
            Format::Handover => ("upgrade handover", RESTART),
        };
        let Self { found, supported, .. } = self;
        write!(
            f,
            "{name} format version {found} is newer than the supported version {supported} ({remedy})"
        )
    }
}

impl std::error::Error for TooNew {}

impl From<TooNew> for io::Error {
    fn from(error: TooNew) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_the_first_member() {
        let data = serde_json::json!({"a": 7});
        let json = serde_json::to_string(&Format::Journal.versioned(&data)).unwrap();
        assert_eq!(json, r#"{"format":1,"a":7}"#);
        for (json, refused) in [
            (json.as_str(), None),
            (r#"{"a":7}"#, None),
            (r#"{"a":{"format":2}}"#, None),
            (r#"{"format":"#, None),
            ("", None),
            (r#"{"format":2,"a":7}"#, Some(2)),
            (" {\n  \"format\" : 10, \"tor", Some(10)),
            (r#"{"format":99999999999999999999999}"#, Some(u64::MAX)),
        ] {
            let error = Format::Journal.check_json(json.as_bytes()).err();
            assert_eq!(error.map(|it| it.found), refused, "{json}");
        }
    }

    #[test]
    fn a_build_takes_over_from_the_same_and_earlier_versions() {
        let first = Supported::UNREPORTED;
        assert_eq!(first.check(Supported::OURS), Ok(()), "a live downgrade to 0.1.0");
        for (later, format) in [
            (Supported { handover: 2, ..first }, Format::Handover),
            (Supported { role_state: 2, ..first }, Format::RoleState),
        ] {
            assert_eq!(later.check(first), Ok(()));
            assert_eq!(first.check(later), Err(TooNew { format, found: 2, supported: 1 }));
        }
    }
}
