//! A configuration file as the daemon or a proxy has loaded it.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigurationFile {
    pub path: String,
    /// Its content when it was read; passwords are masked.
    pub text: String,
}
