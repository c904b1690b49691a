//! Sessions of the peers protocol.

mod corpus;
mod lessons;
