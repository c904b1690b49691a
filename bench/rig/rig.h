/* What the programs of the rig share. bench/src/proxy/rig.rs builds and runs them. */
#pragma once

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

/* The proxy has the address before each of these, in the same /24. */
#define CLIENT_ADDRESS 0xc6336402u /* 198.51.100.2 */
#define SERVER_ADDRESS 0xcb007102u /* 203.0.113.2 */
#define SERVER_PORT 8000

/* The length of a string literal. */
#define LENGTH(literal) (sizeof(literal) - 1)

/* Exits with a message and the text for errno. */
static inline _Noreturn void die(const char *what)
{
    perror(what);
    exit(1);
}

/* Exits with a message. */
static inline _Noreturn void fail(const char *message)
{
    fprintf(stderr, "%s\n", message);
    exit(1);
}

static inline uint64_t read_clock_ns(clockid_t clock)
{
    struct timespec time;
    if (clock_gettime(clock, &time))
        die("clock_gettime");
    return time.tv_sec * 1000000000ull + time.tv_nsec;
}
