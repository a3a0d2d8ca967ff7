// A FUSE file system with one file, `disk`, that has the limits of a cloud volume. See cloud_volume.sh.
#define FUSE_USE_VERSION 31
#include <fcntl.h>
#include <fuse.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static const double LATENCY_SECONDS = 0.001;
static const double IOPS = 3000;
// A larger request counts as several operations.
static const size_t OPERATION_BYTES = 256 << 10;
// An idle volume saves up capacity for this long.
static const double BURST_SECONDS = 0.01;

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static double bytes_per_second;
static double busy_until;
static int backing_file;

static double maximum(double left, double right) { return left > right ? left : right; }

// Queues a request behind the earlier ones, and sleeps until it is complete.
static void wait_for_request(size_t size) {
    struct timespec clock;
    clock_gettime(CLOCK_MONOTONIC, &clock);
    double now = clock.tv_sec + clock.tv_nsec / 1e9;

    size_t operations = (size + OPERATION_BYTES - 1) / OPERATION_BYTES;
    double duration = maximum(size / bytes_per_second, operations / IOPS);

    pthread_mutex_lock(&lock);
    busy_until = maximum(busy_until, now - BURST_SECONDS) + duration;
    double completion = maximum(busy_until, now) + LATENCY_SECONDS;
    pthread_mutex_unlock(&lock);

    struct timespec deadline = {completion, (completion - (long)completion) * 1e9};
    clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &deadline, nullptr);
}

static int get_attributes(const char *path, struct stat *status, struct fuse_file_info *file) {
    fstat(backing_file, status);
    if (strcmp(path, "/") == 0) status->st_mode = S_IFDIR | 0700;
    return 0;
}

static int read_at(const char *path, char *buffer, size_t size, off_t offset, struct fuse_file_info *file) {
    wait_for_request(size);
    return pread(backing_file, buffer, size, offset);
}

static int write_at(const char *path, const char *buffer, size_t size, off_t offset, struct fuse_file_info *file) {
    wait_for_request(size);
    return pwrite(backing_file, buffer, size, offset);
}

int main(int count, char **arguments) {
    backing_file = open(getenv("BACKING_FILE"), O_RDWR);
    bytes_per_second = atof(getenv("MB_PER_SECOND")) * 1e6;

    struct fuse_operations operations = {.getattr = get_attributes, .read = read_at, .write = write_at};
    return fuse_main(count, arguments, &operations, nullptr);
}
