/* The clients and the servers of a proxy, on the user-space TCP of tcp.h.
 *
 *   load DEVICE keep-alive|close|h2 CONNECTIONS STREAMS
 *
 * It creates the TUN device and prints `ready`. Then it runs one turn for each line of input:
 *
 *   input    PORT MILLISECONDS PROXY-PID NAPI-PID
 *   output   REQUESTS CPU-NANOSECONDS PACKETS-SENT-BY-THE-PROXY
 *
 * A wrong or missing response ends the program with an error.
 *
 * The load, the device's NAPI thread and the proxy share one CPU under SCHED_FIFO, and run in
 * lockstep. The load hands over a batch of packets, lowers its priority until the others have
 * finished, and collects the result. So the proxy is saturated, and never pays for waking a peer.
 */
#define _GNU_SOURCE
#include <inttypes.h>
#include <openssl/ssl.h>
#include <sched.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "http2.h"
#include "rig.h"
#include "tcp.h"

/* The proxy has priority 2, and the NAPI thread 3. */
enum { PRIORITY_WAITING = 1, PRIORITY_WORKING = 4 };
enum { WARM_UP_REQUESTS = 2000, TIMEOUT_MS = 2000, LINGER_MS = 5, MAX_STREAMS = 64 };

#define BODY "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcde\n"
#define REQUEST(headers) "GET /s HTTP/1.1\r\nHost: 198.51.100.1\r\n" headers "\r\n"
#define RESPONSE(connection)                                                             \
    "HTTP/1.1 200 OK\r\nServer: nginx/1.22.1\r\nDate: Tue, 05 Jan 2027 12:00:00 GMT\r\n" \
    "Content-Type: text/plain\r\nContent-Length: 64\r\nConnection: " connection "\r\n\r\n" BODY

static enum { KEEP_ALIVE, CLOSE, HTTP2 } protocol;
static unsigned connections, streams;
static SSL_CTX *tls_context;

/* The state of a turn. */
static uint16_t proxy_port;
static uint64_t completed, in_flight;
static bool is_stopping;

static void send_text(struct connection *connection, const char *text)
{
    tcp_send(connection, text, strlen(text));
}

/* The length of the HTTP/1 head in the input, or 0 while it is incomplete. */
static size_t head_length(const struct connection *connection)
{
    if (!connection->input_length)
        return 0;
    const uint8_t *end = memmem(connection->input, connection->input_length, "\r\n\r\n", 4);
    return end ? end + 4 - connection->input : 0;
}

static void run_server(struct connection *connection)
{
    size_t length = head_length(connection);
    if (!length)
        return;
    bool closes = memmem(connection->input, length, ": close", LENGTH(": close"));
    tcp_consume(connection, length);
    send_text(connection, closes ? RESPONSE("close") : RESPONSE("keep-alive"));
    if (closes)
        tcp_close(connection);
}

/* HTTP/1 clients */

static void send_http1_request(struct connection *connection)
{
    send_text(connection, protocol == CLOSE ? REQUEST("Connection: close\r\n") : REQUEST(""));
    in_flight++;
}

static void run_http1_client(struct connection *connection)
{
    if (!connection->input_length) {
        if (connection->fin_received)
            fail("the proxy closed a connection without a response");
        send_http1_request(connection);
        return;
    }
    size_t head = head_length(connection);
    if (!head || connection->input_length < head + LENGTH(BODY))
        return;
    if (connection->input_length != head + LENGTH(BODY) ||
        memcmp(connection->input, "HTTP/1.1 200", LENGTH("HTTP/1.1 200")) ||
        memcmp(connection->input + head, BODY, LENGTH(BODY)))
        fail("wrong HTTP/1 response");
    tcp_consume(connection, connection->input_length);
    completed++;
    in_flight--;

    if (protocol == CLOSE)
        tcp_close(connection);
    if (is_stopping)
        return;
    if (protocol == CLOSE)
        tcp_connect(proxy_port);
    else
        send_http1_request(connection);
}

/* HTTP/2 clients */

struct http2_client {
    SSL *tls;
    uint32_t next_stream;
    unsigned open_streams;
    size_t plaintext_length;
    uint8_t plaintext[32768];
};

