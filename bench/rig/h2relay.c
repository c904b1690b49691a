/* The floor for HTTP/2 with TLS in front and HTTP/1 behind.
 *
 *   h2relay PORT PEM-FILE
 *
 * It is not a proxy. It takes each HEADERS frame for the request of load.c without decoding it, has
 * no flow control, and expects whole records. OpenSSL only does the handshake. After that, records
 * are encrypted in place, and each client gets one record and one send per round.
 */
#define _GNU_SOURCE
#include <openssl/hmac.h>
#include <openssl/ssl.h>
#include <stdbool.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "http2.h"
#include "sockets.h"

#define REQUEST "GET /s HTTP/1.1\r\nhost: 198.51.100.1\r\nuser-agent: load\r\n\r\n"

/* TLS 1.3 records (RFC 8446, section 5.2). */
enum { RECORD_HEADER = 5, MAX_RECORD = 16384, TAG = 16, IV = 12, APPLICATION_DATA = 23 };
enum { MAX_EVENTS = 256 };

/* The protection of one direction. */
struct keys {
    EVP_CIPHER_CTX *cipher;
    uint8_t iv[IV];
    uint64_t sequence;
};

static struct connection {
    bool is_established;
    /* Clients. Servers have no `tls`. */
    SSL *tls;
    struct keys receiving, sending;
    uint8_t *record;
    size_t plaintext_length;
    /* Servers: the origin of the current request. */
    int client;
    uint32_t stream;
} connections[MAX_SOCKETS];

static int epoll;
static struct pool pool;
/* Clients that have frames to send in this round. */
static int unflushed[MAX_SOCKETS];
static size_t unflushed_count;

/* TLS */

/* Derives the traffic keys from a line of OpenSSL's key log (RFC 8446, section 7.3). */
static void derive_keys(const SSL *tls, const char *line)
{
    static const uint8_t key_label[] = "\0\x10\x09tls13 key\0\1", iv_label[] = "\0\x0c\x08tls13 iv\0\1";
    if (!strstr(line, "_TRAFFIC_SECRET_0 "))
        return;
    struct connection *client = SSL_get_app_data(tls);
    bool is_sending = !strncmp(line, "SERVER", LENGTH("SERVER"));
    struct keys *keys = is_sending ? &client->sending : &client->receiving;

    uint8_t key[32], iv[32], *secret = OPENSSL_hexstr2buf(strrchr(line, ' ') + 1, NULL);
    HMAC(EVP_sha256(), secret, 32, key_label, LENGTH(key_label), key, NULL);
    HMAC(EVP_sha256(), secret, 32, iv_label, LENGTH(iv_label), iv, NULL);
    OPENSSL_free(secret);
    keys->cipher = EVP_CIPHER_CTX_new();
    EVP_CipherInit_ex(keys->cipher, EVP_aes_128_gcm(), NULL, key, NULL, is_sending);
    memcpy(keys->iv, iv, IV);
}

static int select_h2(SSL *tls, const uint8_t **name, uint8_t *length, const uint8_t *offer,
                     unsigned offer_length, void *context)
{
    (void)tls, (void)offer, (void)offer_length, (void)context;
    *name = (const uint8_t *)"h2";
    *length = LENGTH("h2");
    return SSL_TLSEXT_ERR_OK;
}

static SSL_CTX *new_tls_context(const char *pem)
{
    SSL_CTX *context = SSL_CTX_new(TLS_server_method());
    if (SSL_CTX_use_certificate_chain_file(context, pem) != 1 ||
        SSL_CTX_use_PrivateKey_file(context, pem, SSL_FILETYPE_PEM) != 1)
        fail("cannot load the certificate");
    SSL_CTX_set_ciphersuites(context, "TLS_AES_128_GCM_SHA256");
    SSL_CTX_set_num_tickets(context, 0);
    SSL_CTX_set_keylog_callback(context, derive_keys);
    SSL_CTX_set_alpn_select_cb(context, select_h2, NULL);
    return context;
}

