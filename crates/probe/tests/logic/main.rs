//! The parsers of replies.

mod replies;
mod udp_reply;