static struct http2_client *new_http2_client(void)
{
    struct http2_client *client = calloc(1, sizeof *client);
    if (!client)
        die("calloc");
    client->tls = SSL_new(tls_context);
    client->next_stream = 1;
    SSL_set_bio(client->tls, BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
    SSL_set_connect_state(client->tls);
    return client;
}

static void send_preface(struct http2_client *client)
{
    uint8_t bytes[64] = PREFACE;
    size_t length = LENGTH(PREFACE);
    length += frame_encode(bytes + length, (struct frame){SETTINGS, 0, 0, "", 0});
    /* The connection's window then lasts for the whole turn. */
    length += frame_encode(bytes + length, (struct frame){WINDOW_UPDATE, 0, 0, "\x70\0\0\0", 4});
    SSL_write(client->tls, bytes, length);
}

/* Fills all free streams, with one TLS record. */
static void send_http2_requests(struct http2_client *client)
{
    /* GET, https, /s, :authority and user-agent. The first request adds the last two to HPACK's table. */
    static const char first[] = "\x82\x87\x04\x02/s" "\x41\x0c" "198.51.100.1" "\x7a\x04" "load";
    static const char later[] = "\x82\x87\x04\x02/s" "\xbf" "\xbe";
    uint8_t bytes[MAX_STREAMS * (FRAME_HEADER + sizeof first)];
    size_t length = 0;
    for (; client->open_streams < streams; client->open_streams++) {
        bool is_first = client->next_stream == 1;
        struct frame frame = {HEADERS, END_STREAM | END_HEADERS, client->next_stream,
                              is_first ? first : later, is_first ? LENGTH(first) : LENGTH(later)};
        length += frame_encode(bytes + length, frame);
        client->next_stream += 2;
        in_flight++;
    }
    if (length)
        SSL_write(client->tls, bytes, length);
}

static void handle_frame(struct http2_client *client, struct frame frame)
{
    uint8_t ack[FRAME_HEADER];
    switch (frame.type) {
    case SETTINGS:
        if (!(frame.flags & ACK))
            SSL_write(client->tls, ack, frame_encode(ack, (struct frame){SETTINGS, ACK, 0, "", 0}));
        break;
    case HEADERS:
        /* A table size update may precede the status. */
        if (frame.flags & END_STREAM || !memchr(frame.payload, STATUS_200, 5))
            fail("wrong HTTP/2 response head");
        break;
    case DATA:
        if (frame.length && (frame.length != LENGTH(BODY) || memcmp(frame.payload, BODY, frame.length)))
            fail("wrong HTTP/2 response body");
        if (frame.flags & END_STREAM) {
            client->open_streams--;
            completed++;
            in_flight--;
        }
        break;
    case RST_STREAM:
    case GOAWAY:
        fail("the proxy ended an HTTP/2 stream or connection");
    }
}

static void receive_frames(struct http2_client *client)
{
    while (BIO_pending(SSL_get_rbio(client->tls))) {
        int received = SSL_read(client->tls, client->plaintext + client->plaintext_length,
                                sizeof client->plaintext - client->plaintext_length);
        if (received <= 0)
            return;
        const uint8_t *next = client->plaintext;
        size_t rest = client->plaintext_length + received;
        while (rest >= FRAME_HEADER) {
            struct frame frame = frame_decode(next);
            if (rest < FRAME_HEADER + frame.length)
                break;
            handle_frame(client, frame);
            next += FRAME_HEADER + frame.length;
            rest -= FRAME_HEADER + frame.length;
        }
        memmove(client->plaintext, next, rest);
        client->plaintext_length = rest;
    }
}

static void run_http2_client(struct connection *connection)
{
    if (!connection->context)
        connection->context = new_http2_client();
    struct http2_client *client = connection->context;
    BIO_write(SSL_get_rbio(client->tls), connection->input, connection->input_length);
    tcp_consume(connection, connection->input_length);

    if (!SSL_is_init_finished(client->tls) && SSL_do_handshake(client->tls) == 1)
        send_preface(client);
    if (SSL_is_init_finished(client->tls)) {
        receive_frames(client);
        if (!is_stopping)
            send_http2_requests(client);
    }

    uint8_t records[16384];
    for (int length; (length = BIO_read(SSL_get_wbio(client->tls), records, sizeof records)) > 0;)
        tcp_send(connection, records, length);
}

/* Turns */

static void handle_connection(struct connection *connection)
{
    if (connection->was_reset) {
        if (!connection->is_server)
            fail("the proxy reset a client's connection");
        return;
    }
    if (connection->is_server)
        run_server(connection);
    else if (protocol == HTTP2)
        run_http2_client(connection);
    else
        run_http1_client(connection);
    if (connection->fin_received)
        tcp_close(connection);
}

static void set_priority(int priority)
{
    if (sched_setscheduler(0, SCHED_FIFO, &(struct sched_param){.sched_priority = priority}))
        die("set a real-time priority");
}

static void run_round(void)
{
    tcp_flush();
    set_priority(PRIORITY_WAITING);
    set_priority(PRIORITY_WORKING);
    tcp_poll(handle_connection);
}

static uint64_t now_ms(void)
{
    return read_clock_ns(CLOCK_MONOTONIC) / 1000000;
}

static void run_for(unsigned milliseconds)
{
    for (uint64_t end = now_ms() + milliseconds; now_ms() < end;)
        run_round();
}

static bool is_warm(void)
{
    return completed >= WARM_UP_REQUESTS;
}

static bool is_drained(void)
{
    return !in_flight;
}

static void run_until(bool (*is_done)(void))
{
    for (uint64_t end = now_ms() + TIMEOUT_MS; !is_done(); run_round())
        if (now_ms() > end)
            fail("timed out waiting for responses");
}

static uint64_t cpu_time_ns(pid_t pid)
{
    clockid_t clock;
    if (clock_getcpuclockid(pid, &clock))
        fail("a measured process has exited");
    return read_clock_ns(clock);
}

static void run_turn(unsigned milliseconds, pid_t proxy, pid_t napi)
{
    for (unsigned i = 0; i < connections; i++)
        tcp_connect(proxy_port);
    run_until(is_warm);

    completed = packets_from_proxy = 0;
    uint64_t cpu_before = cpu_time_ns(proxy) + cpu_time_ns(napi);
    run_for(milliseconds);
    uint64_t cpu = cpu_time_ns(proxy) + cpu_time_ns(napi) - cpu_before;
    uint64_t requests = completed, packets = packets_from_proxy;

    is_stopping = true;
    run_until(is_drained);
    run_for(LINGER_MS);
    tcp_reset_all();
    printf("%" PRIu64 " %" PRIu64 " %" PRIu64 "\n", requests, cpu, packets);
}

int main(int argc, char **argv)
{
    if (argc != 5 || atoi(argv[4]) > MAX_STREAMS)
        fail("usage: load DEVICE keep-alive|close|h2 CONNECTIONS STREAMS");
    protocol = !strcmp(argv[2], "h2") ? HTTP2 : !strcmp(argv[2], "close") ? CLOSE : KEEP_ALIVE;
    connections = atoi(argv[3]);
    streams = atoi(argv[4]);

    tls_context = SSL_CTX_new(TLS_client_method());
    SSL_CTX_set_alpn_protos(tls_context, (const uint8_t *)"\2h2", 3);
    SSL_CTX_set_ciphersuites(tls_context, "TLS_AES_128_GCM_SHA256");
    tcp_create_device(argv[1]);
    set_priority(PRIORITY_WORKING);
    setlinebuf(stdout);
    puts("ready");

    unsigned milliseconds;
    pid_t proxy, napi;
    while (scanf("%" SCNu16 " %u %d %d", &proxy_port, &milliseconds, &proxy, &napi) == 4) {
        /* Each turn has a process of its own, and so starts without connections. */
        pid_t child = fork();
        if (child == 0) {
            prctl(PR_SET_PDEATHSIG, SIGKILL);
            run_turn(milliseconds, proxy, napi);
            _exit(0);
        }
        int status;
        if (child < 0 || waitpid(child, &status, 0) < 0 || status)
            return 1;
    }
}
