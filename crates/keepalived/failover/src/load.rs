//! Reads the configuration that the supervisor passed.

use std::fs::File;

use keepalived_conf::model::Model;
use sys::memfd::Mapped;

/// Reads the role's part of the model from a descriptor.
///
/// # Errors
/// The data cannot be read or is invalid: an internal or system error.
pub(crate) fn model(configuration: &File) -> Result<Model, String> {
    let bytes = Mapped::of(configuration).map_err(|error| error.to_string())?;
    keepalived_conf::passing::decode(&bytes).map_err(|error| error.to_string())
}
