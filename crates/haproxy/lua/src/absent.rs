//! Replaces the interpreter in builds without Lua: loading a script fails, so nothing runs.

use std::sync::Arc;

use crate::{Datum, Filter, Function, Host, Kind, Settings, Step};

#[derive(Debug, Default)]
pub struct Scripts(());

#[derive(Debug)]
pub enum StoredValue {}

#[derive(Debug)]
pub enum Run {}

pub type Driven<'s> = Run;

impl Scripts {
    pub fn new(_: Settings) -> Self {
        Self(())
    }

    /// Always fails.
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

    pub fn initialize(&self, _: u32, _: &mut dyn Host) -> Result<(), String> {
        Ok(())
    }

    pub fn collect(&self) {}

    pub fn have_used_system(&self) -> bool {
        false
    }

    pub fn expect_call(&self) -> Arc<()> {
        Arc::default()
    }

    pub fn has_active_calls(&self) -> bool {
        false
    }

    pub fn functions(&self) -> &[Function] {
        &[]
    }

    pub fn find(&self, _: Kind, _: &str) -> Option<&Function> {
        None
    }

    pub fn tasks(&self) -> Vec<Run> {
        Vec::new()
    }

    /// Always fails.
    pub fn configure(&self, _: &str, _: &[String], _: &mut dyn Host) -> Result<Filter, String> {
        Err("this program was built without Lua (feature 'lua')".to_owned())
    }

    pub fn filter(&self, _: &Filter, _: u32) -> Option<Run> {
        None
    }

    pub fn start(&self, _: Kind, _: &str, _: u32) -> Option<Run> {
        None
    }
}

impl Run {
    pub fn disable_yield(&mut self) {
        match *self {}
    }

    pub async fn drive<T>(self, driver: impl AsyncFnOnce(Driven<'_>) -> T) -> T {
        driver(self).await
    }

    pub fn reset_time_limit(&mut self) {
        match *self {}
    }

    pub fn step(&mut self, _: &mut dyn Host, _: &mut Option<StoredValue>, _: Vec<Datum>) -> Step {
        match *self {}
    }
}
