/* The parts of HTTP/2 framing (RFC 9113) that the rig uses. */
#pragma once

#include <arpa/inet.h>
#include <stdint.h>
#include <string.h>

#define PREFACE "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

enum { FRAME_HEADER = 9 };
enum { DATA = 0, HEADERS = 1, RST_STREAM = 3, SETTINGS = 4, GOAWAY = 7, WINDOW_UPDATE = 8 };
enum { END_STREAM = 1, ACK = 1, END_HEADERS = 4 };

/* `:status: 200` from HPACK's static table. */
enum { STATUS_200 = 0x88 };

struct frame {
    uint8_t type, flags;
    uint32_t stream;
    const void *payload;
    size_t length;
};

/* Decodes the header of a frame. The payload may be incomplete. */
static inline struct frame frame_decode(const uint8_t *bytes)
{
    uint32_t stream;
    memcpy(&stream, bytes + 5, sizeof stream);
    size_t length = bytes[0] << 16 | bytes[1] << 8 | bytes[2];
    return (struct frame){bytes[3], bytes[4], ntohl(stream), bytes + FRAME_HEADER, length};
}

/* Returns the number of bytes written. */
static inline size_t frame_encode(uint8_t *bytes, struct frame frame)
{
    uint32_t length_and_type = htonl(frame.length << 8 | frame.type), stream = htonl(frame.stream);
    memcpy(bytes, &length_and_type, 4);
    bytes[4] = frame.flags;
    memcpy(bytes + 5, &stream, 4);
    memcpy(bytes + FRAME_HEADER, frame.payload, frame.length);
    return FRAME_HEADER + frame.length;
}
