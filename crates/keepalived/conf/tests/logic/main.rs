//! Tests of parsing, lowering and checking keepalived.conf.

mod common;

mod any_tree;
mod balancer;
mod checks;
mod corpus;
mod keywords;
mod language;
mod lowering;
mod messages;
mod pair;
mod passing;
mod pasted;
mod plain_lines;
mod properties;
mod unknown_keywords;
