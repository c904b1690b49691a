//! Lookups and the rules about scripts, on an invented system.

mod outside;
mod security;