/* Encrypts or decrypts a record in place. `length` excludes the header and the tag. */
static void apply_keys(struct keys *keys, uint8_t *record, size_t length, bool encrypts)
{
    uint8_t nonce[IV], *content = record + RECORD_HEADER;
    int written;
    memcpy(nonce, keys->iv, IV);
    for (int i = 0; i < 8; i++)
        nonce[IV - 1 - i] ^= keys->sequence >> 8 * i;
    keys->sequence++;

    EVP_CipherInit_ex(keys->cipher, NULL, NULL, NULL, nonce, encrypts);
    EVP_CipherUpdate(keys->cipher, NULL, &written, record, RECORD_HEADER);
    EVP_CipherUpdate(keys->cipher, content, &written, content, length);
    if (!encrypts)
        EVP_CIPHER_CTX_ctrl(keys->cipher, EVP_CTRL_GCM_SET_TAG, TAG, content + length);
    if (!EVP_CipherFinal_ex(keys->cipher, content + length, &written))
        fail("a record has a wrong tag");
    if (encrypts)
        EVP_CIPHER_CTX_ctrl(keys->cipher, EVP_CTRL_GCM_GET_TAG, TAG, content + length);
}

/* Forwarding */

static void watch(int fd, uint32_t events)
{
    epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &(struct epoll_event){.events = events | EPOLLET, .data.fd = fd});
}

static void queue_frame(int fd, struct frame frame)
{
    struct connection *client = &connections[fd];
    if (!client->plaintext_length)
        unflushed[unflushed_count++] = fd;
    client->plaintext_length += frame_encode(client->record + RECORD_HEADER + client->plaintext_length, frame);
}

static void flush_frames(int fd)
{
    struct connection *client = &connections[fd];
    size_t length = client->plaintext_length;
    if (!length)
        return;
    client->record[RECORD_HEADER + length++] = APPLICATION_DATA;
    uint8_t header[RECORD_HEADER] = {APPLICATION_DATA, 3, 3, (length + TAG) >> 8, length + TAG};
    memcpy(client->record, header, RECORD_HEADER);
    apply_keys(&client->sending, client->record, length, true);
    send(fd, client->record, RECORD_HEADER + length + TAG, MSG_NOSIGNAL);
    client->plaintext_length = 0;
}

static void forward_request(int client, uint32_t stream)
{
    int server = pool_take(&pool);
    if (server >= 0) {
        send(server, REQUEST, LENGTH(REQUEST), MSG_NOSIGNAL);
    } else {
        server = connect_to_server();
        watch(server, EPOLLIN | EPOLLOUT);
    }
    connections[server].client = client;
    connections[server].stream = stream;
}

/* Returns the length of the records that followed the handshake, which replace the input. */
static size_t continue_handshake(int fd, uint8_t *input, size_t length)
{
    struct connection *client = &connections[fd];
    BIO_write(SSL_get_rbio(client->tls), input, length);
    client->is_established = SSL_do_handshake(client->tls) == 1;
    int flight = BIO_read(SSL_get_wbio(client->tls), input, MAX_RECORD);
    if (flight > 0)
        send(fd, input, flight, MSG_NOSIGNAL);
    if (!client->is_established)
        return 0;
    queue_frame(fd, (struct frame){SETTINGS, 0, 0, "", 0});
    int rest = BIO_read(SSL_get_rbio(client->tls), input, MAX_RECORD);
    return rest > 0 ? rest : 0;
}

