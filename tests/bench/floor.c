// The minimum cost of replication on Linux x86-64, with no work beyond moving the bytes. floor.py builds and runs it.
// floor FOLDER FOLLOWERS BATCH_BYTES GB LEADER_MIB FOLLOWER_MIB
// Each node receives a batch, computes its CRC, appends it, and keeps the given number of MiB in the page cache. Five
// batches are in flight. The leader sends from a memory map of its file, as a broker does: sendfile is no faster.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <nmmintrin.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

enum { STEP = 8 << 20, FLYING = 5 };
static long batch, batches;
static char *folder, *buffer;
static volatile unsigned long sum;

static void check(long ok, const char *what) { if (!ok) { perror(what); exit(1); } }
static void get(int fd, char *to, long n) { for (long k; n; to += k, n -= k) check((k = read(fd, to, n)) > 0, "read"); }
static void put(int fd, char *from, long n) { for (long k; n; from += k, n -= k) check((k = write(fd, from, n)) > 0, "write"); }
static double now(void) { struct timespec t; clock_gettime(CLOCK_MONOTONIC, &t); return t.tv_sec + t.tv_nsec / 1e9; }

static void connected(int ends[2]) {
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t size = sizeof at;
    int listener = socket(AF_INET, SOCK_STREAM, 0), on = 1;
    check(!bind(listener, (void *)&at, size) && !listen(listener, 1) && !getsockname(listener, (void *)&at, &size), "listen");
    check(!connect(ends[0] = socket(AF_INET, SOCK_STREAM, 0), (void *)&at, size), "connect");
    ends[1] = accept(listener, 0, 0);
    for (int i = 0; i < 2; i++) setsockopt(ends[i], IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
}

static void append(int file, long at, long kept) {
    unsigned long a = 0, b = 0, c = 0, *words = (void *)buffer, third = batch / 24;
    for (long i = 0; i < third; i++) a = _mm_crc32_u64(a, words[i]), b = _mm_crc32_u64(b, words[third + i]), c = _mm_crc32_u64(c, words[2 * third + i]);
    sum = a ^ b ^ c;
    put(file, buffer, batch);
    long end = (at + batch) / STEP * STEP;
    if (end <= at) return;
    sync_file_range(file, end - STEP, STEP, SYNC_FILE_RANGE_WRITE);
    if (end <= kept) return;
    sync_file_range(file, end - kept - STEP, STEP, SYNC_FILE_RANGE_WAIT_BEFORE);
    posix_fadvise(file, end - kept - STEP, STEP, POSIX_FADV_DONTNEED);
}

static void node(int from, int *to, int followers, long kept) {
    char ack[8], *map;
    int file = open(folder, O_TMPFILE | O_RDWR, 0600);
    check(file >= 0 && (map = mmap(0, batch * batches, PROT_READ, MAP_SHARED, file, 0)) != MAP_FAILED, "open");
    for (long n = 0; n < batches; n++) {
        long at = n * batch;
        get(from, buffer, batch);
        append(file, at, kept);
        for (int f = 0; f < followers; f++) put(to[f], map + at, batch);
        if (followers && at / STEP != (at + batch) / STEP) madvise(map + at / STEP * STEP, STEP, MADV_DONTNEED);
        for (int f = 0; f < followers; f++) get(to[f], ack, 8);
        put(from, ack, 8);
    }
    _exit(0);
}

int main(int count, char **args) {
    if (count != 7) return fputs("usage: floor FOLDER FOLLOWERS BATCH_BYTES GB LEADER_MIB FOLLOWER_MIB\n", stderr), 2;
    int followers = atoi(args[2]), to[8], ends[2], nodes[9];
    folder = args[1], batch = atol(args[3]), batches = atof(args[4]) * 1e9 / batch;
    memset(buffer = aligned_alloc(4096, (batch + 4095) / 4096 * 4096), 7, batch);
    for (int f = 0; f < followers; f++) { connected(ends); to[f] = ends[0]; if (!(nodes[f + 1] = fork())) node(ends[1], 0, 0, atol(args[6]) << 20); }
    connected(ends);
    if (!(nodes[0] = fork())) node(ends[1], to, followers, atol(args[5]) << 20);
    char ack[8];
    double start = now(), gb = batch * batches / 1e9, all = 0;
    for (long n = 0; n < batches + FLYING; n++) { if (n >= FLYING) get(ends[0], ack, 8); if (n < batches) put(ends[0], buffer, batch); }
    printf("%.0f MB/s; CPU s/GB, leader first:", gb * 1e3 / (now() - start));
    for (int n = 0; n <= followers; n++) {
        struct rusage used;
        wait4(nodes[n], 0, 0, &used);
        double cpu = (used.ru_utime.tv_sec + used.ru_stime.tv_sec + (used.ru_utime.tv_usec + used.ru_stime.tv_usec) / 1e6) / gb;
        printf(" %.2f", cpu), all += cpu;
    }
    printf("; all %.2f\n", all);
}
