//! Whole sessions in memory, with no socket and no clock. A test plays the client and the servers.
//!
//! The first argument of each step is its time, in milliseconds since the test started. A step that sends waits until
//! then, and a step that receives must end exactly then.

mod balancing;
mod bandwidth;
mod bodies;
mod harness;
mod http1;
mod http2;
mod inspection;
mod lua;
mod queue;
mod retries;
mod spoe;
mod tunnels;
