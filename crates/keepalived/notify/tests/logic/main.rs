//! Lookups and script security, on a fake system.

mod outside;
mod security;
