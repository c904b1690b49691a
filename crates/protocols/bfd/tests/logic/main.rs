//! BFD packets, and sessions on a simulated clock.

mod packet;
mod simulation;
