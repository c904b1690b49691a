/* The floor for TCP and HTTP/1: the least work that forwards the messages of load.c.
 *
 *   relay PORT tcp|http
 *
 * It is not a proxy. It expects one whole message per read, and has no back-pressure or timeouts.
 * With `tcp`, each client has its own connection to the server. With `http`, it visits each header,
 * drops `Connection`, and keeps a pool of connections to the server.
 */
#define _GNU_SOURCE
#include <stdbool.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "sockets.h"

#define CONNECTION_CLOSE "connection: close\r\n"

enum { MAX_MESSAGE = 1024, MAX_EVENTS = 256, NO_PEER = -1 };

static struct connection {
    int peer;
    bool is_open, is_server, is_established, wants_close;
    /* A request that waits for the handshake with the server. */
    size_t held_length;
    char held[256];
} connections[MAX_SOCKETS];

/* Sends and closes run at the end of a round, in order. So no descriptor is reused within a round. */
static struct action {
    int fd, flags;
    const char *data; /* NULL closes the socket. */
    size_t length;
} actions[2 * MAX_SOCKETS];
static size_t action_count;
static char arena[MAX_SOCKETS * MAX_MESSAGE];
static size_t arena_used;

static bool is_http;
static int epoll;
static struct pool pool;

static void queue_send(int fd, const char *data, size_t length, int flags)
{
    actions[action_count++] = (struct action){fd, flags, memcpy(arena + arena_used, data, length), length};
    arena_used += length;
}

static void queue_close(int fd)
{
    if (connections[fd].is_open)
        actions[action_count++] = (struct action){.fd = fd};
    connections[fd].is_open = false;
}

static void run_actions(void)
{
    for (struct action *action = actions; action < actions + action_count; action++)
        if (action->data)
            send(action->fd, action->data, action->length, action->flags | MSG_NOSIGNAL);
        else
            close(action->fd);
    action_count = arena_used = 0;
}

static void watch(int fd, uint32_t events)
{
    struct epoll_event event = {.events = events | EPOLLIN | EPOLLRDHUP | EPOLLET, .data.fd = fd};
    epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &event);
}

static void initialize(int fd, bool is_server)
{
    struct connection *connection = &connections[fd];
    connection->peer = NO_PEER;
    connection->is_open = true;
    connection->is_server = is_server;
    connection->is_established = !is_server;
    connection->wants_close = false;
}

static void attach_server(int client)
{
    int server = pool_take(&pool);
    if (server < 0) {
        server = connect_to_server();
        initialize(server, true);
        watch(server, EPOLLOUT);
    }
    connections[client].peer = server;
    connections[server].peer = client;
}

/* Copies a message without its `Connection` header, and returns the new length. */
static size_t rewrite(char *output, const char *input, size_t length, struct connection *sender)
{
    const char *end = input + length, *newline;
    char *next = output;
    for (; (newline = memchr(input, '\n', end - input)) && newline - input > 1; input = newline + 1)
        if ((*input | 0x20) == 'c' && !strncasecmp(input, "connection: ", LENGTH("connection: ")))
            sender->wants_close = (input[LENGTH("connection: ")] | 0x20) == 'c';
        else
            next = mempcpy(next, input, newline + 1 - input);
    if (sender->is_server && connections[sender->peer].wants_close)
        next = mempcpy(next, CONNECTION_CLOSE, LENGTH(CONNECTION_CLOSE));
    return (char *)mempcpy(next, input, end - input) - output;
}

static void forward(int fd, const char *data, size_t length, bool is_last)
{
    struct connection *sender = &connections[fd];
    if (sender->peer == NO_PEER && sender->is_server)
        return;
    if (sender->peer == NO_PEER)
        attach_server(fd);
    int peer = sender->peer;
    struct connection *receiver = &connections[peer];

    char rewritten[MAX_MESSAGE + LENGTH(CONNECTION_CLOSE)];
    if (is_http) {
        length = rewrite(rewritten, data, length, sender);
        data = rewritten;
    }
    if (!receiver->is_established) {
        if (length > sizeof receiver->held)
            fail("the request is too long");
        memcpy(receiver->held, data, length);
        receiver->held_length = length;
        return;
    }
    /* With MSG_MORE, the FIN of the following close shares a packet with the data. */
    queue_send(peer, data, length, is_last || receiver->wants_close ? MSG_MORE : 0);
    if (is_http && sender->is_server) {
        sender->peer = receiver->peer = NO_PEER;
        pool_add(&pool, fd);
        if (receiver->wants_close)
            queue_close(peer);
    }
}

static void handle_event(int fd, uint32_t events)
{
    struct connection *connection = &connections[fd];
    if (!connection->is_open)
        return;
    if (!connection->is_established && !(events & EPOLLERR)) {
        connection->is_established = true;
        queue_send(fd, connection->held, connection->held_length, 0);
        return;
    }
    if (!(events & (EPOLLIN | EPOLLRDHUP | EPOLLERR)))
        return;

    char data[MAX_MESSAGE];
    ssize_t length = recv(fd, data, sizeof data, 0);
    bool has_ended = length == 0 || (length < 0 && errno != EAGAIN) || events & EPOLLRDHUP;
    if (length > 0)
        forward(fd, data, length, has_ended);
    if (!has_ended)
        return;
    if (connection->peer != NO_PEER)
        queue_close(connection->peer);
    else if (connection->is_server)
        pool_remove(&pool, fd);
    queue_close(fd);
}

static void accept_clients(int listener)
{
    for (int fd; (fd = accept_client(listener)) >= 0;) {
        initialize(fd, false);
        /* The request has usually arrived. If it is the only one, epoll need not know the socket. */
        handle_event(fd, EPOLLIN);
        if (connections[fd].is_open && !connections[fd].wants_close)
            watch(fd, 0);
    }
}

int main(int argc, char **argv)
{
    if (argc != 3)
        fail("usage: relay PORT tcp|http");
    is_http = !strcmp(argv[2], "http");
    int listener = listen_on(atoi(argv[1]));
    epoll = epoll_create1(0);
    watch(listener, 0);
    for (;;) {
        struct epoll_event events[MAX_EVENTS];
        int count = epoll_wait(epoll, events, MAX_EVENTS, -1);
        for (int i = 0; i < count; i++)
            if (events[i].data.fd == listener)
                accept_clients(listener);
            else
                handle_event(events[i].data.fd, events[i].events);
        run_actions();
    }
}
