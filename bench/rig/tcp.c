#include "tcp.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <linux/if.h>
#include <linux/if_tun.h>
#include <linux/virtio_net.h>
#include <netinet/ip.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "rig.h"

enum { FIRST_CLIENT_PORT = 10000, CLIENT_PORTS = 16384, MSS = 1448, BATCH = 4096 };

/* A packet as the device takes and delivers it. */
struct __attribute__((packed)) packet {
    struct virtio_net_hdr offload;
    struct iphdr ip;
    struct tcphdr tcp;
    uint8_t options_and_data[1460];
};

uint64_t packets_from_proxy;

static int device;
/* Clients by their own port, and servers by the proxy's. */
static struct connection clients[CLIENT_PORTS], servers[65536];
static unsigned next_client;
static struct connection *ready[BATCH];
static size_t ready_count;
static struct packet queue[BATCH];
static size_t queue_length;

void tcp_create_device(const char *name)
{
    /* With NAPI, the proxy's receive path can run in a kernel thread whose time is known. */
    struct ifreq request = {.ifr_flags = IFF_TUN | IFF_NO_PI | IFF_VNET_HDR | IFF_NAPI};
    snprintf(request.ifr_name, sizeof request.ifr_name, "%s", name);
    device = open("/dev/net/tun", O_RDWR | O_NONBLOCK);
    if (device < 0 || ioctl(device, TUNSETIFF, &request) || ioctl(device, TUNSETOFFLOAD, TUN_F_CSUM))
        die("create a TUN device");
}

/* Sending */

static uint16_t ip_checksum(struct iphdr header)
{
    uint16_t words[sizeof header / 2];
    uint32_t sum = 0;
    memcpy(words, &header, sizeof header);
    for (size_t i = 0; i < sizeof header / 2; i++)
        sum += words[i];
    sum = (sum & 0xffff) + (sum >> 16);
    return ~(sum + (sum >> 16));
}

static void emit(struct connection *connection, uint8_t flags, const void *data, size_t length)
{
    if (queue_length == BATCH)
        fail("too many packets in one round");
    struct packet *packet = &queue[queue_length++];

    uint32_t options[] = {
        /* SACK permitted, or padding; then the timestamps. */
        htonl(flags & TH_SYN ? 0x0402080a : 0x0101080a),
        htonl(read_clock_ns(CLOCK_MONOTONIC) / 1000000),
        connection->timestamp_echo,
        /* Only with SYN: an MSS of 1460, and a window scale of 7. */
        htonl(0x020405b4),
        htonl(0x01030307),
    };
    size_t options_length = flags & TH_SYN ? 20 : 12;
    size_t tcp_length = sizeof packet->tcp + options_length;
    uint32_t address = connection->is_server ? SERVER_ADDRESS : CLIENT_ADDRESS;

    /* The kernel does not verify a checksum that is left to offloading. */
    packet->offload = (struct virtio_net_hdr){
        .flags = VIRTIO_NET_HDR_F_NEEDS_CSUM,
        .csum_start = sizeof packet->ip,
        .csum_offset = offsetof(struct tcphdr, th_sum),
    };
    packet->ip = (struct iphdr){
        .version = 4,
        .ihl = 5,
        .tot_len = htons(sizeof packet->ip + tcp_length + length),
        .frag_off = htons(IP_DF),
        .ttl = 64,
        .protocol = IPPROTO_TCP,
        .saddr = htonl(address),
        .daddr = htonl(address - 1),
    };
    packet->ip.check = ip_checksum(packet->ip);
    packet->tcp = (struct tcphdr){
        .th_sport = htons(connection->port),
        .th_dport = htons(connection->peer_port),
        .th_seq = htonl(connection->send_next),
        .th_ack = htonl(connection->receive_next),
        .th_off = tcp_length / 4,
        .th_flags = flags,
        .th_win = htons(65535),
    };
    memcpy(packet->options_and_data, options, options_length);
    memcpy(packet->options_and_data + options_length, data, length);
    connection->send_next += length + !!(flags & (TH_SYN | TH_FIN));
}

static void emit_flags(struct connection *connection, uint8_t flags)
{
    emit(connection, flags, "", 0);
}

static void open_connection(struct connection *slot, bool is_server, uint16_t port, uint16_t peer)
{
    free(slot->input);
    *slot = (struct connection){
        .is_server = is_server,
        .is_open = true,
        .is_ready = slot->is_ready,
        .port = port,
        .peer_port = peer,
        /* Rising sequence numbers let a connection replace one in TIME_WAIT. */
        .send_next = read_clock_ns(CLOCK_MONOTONIC) / 64,
    };
}

struct connection *tcp_connect(uint16_t port)
{
    unsigned index = next_client++ % CLIENT_PORTS;
    open_connection(&clients[index], false, FIRST_CLIENT_PORT + index, port);
    emit_flags(&clients[index], TH_SYN);
    return &clients[index];
}