static void receive_from_client(int fd, uint8_t *record, size_t length)
{
    if (!connections[fd].is_established)
        length = continue_handshake(fd, record, length);
    for (uint8_t *end = record + length; end - record > RECORD_HEADER;) {
        size_t content_length = (record[3] << 8 | record[4]) - TAG;
        uint8_t *next = record + RECORD_HEADER, *content_type = next + content_length - 1;
        if (next + content_length + TAG > end)
            fail("a record is incomplete");
        apply_keys(&connections[fd].receiving, record, content_length, false);
        if (*next == PREFACE[0])
            next += LENGTH(PREFACE);
        while (next < content_type) {
            struct frame frame = frame_decode(next);
            if (frame.type == HEADERS)
                forward_request(fd, frame.stream);
            next += FRAME_HEADER + frame.length;
        }
        record += RECORD_HEADER + content_length + TAG;
    }
}

/* Turns the headers into HPACK literals without indexing. */
static void receive_from_server(int fd, const char *response, size_t length)
{
    const char *end = response + length, *line = (const char *)memchr(response, '\n', length) + 1;
    uint8_t block[2048], *next = block;
    *next++ = STATUS_200;
    for (const char *line_end; (line_end = memchr(line, '\r', end - line)) > line; line = line_end + 2) {
        if (!strncasecmp(line, "connection:", LENGTH("connection:")))
            continue;
        const char *colon = memchr(line, ':', line_end - line), *value = colon + 2;
        *next++ = 0;
        *next++ = colon - line;
        while (line < colon)
            *next++ = *line++ | 0x20;
        *next++ = line_end - value;
        next = mempcpy(next, value, line_end - value);
    }
    const char *body = line + 2;
    struct connection *server = &connections[fd];
    if (connections[server->client].tls) {
        queue_frame(server->client, (struct frame){HEADERS, END_HEADERS, server->stream, block, next - block});
        queue_frame(server->client, (struct frame){DATA, END_STREAM, server->stream, body, end - body});
    }
    pool_add(&pool, fd);
}

static void close_connection(int fd)
{
    struct connection *connection = &connections[fd];
    pool_remove(&pool, fd);
    SSL_free(connection->tls);
    EVP_CIPHER_CTX_free(connection->receiving.cipher);
    EVP_CIPHER_CTX_free(connection->sending.cipher);
    free(connection->record);
    *connection = (struct connection){0};
    close(fd);
}

static void handle_event(int fd, uint32_t events)
{
    static uint8_t input[MAX_RECORD];
    struct connection *connection = &connections[fd];
    if (!connection->tls && !connection->is_established && !(events & EPOLLERR)) {
        connection->is_established = true;
        send(fd, REQUEST, LENGTH(REQUEST), MSG_NOSIGNAL);
        return;
    }
    if (!(events & (EPOLLIN | EPOLLERR)))
        return;
    ssize_t length = recv(fd, input, sizeof input, 0);
    if (length <= 0)
        close_connection(fd);
    else if (connection->tls)
        receive_from_client(fd, input, length);
    else
        receive_from_server(fd, (const char *)input, length);
}

static void accept_clients(int listener, SSL_CTX *tls_context)
{
    for (int fd; (fd = accept_client(listener)) >= 0;) {
        struct connection *client = &connections[fd];
        client->record = malloc(MAX_RECORD);
        client->tls = SSL_new(tls_context);
        SSL_set_app_data(client->tls, client);
        SSL_set_accept_state(client->tls);
        SSL_set_bio(client->tls, BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
        watch(fd, EPOLLIN);
    }
}

int main(int argc, char **argv)
{
    if (argc != 3)
        fail("usage: h2relay PORT PEM-FILE");
    SSL_CTX *tls_context = new_tls_context(argv[2]);
    int listener = listen_on(atoi(argv[1]));
    epoll = epoll_create1(0);
    watch(listener, EPOLLIN);
    for (;;) {
        struct epoll_event events[MAX_EVENTS];
        int count = epoll_wait(epoll, events, MAX_EVENTS, -1);
        for (int i = 0; i < count; i++)
            if (events[i].data.fd == listener)
                accept_clients(listener, tls_context);
            else
                handle_event(events[i].data.fd, events[i].events);
        while (unflushed_count)
            flush_frames(unflushed[--unflushed_count]);
    }
}
