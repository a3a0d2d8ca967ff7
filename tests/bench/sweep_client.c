// The librdkafka load generator for sweep.py: sweep_client BOOTSTRAP TOPIC PARTITIONS RECORD_BYTES
//
// For each line "RATE SECONDS" on stdin, it produces to random partitions, consumes every record, and prints
// "P50_MS P99_MS RECORDS ELAPSED_SECONDS". Latency starts at a record's scheduled send time, so a stalled producer counts.
// A producer that falls behind stops one second after the end of the window.
#if !__has_include(<librdkafka/rdkafka.h>)
#error "librdkafka's headers are missing: on Debian, install librdkafka-dev"
#endif
#include <librdkafka/rdkafka.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

static float *_Atomic latencies;
static atomic_long received;

static void require(int condition, const char *problem) {
    if (condition) return;
    fprintf(stderr, "sweep_client: %s\n", problem);
    _exit(1);
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static int compare_floats(const void *left, const void *right) {
    float difference = *(const float *)left - *(const float *)right;
    return (difference > 0) - (difference < 0);
}

static rd_kafka_t *create_client(rd_kafka_type_t type, const char *bootstrap) {
    char error[512];
    rd_kafka_conf_t *config = rd_kafka_conf_new();
    require(!rd_kafka_conf_set(config, "bootstrap.servers", bootstrap, error, sizeof error), error);
    if (type == RD_KAFKA_PRODUCER) {
        // This is the Java producer's default.
        require(!rd_kafka_conf_set(config, "enable.idempotence", "true", error, sizeof error), error);
    }

    rd_kafka_t *client = rd_kafka_new(type, config, error, sizeof error);
    require(client != nullptr, error);
    return client;
}

static void *consume(void *queue) {
    for (;;) {
        rd_kafka_message_t *message = rd_kafka_consume_queue(queue, 100);
        if (!message) continue;

        if (message->err) {
            fprintf(stderr, "sweep_client: %s\n", rd_kafka_message_errstr(message));
        } else {
            double scheduled;
            memcpy(&scheduled, message->payload, sizeof scheduled);
            latencies[received] = 1e3 * (now() - scheduled);
            received++;
        }
        rd_kafka_message_destroy(message);
    }
}

static void start_consumer(const char *bootstrap, const char *topic_name, int partitions) {
    rd_kafka_t *consumer = create_client(RD_KAFKA_CONSUMER, bootstrap);
    rd_kafka_topic_t *topic = rd_kafka_topic_new(consumer, topic_name, nullptr);
    rd_kafka_queue_t *queue = rd_kafka_queue_new(consumer);
    for (int partition = 0; partition < partitions; partition++) {
        require(!rd_kafka_consume_start_queue(topic, partition, 0, queue), "could not assign a partition");
    }

    pthread_t thread;
    require(!pthread_create(&thread, nullptr, consume, queue), "could not start the consumer thread");
}

static void report(long sent, double start) {
    double deadline = now() + 120;
    while (received < sent) {
        require(now() < deadline, "some records did not arrive within two minutes");
        usleep(1000);
    }
    double elapsed = now() - start;

    qsort(latencies, sent, sizeof(float), compare_floats);
    printf("%f %f %ld %f\n", latencies[sent / 2], latencies[sent * 99 / 100], sent, elapsed);
    fflush(stdout);
}

int main(int argc, char **argv) {
    require(argc == 5, "expected BOOTSTRAP TOPIC PARTITIONS RECORD_BYTES");
    int partitions = atoi(argv[3]);
    int size = atoi(argv[4]);
    char *value = calloc(size, 1);

    start_consumer(argv[1], argv[2], partitions);
    rd_kafka_topic_t *topic = rd_kafka_topic_new(create_client(RD_KAFKA_PRODUCER, argv[1]), argv[2], nullptr);

    long rate;
    long seconds;
    while (scanf("%ld %ld", &rate, &seconds) == 2) {
        latencies = realloc(latencies, rate * seconds * sizeof(float));
        require(value && latencies, "out of memory");
        received = 0;

        double start = now();
        long sent = 0;
        while (sent < rate * seconds && now() < start + seconds + 1) {
            double scheduled = start + (double)sent / rate;
            memcpy(value, &scheduled, sizeof scheduled);
            if (scheduled > now()) {
                usleep(500);
            } else if (rd_kafka_produce(topic, rand() % partitions, RD_KAFKA_MSG_F_COPY, value, size, nullptr, 0, nullptr)) {
                rd_kafka_resp_err_t error = rd_kafka_last_error();
                require(error == RD_KAFKA_RESP_ERR__QUEUE_FULL, rd_kafka_err2str(error));
                usleep(500);
            } else {
                sent++;
            }
        }
        report(sent, start);
    }
    _exit(0);
}