void tcp_send(struct connection *connection, const void *data, size_t length)
{
    for (size_t sent = 0; sent < length; sent += MSS) {
        size_t rest = length - sent;
        emit(connection, TH_ACK | TH_PUSH, (const uint8_t *)data + sent, rest < MSS ? rest : MSS);
    }
}

void tcp_close(struct connection *connection)
{
    if (!connection->fin_sent)
        emit_flags(connection, TH_FIN | TH_ACK);
    connection->fin_sent = true;
    if (connection->fin_received)
        connection->is_open = false;
}

void tcp_flush(void)
{
    for (size_t i = 0; i < queue_length; i++)
        if (write(device, &queue[i], sizeof queue[i].offload + ntohs(queue[i].ip.tot_len)) < 0)
            die("write to the TUN device");
    queue_length = 0;
}

static void reset_each(struct connection *connections, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        if (!connections[i].is_open)
            continue;
        emit_flags(&connections[i], TH_RST | TH_ACK);
        tcp_flush();
    }
}

void tcp_reset_all(void)
{
    reset_each(clients, CLIENT_PORTS);
    reset_each(servers, sizeof servers / sizeof *servers);
}

/* Receiving */

static void mark_ready(struct connection *connection)
{
    if (!connection->is_ready)
        ready[ready_count++] = connection;
    connection->is_ready = true;
}

static void note_timestamp(struct connection *connection, const uint8_t *option, const uint8_t *end)
{
    for (; option < end && *option != TCPOPT_EOL; option += *option == TCPOPT_NOP ? 1 : option[1])
        if (*option == TCPOPT_TIMESTAMP)
            memcpy(&connection->timestamp_echo, option + 2, sizeof connection->timestamp_echo);
}

static void receive_data(struct connection *connection, const uint8_t *data, size_t length, bool fin)
{
    connection->receive_next += length + fin;
    if (length) {
        /* Linux acknowledges the first data of a connection at once. */
        if (!connection->has_seen_data && !fin)
            emit_flags(connection, TH_ACK);
        connection->has_seen_data = true;
        connection->input = realloc(connection->input, connection->input_length + length);
        if (!connection->input)
            die("realloc");
        memcpy(connection->input + connection->input_length, data, length);
        connection->input_length += length;
    }
    connection->fin_received |= fin;
    if (fin && connection->fin_sent) {
        emit_flags(connection, TH_ACK);
        connection->is_open = false;
    } else {
        mark_ready(connection);
    }
}

static void receive(const struct packet *packet)
{
    if (packet->ip.version != 4 || packet->ip.protocol != IPPROTO_TCP)
        return;
    packets_from_proxy++;

    bool is_server = ntohl(packet->ip.daddr) == SERVER_ADDRESS;
    uint16_t port = ntohs(packet->tcp.th_dport), peer_port = ntohs(packet->tcp.th_sport);
    uint32_t sequence = ntohl(packet->tcp.th_seq);
    uint8_t flags = packet->tcp.th_flags;
    size_t tcp_length = packet->tcp.th_off * 4;
    const uint8_t *data = packet->options_and_data + (tcp_length - sizeof packet->tcp);
    size_t length = ntohs(packet->ip.tot_len) - sizeof packet->ip - tcp_length;
    bool needs_ack = length || flags & (TH_SYN | TH_FIN);

    struct connection *connection =
        is_server ? &servers[peer_port] : &clients[(unsigned)(port - FIRST_CLIENT_PORT) % CLIENT_PORTS];
    if (is_server && flags & TH_SYN)
        open_connection(connection, true, port, peer_port);
    if (!connection->is_open || connection->peer_port != peer_port) {
        struct connection unknown = {
            .is_server = is_server,
            .port = port,
            .peer_port = peer_port,
            .send_next = ntohl(packet->tcp.th_ack),
            .receive_next = sequence + 1,
        };
        if (needs_ack && !(flags & TH_RST))
            emit_flags(&unknown, TH_RST | TH_ACK);
        return;
    }

    note_timestamp(connection, packet->options_and_data, data);
    if (flags & TH_RST) {
        connection->is_open = false;
        connection->was_reset = true;
        if (!connection->fin_sent)
            mark_ready(connection);
    } else if (flags & TH_SYN) {
        connection->receive_next = sequence + 1;
        emit_flags(connection, is_server ? TH_SYN | TH_ACK : TH_ACK);
        mark_ready(connection);
    } else if (needs_ack && sequence != connection->receive_next) {
        emit_flags(connection, TH_ACK);
    } else if (needs_ack) {
        receive_data(connection, data, length, flags & TH_FIN);
    }
}

void tcp_poll(void (*handle)(struct connection *))
{
    struct packet packet;
    for (int i = 0; i < BATCH && read(device, &packet, sizeof packet) > 0; i++)
        receive(&packet);
    for (size_t i = 0; i < ready_count; i++) {
        ready[i]->is_ready = false;
        handle(ready[i]);
    }
    ready_count = 0;
}

void tcp_consume(struct connection *connection, size_t length)
{
    connection->input_length -= length;
    if (connection->input_length)
        memmove(connection->input, connection->input + length, connection->input_length);
}
