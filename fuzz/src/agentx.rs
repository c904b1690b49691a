//! AgentX messages: nothing panics, and accepted messages round-trip in both byte orders.

use agentx::{ByteOrder, Message};

/// Decodes the bytes as the start of a stream.
pub fn run(data: &[u8]) {
    match Message::decode(data) {
        Ok(Some((message, length))) => {
            assert!(length <= data.len());
            for order in [ByteOrder::Big, ByteOrder::Little] {
                let again = message.encode(order);
                let decoded = Message::decode(&again);
                assert_eq!(decoded, Ok(Some((message.clone(), again.len()))), "{order:?}");
            }
        }
        Ok(None) => {}
        Err(reason) => assert!(!reason.to_string().is_empty()),
    }
}
