// The load generator for capacity.py. It uses less CPU than a broker, so the broker is what saturates.
//
//     capacity_client TOPIC PRODUCERS BATCH_RECORDS IN_FLIGHT CONSUMERS SECONDS PORT...
//
// There is one PORT per partition: its leader's port on the loopback interface. Each producer repeatedly sends one
// prebuilt batch of 100-byte records to one partition, with acks=all and without idempotence. Each consumer follows one
// partition from its end. Prints "connected", and finally "RECORDS_ACKNOWLEDGED RECORDS_RECEIVED ELAPSED_SECONDS".
// Requires Linux and x86-64.
#include <arpa/inet.h>
#include <errno.h>
#include <netinet/tcp.h>
#include <nmmintrin.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { PRODUCE = 0, FETCH = 1, LIST_OFFSETS = 2 };
// Positions in a record batch. The length excludes itself and the base offset, and the CRC starts at the attributes.
enum { BATCH_LENGTH = 8, BATCH_EPOCH = 12, BATCH_ATTRIBUTES = 21, BATCH_COUNT = 57, BATCH_HEADER_SIZE = 61 };
enum { VALUE_SIZE = 100, MAX_RECORD_SIZE = 120, MAX_HEADERS_SIZE = 400, MAX_FETCH_SIZE = 1 << 20 };

typedef struct {
    int socket;
    int partition;
    bool is_consumer;
    // The next offset that a consumer expects.
    long offset;
    // A producer's buffer holds one copy of its request for each request in flight.
    uint8_t *request;
    long request_size;
    uint8_t *input;
    long input_size;
    long input_capacity;
} Client;

static const char *topic;
static long topic_length;
static long batch_records;
static long records_acknowledged;
static long records_received;

static void require(bool condition, const char *problem, long detail) {
    if (condition) return;
    fprintf(stderr, "capacity_client: %s %ld\n", problem, detail);
    exit(1);
}

