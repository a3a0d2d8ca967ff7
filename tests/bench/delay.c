// A loopback TCP proxy that adds latency. Usage: delay ROUND_TRIP_MICROSECONDS TARGET_PORT. Prints its own port.
// Unlike tests/support/link.py, it is fast enough not to limit a client.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

enum {
    MAX_CHUNKS = 256,
    CHUNK_BYTES = 256 << 10,
    // The bytes in flight per direction, as in a TCP window.
    WINDOW_BYTES = 4 << 20,
    MICROS_PER_SECOND = 1000000,
};

typedef struct {
    int source;
    int target;
} Direction;

typedef struct {
    long due_at;
    long size;
    char *data;
} Chunk;

static long one_way_micros;

static long now_micros(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * MICROS_PER_SECOND + time.tv_nsec / 1000;
}

// Copies one direction of a connection until it ends, and holds each chunk for the delay.
static void *forward(void *argument) {
    Direction *direction = argument;
    Chunk chunks[MAX_CHUNKS];
    long first = 0;
    long end = 0;
    long queued_bytes = 0;
    bool is_open = true;

    while (is_open || first < end) {
        long wait = first < end ? chunks[first % MAX_CHUNKS].due_at - now_micros() : MICROS_PER_SECOND;
        if (wait <= 0) {
            Chunk *chunk = &chunks[first++ % MAX_CHUNKS];
            is_open &= send(direction->target, chunk->data, chunk->size, MSG_NOSIGNAL) >= 0;
            queued_bytes -= chunk->size;
            free(chunk->data);
            continue;
        }

        bool may_read = is_open && end - first < MAX_CHUNKS && queued_bytes < WINDOW_BYTES;
        struct pollfd input = {.fd = may_read ? direction->source : -1, .events = POLLIN};
        struct timespec timeout = {wait / MICROS_PER_SECOND, wait % MICROS_PER_SECOND * 1000};
        if (ppoll(&input, 1, &timeout, nullptr) <= 0) continue;

        char *data = malloc(CHUNK_BYTES);
        long size = read(direction->source, data, CHUNK_BYTES);
        if (size > 0) {
            chunks[end++ % MAX_CHUNKS] = (Chunk){now_micros() + one_way_micros, size, data};
            queued_bytes += size;
        } else {
            is_open = false;
            free(data);
        }
    }

    shutdown(direction->target, SHUT_WR);
    free(direction);
    return nullptr;
}

static void start_forwarding(int source, int target) {
    setsockopt(target, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    Direction *direction = malloc(sizeof *direction);
    *direction = (Direction){source, target};

    pthread_t thread;
    pthread_create(&thread, nullptr, forward, direction);
    pthread_detach(thread);
}

int main(int argc, char **argv) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (argc != 3 || bind(listener, (struct sockaddr *)&address, sizeof address) || listen(listener, 100)) return 1;
    one_way_micros = atol(argv[1]) / 2;

    getsockname(listener, (struct sockaddr *)&address, &(socklen_t){sizeof address});
    printf("%d\n", ntohs(address.sin_port));
    fflush(stdout);

    address.sin_port = htons(atoi(argv[2]));
    for (;;) {
        int client = accept(listener, nullptr, nullptr);
        int broker = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(broker, (struct sockaddr *)&address, sizeof address)) {
            close(client);
            close(broker);
            continue;
        }
        start_forwarding(client, broker);
        start_forwarding(broker, client);
    }
}
