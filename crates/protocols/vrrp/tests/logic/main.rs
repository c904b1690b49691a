//! VRRP on a simulated network and clock.

#[path = "../support/mod.rs"]
mod support;

mod authentication;
mod corpus;
mod golden;
mod hostile;
mod messages;
mod replay;
mod scenarios;
mod simulation;
