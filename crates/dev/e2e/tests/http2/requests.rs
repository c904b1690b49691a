//! Server-side conformance: each frame rule of RFC 9113 that a client can violate, and unusual but
//! valid behaviour. `messages.rs` covers the contents of frames.

use crate::http2::wire::{
    ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, Field, GOAWAY, HEADERS, PADDED, PING,
    PRIORITY, PUSH_PROMISE, RST_STREAM, SETTINGS, WHOLE, WINDOW_UPDATE, WITH_PRIORITY, block,
    frame, headers, number, setting,
};
use crate::http2::{PAUSE, Row};

pub(crate) const GET: [Field<'_>; 4] =
    [(":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "a.example")];
/// The proxy responds once the body is complete.
pub(crate) const POST: [Field<'_>; 4] =
    [(":method", "POST"), (":scheme", "http"), (":path", "/body"), (":authority", "a.example")];

fn get(id: u32) -> Vec<u8> {
    headers(id, WHOLE, &GET)
}

pub(crate) fn post(id: u32) -> Vec<u8> {
    headers(id, END_HEADERS, &POST)
}

fn reset(id: u32) -> Vec<u8> {
    number(RST_STREAM, id, 8)
}

/// Sections 4 to 7: frames, streams, settings, windows.
pub(crate) fn rows() -> Vec<Row> {
    let half = |fields: &[Field<'_>]| {
        let mut block = block(fields);
        let rest = block.split_off(10);
        (block, rest)
    };
    let (first, second) = half(&GET);
    let last = frame(CONTINUATION, END_HEADERS, 1, &second);
    let first_part = frame(HEADERS, END_STREAM, 1, &first);
    vec![
        // ---- 4: frames
        ("4.1 an unknown type", bytes![frame(0x42, 0xff, 0, b"x"), get(1)], "1:200 alive", ""),
        (
            "4.1 an unknown type, for an idle stream",
            frame(0x42, 0, 7, b"x"),
            "alive",
            "PROTOCOL_ERROR",
        ),
        ("4.1 flags that a frame does not have", frame(PING, 0x16, 0, [7; 8]), "alive", ""),
        ("4.1 the reserved bit of a stream", frame(PING, 0, 1 << 31, [7; 8]), "alive", ""),
        (
            "4.2 data of 16384 bytes",
            bytes![post(1), frame(DATA, 1, 1, [0; 16384])],
            "1:200 alive",
            "1:200+CANCEL+STREAM_CLOSED alive",
        ),
        (
            "4.2 data of more than the largest frame",
            bytes![post(1), frame(DATA, 1, 1, vec![0; 65536])],
            "FRAME_SIZE_ERROR",
            "",
        ),
        (
            "4.2 a head of more than the largest frame",
            frame(HEADERS, WHOLE, 1, vec![0; 65536]),
            "FRAME_SIZE_ERROR",
            "",
        ),
        (
            "4.3 another frame within a head",
            bytes![first_part, frame(PING, 0, 0, [0; 8]), last],
            "PROTOCOL_ERROR",
            "",
        ),
        (
            "4.3 a priority within a head",
            bytes![first_part, frame(PRIORITY, 0, 1, [0; 5]), last],
            "PROTOCOL_ERROR",
            "",
        ),
        ("4.3 another head within a head", bytes![first_part, get(3), last], "PROTOCOL_ERROR", ""),
        (
            "4.3 CONTINUATION on another stream",
            bytes![first_part, frame(CONTINUATION, 4, 3, &second)],
            "PROTOCOL_ERROR",
            "",
        ),
        (
            "4.3 an unknown frame within a head",
            bytes![first_part, frame(0x42, 0, 1, b""), last],
            "PROTOCOL_ERROR",
            "",
        ),
        // ---- 5.1: states of streams
        ("5.1 idle: data", frame(DATA, END_STREAM, 1, b"x"), "PROTOCOL_ERROR", ""),
        ("5.1 idle: a reset", reset(1), "PROTOCOL_ERROR", ""),
        ("5.1 idle: a window", number(WINDOW_UPDATE, 1, 1), "PROTOCOL_ERROR", ""),
        (
            "5.1 idle: a continuation",
            frame(CONTINUATION, END_HEADERS, 1, b""),
            "PROTOCOL_ERROR",
            "",
        ),
        ("5.1 idle: a priority", bytes![frame(PRIORITY, 0, 5, [0; 5]), get(1)], "1:200 alive", ""),
        (
            "5.1 half closed: data",
            bytes![headers(1, WHOLE, &POST), frame(DATA, 1, 1, b"x")],
            "1:STREAM_CLOSED alive",
            "",
        ),
        (
            "5.1 half closed: a head",
            bytes![get(1), get(1)],
            "1:STREAM_CLOSED alive",
            "PROTOCOL_ERROR",
        ),
        ("5.1 half closed: a continuation", bytes![get(1), last], "PROTOCOL_ERROR", ""),
        (
            "5.1 half closed: a window",
            bytes![get(1), number(WINDOW_UPDATE, 1, 1)],
            "1:200 alive",
            "",
        ),
        (
            "5.1 half closed: a priority",
            bytes![get(1), frame(PRIORITY, 0, 1, [0; 5])],
            "1:200 alive",
            "",
        ),
        (
            "5.1 reset: data",
            bytes![post(1), reset(1), frame(DATA, 1, 1, b"x")],
            "1:STREAM_CLOSED alive",
            "",
        ),
        (
            "5.1 reset: a head",
            bytes![post(1), reset(1), headers(1, WHOLE, &[("a", "b")])],
            "STREAM_CLOSED",
            "",
        ),
        ("5.1 reset: another reset", bytes![post(1), reset(1), reset(1)], "alive", ""),
        (
            "5.1 reset: a window",
            bytes![post(1), reset(1), number(WINDOW_UPDATE, 1, 1)],
            "alive",
            "",
        ),
        (
            "5.1 closed: data",
            bytes![get(1), PAUSE, frame(DATA, 1, 1, b"x")],
            "1:200+STREAM_CLOSED alive",
            "",
        ),
        ("5.1 closed: a head", bytes![get(1), PAUSE, get(1)], "STREAM_CLOSED", ""),
        (
            "5.1 closed: a continuation",
            bytes![get(1), PAUSE, last],
            "PROTOCOL_ERROR",
            "STREAM_CLOSED",
        ),
        ("5.1 closed: a reset", bytes![get(1), PAUSE, reset(1)], "1:200 alive", ""),
        (
            "5.1 closed: a window",
            bytes![get(1), PAUSE, number(WINDOW_UPDATE, 1, 1)],
            "1:200 alive",
            "",
        ),
        (
            "5.1 closed: a priority",
            bytes![get(1), PAUSE, frame(PRIORITY, 0, 1, [0; 5])],
            "1:200 alive",
            "",
        ),
        ("5.1.1 an even stream", get(2), "PROTOCOL_ERROR", ""),
        (
            "5.1.1 a stream below one that was opened",
            bytes![get(5), PAUSE, get(3)],
            "STREAM_CLOSED",
            "",
        ),
        (
            "5.1.1 data for a stream that was skipped",
            bytes![get(5), frame(DATA, 1, 3, b"x")],
            "3:STREAM_CLOSED 5:200 alive",
            "",
        ),
        ("5.1.1 a stream with the highest number", get(0x7fff_ffff), "2147483647:200 alive", ""),
        (
            "5.1.2 more streams than allowed",
            bytes![(0..101).flat_map(|at| post(at * 2 + 1)).collect::<Vec<_>>()],
            "201:REFUSED_STREAM alive",
            "",
        ),
        // ---- 6.1 to 6.4
        ("6.1 data for the connection", frame(DATA, END_STREAM, 0, b"x"), "PROTOCOL_ERROR", ""),
        (
            "6.1 padding",
            bytes![post(1), frame(DATA, END_STREAM | PADDED, 1, b"\x02ab\0\0")],
            "1:200 alive",
            "FRAME_SIZE_ERROR",
        ),
        (
            "6.1 nothing but padding",
            bytes![post(1), frame(DATA, END_STREAM | PADDED, 1, b"\x01\0")],
            "1:200 alive",
            "FRAME_SIZE_ERROR",
        ),
        (
            "6.1 more padding than payload",
            bytes![post(1), frame(DATA, END_STREAM | PADDED, 1, b"\x05ab")],
            "PROTOCOL_ERROR",
            "",
        ),
        (
            "6.1 padding without a length",
            bytes![post(1), frame(DATA, END_STREAM | PADDED, 1, b"")],
            "FRAME_SIZE_ERROR",
            "",
        ),
        ("6.2 a head for the connection", get(0), "PROTOCOL_ERROR", ""),
        (
            "6.2 padding",
            frame(HEADERS, WHOLE | PADDED, 1, bytes![b"\x02", block(&GET), b"\0\0"]),
            "1:200 alive",
            "",
        ),
        (
            "6.2 more padding than payload",
            frame(HEADERS, WHOLE | PADDED, 1, bytes![b"\xff", block(&GET)]),
            "PROTOCOL_ERROR",
            "",
        ),
        (
            "6.2 a priority",
            frame(HEADERS, WHOLE | WITH_PRIORITY, 1, bytes![[0, 0, 0, 3, 9], block(&GET)]),
            "1:200 alive",
            "",
        ),
        (
            "6.2 priority and padding",
            frame(
                HEADERS,
                WHOLE | WITH_PRIORITY | PADDED,
                1,
                bytes![[1, 0, 0, 0, 3, 9], block(&GET), [0]],
            ),
            "1:200 alive",
            "",
        ),
        (
            "6.2 a priority that does not fit",
            frame(HEADERS, WHOLE | WITH_PRIORITY, 1, [0; 4]),
            "FRAME_SIZE_ERROR",
            "",
        ),
        ("6.3 a priority for the connection", frame(PRIORITY, 0, 0, [0; 5]), "PROTOCOL_ERROR", ""),
        (
            "6.3 a priority of a wrong size",
            bytes![post(1), frame(PRIORITY, 0, 1, [0; 4])],
            "FRAME_SIZE_ERROR",
            "",
        ),
        ("6.4 a reset of the connection", reset(0), "PROTOCOL_ERROR", ""),
        (
            "6.4 a reset of a wrong size",
            bytes![post(1), frame(RST_STREAM, 0, 1, [0; 3])],
            "FRAME_SIZE_ERROR",
            "",
        ),
        (
            "7 a reset for an unknown reason",
            bytes![post(1), number(RST_STREAM, 1, 0xff)],
            "alive",
            "",
        ),
        // ---- 6.5: settings
        ("6.5 settings of a stream", frame(SETTINGS, 0, 1, b""), "PROTOCOL_ERROR", ""),
        ("6.5 settings of a wrong size", frame(SETTINGS, 0, 0, [0; 3]), "FRAME_SIZE_ERROR", ""),
        (
            "6.5 an acknowledgement with settings",
            frame(SETTINGS, ACK, 0, [0; 6]),
            "FRAME_SIZE_ERROR",
            "",
        ),
        ("6.5.2 an invalid SETTINGS_ENABLE_PUSH", setting(2, 2), "PROTOCOL_ERROR", ""),
        (
            "6.5.2 an initial window that is too large",
            setting(4, 1 << 31),
            "FLOW_CONTROL_ERROR",
            "",
        ),
        ("6.5.2 frames that are too small", setting(5, 16383), "PROTOCOL_ERROR", ""),
        ("6.5.2 frames that are too large", setting(5, 1 << 24), "PROTOCOL_ERROR", ""),
        ("6.5.2 an unknown setting", bytes![setting(0xff, 1), get(1)], "1:200 alive", ""),
        // ---- 6.6 to 6.8
        (
            "6.6 a promise of a client",
            frame(PUSH_PROMISE, END_HEADERS, 1, [0, 0, 0, 2]),
            "PROTOCOL_ERROR",
            "",
        ),
        ("6.7 an unsolicited PING acknowledgement", frame(PING, ACK, 0, [9; 8]), "alive", ""),
        ("6.7 a PING of a stream", frame(PING, 0, 1, [0; 8]), "PROTOCOL_ERROR", ""),
        ("6.7 a PING of a wrong size", frame(PING, 0, 0, [0; 6]), "FRAME_SIZE_ERROR", ""),
        ("6.8 GOAWAY on a stream", frame(GOAWAY, 0, 1, [0; 8]), "PROTOCOL_ERROR", ""),
        ("6.8 GOAWAY of a wrong size", frame(GOAWAY, 0, 0, [0; 7]), "FRAME_SIZE_ERROR", ""),
        (
            "6.8 a client that sends GOAWAY still gets its responses",
            bytes![get(1), frame(GOAWAY, 0, 0, [0; 8])],
            "1:200 alive",
            "",
        ),
        // ---- 6.9: windows
        (
            "6.9 a zero window increment for the connection",
            number(WINDOW_UPDATE, 0, 0),
            "PROTOCOL_ERROR",
            "",
        ),
        (
            "6.9 a zero window increment for a stream",
            bytes![post(1), number(WINDOW_UPDATE, 1, 0)],
            "1:PROTOCOL_ERROR alive",
            "",
        ),
        (
            "6.9 a window of a wrong size",
            frame(WINDOW_UPDATE, 0, 0, [0; 3]),
            "FRAME_SIZE_ERROR",
            "",
        ),
        (
            "6.9.1 a window that is too large, of the connection",
            bytes![number(WINDOW_UPDATE, 0, 0x7fff_ffff), number(WINDOW_UPDATE, 0, 0x7fff_ffff)],
            "FLOW_CONTROL_ERROR",
            "",
        ),
        (
            "6.9.1 a window that is too large, of a stream",
            bytes![
                post(1),
                number(WINDOW_UPDATE, 1, 0x7fff_ffff),
                number(WINDOW_UPDATE, 1, 0x7fff_ffff)
            ],
            "1:FLOW_CONTROL_ERROR alive",
            "",
        ),
        (
            "6.9.2 the initial window counts for open streams",
            bytes![setting(4, 0), post(1), frame(DATA, 1, 1, b""), setting(4, 100)],
            "1:200 alive",
            "",
        ),
        (
            "6.9.2 a negative window",
            bytes![setting(4, 3), get(1), setting(4, 0), number(WINDOW_UPDATE, 1, 100)],
            "1:200 alive",
            "",
        ),
        (
            "6.9.2 the initial window makes one too large",
            bytes![post(1), number(WINDOW_UPDATE, 1, 0x7fff_0000), setting(4, 0x7fff_ffff)],
            "FLOW_CONTROL_ERROR",
            "alive",
        ),
        // ---- 6.10: CONTINUATION
        ("6.10 a head in two parts", bytes![first_part, last], "1:200 alive", ""),
        (
            "6.10 a head in many parts",
            bytes![
                frame(HEADERS, END_STREAM, 1, b""),
                block(&GET)
                    .chunks(9)
                    .flat_map(|it| frame(CONTINUATION, 0, 1, it))
                    .collect::<Vec<_>>(),
                frame(CONTINUATION, END_HEADERS, 1, b"")
            ],
            "1:200 alive",
            "FRAME_SIZE_ERROR",
        ),
        (
            "6.10 CONTINUATION on stream 0",
            frame(CONTINUATION, END_HEADERS, 0, b""),
            "PROTOCOL_ERROR",
            "",
        ),
        ("6.10 CONTINUATION after END_HEADERS", bytes![get(1), last], "PROTOCOL_ERROR", ""),
        (
            "6.10 CONTINUATION after DATA",
            bytes![post(1), frame(DATA, 0, 1, b"x"), last],
            "PROTOCOL_ERROR",
            "",
        ),
    ]
}