static void *allocate(long size) {
    void *memory = calloc(size, 1);
    require(memory != nullptr, "could not allocate a buffer of size", size);
    return memory;
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

// Reads a big-endian integer of `size` bytes.
static long get_int(const uint8_t *bytes, int size) {
    unsigned long value = 0;
    for (int index = 0; index < size; index++) value = value << 8 | bytes[index];
    return value;
}

// Writes a big-endian integer of `size` bytes. Like each put function, it returns the position after its output.
static uint8_t *put_int(uint8_t *cursor, long value, int size) {
    while (size--) *cursor++ = value >> 8 * size;
    return cursor;
}

static uint8_t *put_varint(uint8_t *cursor, long value) {
    unsigned long zigzag = ((unsigned long)value << 1) ^ (value >> 63);
    for (; zigzag > 127; zigzag >>= 7) *cursor++ = zigzag | 128;
    *cursor++ = zigzag;
    return cursor;
}

// Leaves room for the request's size, which `finish_request` fills in.
static uint8_t *put_request_header(uint8_t *request, int api_key, int version) {
    uint8_t *cursor = put_int(request + 4, api_key, 2);
    cursor = put_int(cursor, version, 2);
    cursor = put_int(cursor, 0, 4);  // correlation id
    return put_int(cursor, 0, 2);    // empty client id
}

static void finish_request(Client *client, const uint8_t *end) {
    client->request_size = end - client->request;
    put_int(client->request, client->request_size - 4, 4);
}

// Writes the start of a list that contains one topic with one partition.
static uint8_t *put_topic_partition(uint8_t *cursor, int partition) {
    cursor = put_int(cursor, 1, 4);
    cursor = put_int(cursor, topic_length, 2);
    memcpy(cursor, topic, topic_length);
    cursor = put_int(cursor + topic_length, 1, 4);
    return put_int(cursor, partition, 4);
}

// Skips the same list in a response, and returns the position of the partition's error code.
static const uint8_t *skip_topic_partition(const uint8_t *cursor) {
    return cursor + 4 + 2 + topic_length + 4 + 4;
}

static uint8_t *put_record(uint8_t *cursor, long offset_delta) {
    // The attributes, the timestamp delta, the value and the number of headers are all zero.
    uint8_t record[MAX_RECORD_SIZE] = {0};
    uint8_t *end = put_varint(record + 2, offset_delta);
    end = put_varint(end, -1);  // null key
    end = put_varint(end, VALUE_SIZE) + VALUE_SIZE + 1;

    cursor = put_varint(cursor, end - record);
    memcpy(cursor, record, end - record);
    return cursor + (end - record);
}

static uint8_t *put_batch(uint8_t *batch) {
    long timestamp = time(nullptr) * 1000L;
    uint8_t *end = put_int(batch + BATCH_ATTRIBUTES, 0, 2);
    end = put_int(end, batch_records - 1, 4);  // last offset delta
    end = put_int(end, timestamp, 8);          // first timestamp
    end = put_int(end, timestamp, 8);          // maximum timestamp
    end = put_int(end, -1, 8);                 // producer id
    end = put_int(end, -1, 2);                 // producer epoch
    end = put_int(end, -1, 4);                 // base sequence
    end = put_int(end, batch_records, 4);
    for (long index = 0; index < batch_records; index++) end = put_record(end, index);

    uint32_t crc = ~0u;
    for (uint8_t *byte = batch + BATCH_ATTRIBUTES; byte < end; byte++) crc = _mm_crc32_u8(crc, *byte);

    uint8_t *cursor = put_int(batch + BATCH_LENGTH, end - batch - BATCH_EPOCH, 4);
    cursor = put_int(cursor, -1, 4);  // leader epoch
    cursor = put_int(cursor, 2, 1);   // magic
    put_int(cursor, ~crc, 4);
    return end;
}

static void send_requests(Client *client, long count) {
    long size = count * client->request_size;
    for (long sent = 0; sent < size;) {
        long written = write(client->socket, client->request + sent, size - sent);
        require(written > 0, "write failed with errno", errno);
        sent += written;
    }
}

static void receive(Client *client) {
    long size = read(client->socket, client->input + client->input_size, client->input_capacity - client->input_size);
    require(size >= 0, "read failed with errno", errno);
    require(size > 0, "the broker closed the connection for partition", client->partition);
    client->input_size += size;
}

static void build_produce_requests(Client *client, int copies) {
    client->request = allocate(copies * (MAX_HEADERS_SIZE + MAX_RECORD_SIZE * batch_records));
    uint8_t *cursor = put_request_header(client->request, PRODUCE, 7);
    cursor = put_int(cursor, -1, 2);     // null transactional id
    cursor = put_int(cursor, -1, 2);     // acks=all
    cursor = put_int(cursor, 30000, 4);  // timeout in ms
    cursor = put_topic_partition(cursor, client->partition);

    uint8_t *batch = cursor + 4;
    uint8_t *end = put_batch(batch);
    put_int(cursor, end - batch, 4);
    finish_request(client, end);

    for (int copy = 1; copy < copies; copy++) {
        memcpy(client->request + copy * client->request_size, client->request, client->request_size);
    }
}

static void seek_to_end(Client *client) {
    client->request = allocate(MAX_HEADERS_SIZE);
    uint8_t *cursor = put_request_header(client->request, LIST_OFFSETS, 1);
    cursor = put_int(cursor, -1, 4);  // replica id
    cursor = put_topic_partition(cursor, client->partition);
    cursor = put_int(cursor, -1, 8);  // the latest offset
    finish_request(client, cursor);
    send_requests(client, 1);

    // The response has a size and a correlation id, and ends with an error code, a timestamp and the offset.
    const uint8_t *error_code = skip_topic_partition(client->input + 4 + 4);
    const uint8_t *offset = error_code + 2 + 8;
    while (client->input + client->input_size < offset + 8) receive(client);
    require(get_int(error_code, 2) == 0, "ListOffsets failed with error code", get_int(error_code, 2));
    client->offset = get_int(offset, 8);
    client->input_size = 0;
}

static void send_fetch(Client *client) {
    uint8_t *cursor = put_request_header(client->request, FETCH, 4);
    cursor = put_int(cursor, -1, 4);        // replica id
    cursor = put_int(cursor, 500, 4);       // maximum wait in ms
    cursor = put_int(cursor, 1, 4);         // minimum bytes
    cursor = put_int(cursor, 50 << 20, 4);  // maximum bytes
    cursor = put_int(cursor, 0, 1);         // read uncommitted
    cursor = put_topic_partition(cursor, client->partition);
    cursor = put_int(cursor, client->offset, 8);
    cursor = put_int(cursor, MAX_FETCH_SIZE, 4);
    finish_request(client, cursor);
    send_requests(client, 1);
}

static void on_fetch_response(Client *client, const uint8_t *body, const uint8_t *end) {
    // The body starts with the throttle time.
    const uint8_t *error_code = skip_topic_partition(body + 4);
    require(get_int(error_code, 2) == 0, "Fetch failed with error code", get_int(error_code, 2));

    // Skip the high watermark, the last stable offset, the empty list of aborted transactions and the records' size.
    const uint8_t *batch = error_code + 2 + 8 + 8 + 4 + 4;
    while (batch + BATCH_HEADER_SIZE <= end) {
        const uint8_t *next_batch = batch + BATCH_EPOCH + get_int(batch + BATCH_LENGTH, 4);
        // A response may end with a partial batch.
        if (next_batch > end) break;

        require(get_int(batch, 8) == client->offset, "received the unexpected offset", get_int(batch, 8));
        long count = get_int(batch + BATCH_COUNT, 4);
        client->offset += count;
        records_received += count;
        batch = next_batch;
    }
}

static void on_produce_response(const uint8_t *body) {
    long error_code = get_int(skip_topic_partition(body), 2);
    require(error_code == 0, "Produce failed with error code", error_code);
    records_acknowledged += batch_records;
}

// Handles each complete response, and replaces it with a new request.
static void on_readable(Client *client) {
    receive(client);

    const uint8_t *response = client->input;
    const uint8_t *input_end = client->input + client->input_size;
    long responses = 0;
    while (response + 4 <= input_end) {
        const uint8_t *response_end = response + 4 + get_int(response, 4);
        if (response_end > input_end) break;

        // The body follows the size and the correlation id.
        if (client->is_consumer) {
            on_fetch_response(client, response + 8, response_end);
        } else {
            on_produce_response(response + 8);
        }
        response = response_end;
        responses++;
    }
    if (responses == 0) return;

    client->input_size = input_end - response;
    memmove(client->input, response, client->input_size);
    if (client->is_consumer) {
        send_fetch(client);
    } else {
        send_requests(client, responses);
    }
}

static void connect_client(Client *client, int port, int poller) {
    client->input_capacity = client->is_consumer ? 2 * MAX_FETCH_SIZE : 4096;
    client->input = allocate(client->input_capacity);

    int enabled = 1;
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    client->socket = socket(AF_INET, SOCK_STREAM, 0);
    require(client->socket >= 0, "socket failed with errno", errno);
    setsockopt(client->socket, IPPROTO_TCP, TCP_NODELAY, &enabled, sizeof enabled);
    require(connect(client->socket, (struct sockaddr *)&address, sizeof address) == 0, "could not reach port", port);

    struct epoll_event event = {.events = EPOLLIN, .data.ptr = client};
    require(epoll_ctl(poller, EPOLL_CTL_ADD, client->socket, &event) == 0, "could not poll socket", client->socket);
}

int main(int argc, char **argv) {
    require(argc >= 8, "expected at least 7 arguments, but got", argc - 1);
    topic = argv[1];
    topic_length = strlen(topic);
    int producers = atoi(argv[2]);
    batch_records = atoi(argv[3]);
    int in_flight = atoi(argv[4]);
    int consumers = atoi(argv[5]);
    double seconds = atof(argv[6]);
    char **ports = argv + 7;
    int partitions = argc - 7;

    int poller = epoll_create1(0);
    int client_count = consumers + producers;
    Client *clients = allocate(client_count * sizeof(Client));
    for (int index = 0; index < client_count; index++) {
        Client *client = &clients[index];
        client->partition = index % partitions;
        client->is_consumer = index < consumers;
        connect_client(client, atoi(ports[client->partition]), poller);
        if (client->is_consumer) {
            seek_to_end(client);
        } else {
            build_produce_requests(client, in_flight);
        }
    }

    // From here on, capacity.py counts the broker's CPU time.
    puts("connected");
    fflush(stdout);

    double start = now();
    for (int index = 0; index < consumers; index++) send_fetch(&clients[index]);
    for (int index = consumers; index < client_count; index++) send_requests(&clients[index], in_flight);
    while (now() - start < seconds) {
        struct epoll_event events[256];
        int count = epoll_wait(poller, events, 256, 100);
        for (int index = 0; index < count; index++) on_readable(events[index].data.ptr);
    }
    printf("%ld %ld %f\n", records_acknowledged, records_received, now() - start);
}
