// The minimal server for capacity.py: it receives a produce request, verifies the batch's CRC, appends the batch to the
// partition's file, and responds.
//
//     capacity_server DIRECTORY
//
// Prints its port on the loopback interface. It has one thread, and understands only the producers of
// capacity_client.c, with one request of less than 4 KiB in flight per connection. Requires Linux and x86-64.
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <nmmintrin.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <unistd.h>

// Positions in a request. Those after the topic's name exclude the length of the name.
enum { REQUEST_TOPIC_LENGTH = 27, REQUEST_PARTITION = 32, REQUEST_BATCH = 40 };
// Positions in a record batch. The CRC starts at the attributes.
enum { BATCH_CRC = 17, BATCH_ATTRIBUTES = 21, BATCH_HEADER_SIZE = 61 };
// The size of a version 7 response, excluding the topic's name.
enum { RESPONSE_SIZE = 52 };
enum { MAX_PARTITIONS = 1000 };

static void require(bool condition, const char *problem) {
    if (condition) return;
    fprintf(stderr, "capacity_server: %s\n", problem);
    exit(1);
}

static uint32_t get_uint32(const uint8_t *bytes) {
    return (uint32_t)bytes[0] << 24 | bytes[1] << 16 | bytes[2] << 8 | bytes[3];
}

static int partition_file(uint32_t partition) {
    static int files[MAX_PARTITIONS];
    require(partition < MAX_PARTITIONS, "too many partitions");
    if (files[partition] == 0) {
        char name[16];
        snprintf(name, sizeof name, "%u", partition);
        files[partition] = open(name, O_WRONLY | O_CREAT | O_APPEND, 0600);
        require(files[partition] > 0, "could not create a partition's file");
    }
    return files[partition];
}

static void serve_request(int connection) {
    uint8_t request[4096];
    long size = read(connection, request, sizeof request);
    if (size <= 0) {
        close(connection);
        return;
    }
    require(size > REQUEST_BATCH && get_uint32(request) == size - 4, "expected exactly one complete request");

    int topic_length = request[REQUEST_TOPIC_LENGTH];
    const uint8_t *batch = request + REQUEST_BATCH + topic_length;
    long batch_size = request + size - batch;
    require(batch_size >= BATCH_HEADER_SIZE, "a request contains no batch");

    uint32_t crc = ~0u;
    for (long index = BATCH_ATTRIBUTES; index < batch_size; index++) crc = _mm_crc32_u8(crc, batch[index]);
    require(~crc == get_uint32(batch + BATCH_CRC), "a batch has the wrong CRC");

    int file = partition_file(get_uint32(request + REQUEST_PARTITION + topic_length));
    require(write(file, batch, batch_size) == batch_size, "could not append a batch");

    // The client reads only the size and the error code, which is zero.
    uint8_t response[RESPONSE_SIZE + UINT8_MAX] = {0};
    int response_size = RESPONSE_SIZE + topic_length;
    response[2] = (response_size - 4) >> 8;
    response[3] = response_size - 4;
    if (write(connection, response, response_size) < 0) close(connection);
}

static void watch(int poller, int descriptor) {
    struct epoll_event event = {.events = EPOLLIN, .data.fd = descriptor};
    require(epoll_ctl(poller, EPOLL_CTL_ADD, descriptor, &event) == 0, "could not poll a socket");
}

// Listens on a free port, and prints it.
static int start_listener(void) {
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t address_size = sizeof address;
    require(bind(listener, (struct sockaddr *)&address, address_size) == 0, "could not bind a port");
    require(listen(listener, 2000) == 0, "could not listen");

    // Accepted connections inherit this option.
    int enabled = 1;
    setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &enabled, sizeof enabled);

    getsockname(listener, (struct sockaddr *)&address, &address_size);
    printf("%d\n", ntohs(address.sin_port));
    fflush(stdout);
    return listener;
}

int main(int argc, char **argv) {
    require(argc == 2 && chdir(argv[1]) == 0, "expected an existing DIRECTORY");
    // The client exits while it has requests in flight.
    signal(SIGPIPE, SIG_IGN);

    int listener = start_listener();
    int poller = epoll_create1(0);
    watch(poller, listener);
    for (;;) {
        struct epoll_event events[256];
        int count = epoll_wait(poller, events, 256, -1);
        for (int index = 0; index < count; index++) {
            if (events[index].data.fd == listener) {
                watch(poller, accept(listener, nullptr, nullptr));
            } else {
                serve_request(events[index].data.fd);
            }
        }
    }
}
