/* The sockets of both relays, with the options that save packets. */
#pragma once

#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <sys/socket.h>

#include "rig.h"

/* The relays index their connections by file descriptor. */
enum { MAX_SOCKETS = 4096 };

static inline void set_tcp_option(int fd, int name, int value)
{
    if (setsockopt(fd, IPPROTO_TCP, name, &value, sizeof value))
        die("setsockopt");
}

static inline int new_socket(void)
{
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
    if (fd < 0 || fd >= MAX_SOCKETS)
        fail("too many sockets");
    set_tcp_option(fd, TCP_NODELAY, 1);
    return fd;
}

/* Accepted sockets inherit the options. */
static inline int listen_on(uint16_t port)
{
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    int fd = new_socket();
    if (bind(fd, (struct sockaddr *)&address, sizeof address) || listen(fd, 4096))
        die("listen");
    /* The response acknowledges the request. listen() resets this option, so it comes last. */
    set_tcp_option(fd, TCP_QUICKACK, 0);
    return fd;
}

/* Returns -1 when no client is waiting. */
static inline int accept_client(int listener)
{
    struct sockaddr_in address;
    int fd = accept4(listener, (struct sockaddr *)&address, &(socklen_t){sizeof address}, SOCK_NONBLOCK);
    if (fd >= MAX_SOCKETS)
        fail("too many sockets");
    return fd;
}

static inline int connect_to_server(void)
{
    struct sockaddr_in address = {
        .sin_family = AF_INET,
        .sin_port = htons(SERVER_PORT),
        .sin_addr = {htonl(SERVER_ADDRESS)},
    };
    int fd = new_socket();
    /* The request completes the handshake. */
    set_tcp_option(fd, TCP_QUICKACK, 0);
    if (connect(fd, (struct sockaddr *)&address, sizeof address) && errno != EINPROGRESS)
        die("connect");
    return fd;
}

/* Idle connections to the server. The newest is used first. */
struct pool {
    int count;
    int fds[MAX_SOCKETS];
};

static inline void pool_add(struct pool *pool, int fd)
{
    pool->fds[pool->count++] = fd;
}

/* Returns -1 when the pool is empty. */
static inline int pool_take(struct pool *pool)
{
    return pool->count ? pool->fds[--pool->count] : -1;
}

static inline void pool_remove(struct pool *pool, int fd)
{
    for (int i = 0; i < pool->count; i++)
        if (pool->fds[i] == fd)
            pool->fds[i] = pool->fds[--pool->count];
}
