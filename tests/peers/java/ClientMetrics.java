import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.CloseOptions;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Metric;
import org.apache.kafka.common.MetricName;
import org.apache.kafka.common.errors.OffsetMetadataTooLarge;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * ClientMetrics BOOTSTRAP: runs the traffic of clients/test_java_metrics.py, and prints "STAGE GROUP NAME VALUE" for
 * each metric after each stage.
 */
public class ClientMetrics {
    private static final long TIMESTAMP = 1_700_000_000_000L;
    private static final Duration POLL = Duration.ofMillis(100);
    private static String bootstrap;

    public static void main(String[] args) throws Exception {
        bootstrap = args[0];
        produce();
        produceWithoutResponse();
        consume();
        exceedQuotas();
        share();
    }

    private static void produce() throws InterruptedException {
        try (var producer = producer("shop", 60_000)) {
            send(producer, "pages", 500);
            producer.flush();
            for (int count = 1; count < 1000; count++) {
                send(producer, "pages", 500);
            }
            print("buffered", producer.metrics());
            producer.flush();
            // The sender thread frees a batch's buffer only after it has completed the batch.
            while (value(producer.metrics(), "buffer-available-bytes") < value(producer.metrics(), "buffer-total-bytes")) {
                Thread.sleep(10);
            }
            print("sent", producer.metrics());

            for (var topic : List.of("retried", "rejected")) {
                send(producer, topic, 500);
                producer.flush();
            }
            print("failed", producer.metrics());
        }
    }

    private static void produceWithoutResponse() throws InterruptedException {
        var producer = producer("waiting", 0);
        send(producer, "held", 500);
        while (value(producer.metrics(), "record-send-total") == 0 || value(producer.metrics(), "requests-in-flight") == 0) {
            Thread.sleep(10);
        }
        print("held", producer.metrics());
        producer.close(Duration.ZERO);
    }

    private static void consume() {
        try (var consumer = consumer("index")) {
            consumer.subscribe(List.of("pages"));
            print("new", consumer.metrics());
            int count = 0;
            while (count == 0) {
                count += consumer.poll(POLL).count();
            }
            print("polled", consumer.metrics());

            while (count < 1000) {
                count += consumer.poll(POLL).count();
            }
            consumer.poll(POLL);
            try {
                consumer.commitSync();
            } catch (OffsetMetadataTooLarge expected) {
                consumer.commitSync();
            }
            print("consumed", consumer.metrics());
        }
    }

    private static void exceedQuotas() throws Exception {
        var producer = producer("greedy", 0);
        send(producer, "large", 100_000);
        producer.flush();
        print("throttled", producer.metrics());
        producer.close(Duration.ZERO);

        var consumer = consumer("hungry");
        consumer.subscribe(List.of("large"));
        while (!(value(consumer.metrics(), "fetch-throttle-time-max") > 0)) {
            consumer.poll(POLL);
        }
        print("throttled", consumer.metrics());
        consumer.close(CloseOptions.timeout(Duration.ZERO));
    }

    private static void share() {
        var config = config("senders");
        config.put("group.id", "senders");
        var queue = new KafkaShareConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        queue.subscribe(List.of("pages"));
        print("new-queue", queue.metrics());
        do {
            queue.poll(POLL);
        } while (value(queue.metrics(), "connection-count") == 0);
        print("polled-queue", queue.metrics());
        queue.close(Duration.ZERO);
    }

    private static Map<String, Object> config(String clientId) {
        return new HashMap<>(Map.of("bootstrap.servers", bootstrap, "client.id", clientId, "enable.metrics.push", false));
    }

    private static KafkaProducer<byte[], byte[]> producer(String clientId, int lingerMs) {
        var config = config(clientId);
        config.putAll(Map.of("linger.ms", lingerMs, "batch.size", 1_000_000, "enable.idempotence", false));
        return new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private static KafkaConsumer<byte[], byte[]> consumer(String clientId) {
        var config = config(clientId);
        config.putAll(Map.of("group.id", clientId, "auto.offset.reset", "earliest"));
        config.putAll(Map.of("enable.auto.commit", false, "max.poll.records", 100));
        return new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    private static void send(KafkaProducer<byte[], byte[]> producer, String topic, int size) {
        producer.send(new ProducerRecord<>(topic, 0, TIMESTAMP, null, new byte[size]));
    }

    /** Returns whether a metric covers the whole client. The exception is records-lag, which is per partition. */
    private static boolean isReported(MetricName name) {
        return name.tags().size() == 1 || name.name().equals("records-lag");
    }

    private static double value(Map<MetricName, ? extends Metric> metrics, String name) {
        for (var entry : metrics.entrySet()) {
            if (isReported(entry.getKey()) && entry.getKey().name().equals(name)) {
                return (Double) entry.getValue().metricValue();
            }
        }
        throw new IllegalArgumentException(name);
    }

    private static void print(String stage, Map<MetricName, ? extends Metric> metrics) {
        metrics.forEach((name, metric) -> {
            if (isReported(name) && metric.metricValue() instanceof Number number) {
                System.out.println(stage + " " + name.group() + " " + name.name() + " " + number);
            }
        });
    }
}
