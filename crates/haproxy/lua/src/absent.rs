//! Replaces the interpreter in builds without Lua: loading a script fails, so nothing runs.

use std::sync::Arc;

use crate::{Datum, Filter, Function, Host, Kind, Settings, Step};

/// Nothing.
#[derive(Debug, Default)]
pub struct Scripts(());

/// A value of a script: there is none.
#[derive(Debug)]
pub enum Kept {}

/// A function that runs: there is none.
#[derive(Debug)]
pub enum Run {}

/// One that is driven: there is none either.
pub type Driven<'s> = Run;

impl Scripts {
    /// Nothing is loaded, and nothing can be.
    pub fn new(_: Settings) -> Self {
        Self(())
    }

    /// Refuses the file.
    ///
    /// # Errors
    /// Always.
    pub fn load(
        &mut self,
        _: bool,
        _: &str,
        _: &[u8],
        _: &[String],
        _: &mut dyn Host,
    ) -> Result<(), String> {
        Err("this program was built without Lua (feature 'lua')".to_owned())
    }

    /// There is nothing to run.
    ///
    /// # Errors
    /// None.
    pub fn initialize(&self, _: u32, _: &mut dyn Host) -> Result<(), String> {
        Ok(())
    }

    /// There is no garbage.
    pub fn collect(&self) {}

    /// No.
    pub fn have_used_system(&self) -> bool {
        false
    }

    /// None will come.
    pub fn expect_call(&self) -> Arc<()> {
        Arc::default()
    }

    /// No.
    pub fn are_called(&self) -> bool {
        false
    }

    /// None.
    pub fn functions(&self) -> &[Function] {
        &[]
    }

    /// None.
    pub fn find(&self, _: Kind, _: &str) -> Option<&Function> {
        None
    }

    /// None.
    pub fn tasks(&self) -> Vec<Run> {
        Vec::new()
    }

    /// There is nothing to configure.
    ///
    /// # Errors
    /// Always.
    pub fn configure(&self, _: &str, _: &[String], _: &mut dyn Host) -> Result<Filter, String> {
        Err("this program was built without Lua (feature 'lua')".to_owned())
    }

    /// None.
    pub fn filter(&self, _: &Filter, _: u32) -> Option<Run> {
        None
    }

    /// None.
    pub fn begin(&self, _: Kind, _: &str, _: u32) -> Option<Run> {
        None
    }
}

impl Run {
    /// Never called.
    pub fn hurry(&mut self) {
        match *self {}
    }

    /// Never called.
    pub async fn drive<T>(self, driver: impl AsyncFnOnce(Driven<'_>) -> T) -> T {
        driver(self).await
    }

    /// Never called.
    pub fn renew(&mut self) {
        match *self {}
    }

    /// Never called.
    pub fn go(&mut self, _: &mut dyn Host, _: &mut Option<Kept>, _: Vec<Datum>) -> Step {
        match *self {}
    }
}
