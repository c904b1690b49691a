/* A minimal TCP in user space, behind a TUN device that plays the proxy's network card.
 *
 * It acknowledges as Linux does, so the proxy sees the usual packets. It has no windows and never
 * retransmits: a lost packet leaves a request unanswered, which fails the turn.
 */
#pragma once

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct connection {
    bool is_server;
    bool fin_received;
    bool was_reset;
    /* Received bytes that have not been consumed. */
    uint8_t *input;
    size_t input_length;
    /* For the application. */
    void *context;

    /* The rest is private. */
    bool is_open, is_ready, fin_sent, has_seen_data;
    uint16_t port, peer_port;
    uint32_t send_next, receive_next, timestamp_echo;
};

/* The number of packets that the proxy has sent. */
extern uint64_t packets_from_proxy;

void tcp_create_device(const char *name);

/* Connects to the proxy. The connection becomes ready when it is established. */
struct connection *tcp_connect(uint16_t port);
void tcp_send(struct connection *connection, const void *data, size_t length);
void tcp_consume(struct connection *connection, size_t length);
void tcp_close(struct connection *connection);

/* Takes all packets from the device, and then calls `handle` for each connection with news.
 * Connections to the server's address are accepted. */
void tcp_poll(void (*handle)(struct connection *));
/* Hands all queued packets to the device. */
void tcp_flush(void);
void tcp_reset_all(void);
