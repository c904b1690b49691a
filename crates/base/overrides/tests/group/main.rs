//! The set, the store and the planner, and a simulation of a group.

mod plan;
mod set;
mod simulation;
mod store;
mod support;
