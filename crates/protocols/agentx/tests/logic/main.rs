//! AgentX messages and sessions.

mod messages;
mod session;
