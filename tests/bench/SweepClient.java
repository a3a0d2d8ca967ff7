import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Arrays;
import java.util.Locale;
import java.util.Map;
import java.util.Random;
import java.util.Scanner;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The Java load generator for sweep.py. See sweep_client.c for its arguments, input and output. */
public class SweepClient {
    static final long SECOND = 1_000_000_000L;

    static volatile float[] latencies;
    static volatile int received;

    public static void main(String[] args) throws InterruptedException {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "auto.offset.reset", "earliest");
        String topic = args[1];
        int partitions = Integer.parseInt(args[2]);
        var value = ByteBuffer.allocate(Integer.parseInt(args[3]));

        var consumerThread = new Thread(() -> consume(config, topic, partitions));
        consumerThread.setDaemon(true);
        consumerThread.start();

        var producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        var random = new Random(1);
        var input = new Scanner(System.in);
        while (input.hasNext()) {
            int rate = input.nextInt();
            int seconds = input.nextInt();
            latencies = new float[rate * seconds];
            received = 0;

            long start = System.nanoTime();
            int sent = 0;
            while (sent < rate * seconds && System.nanoTime() - start < (seconds + 1) * SECOND) {
                long scheduled = start + sent * SECOND / rate;
                if (scheduled > System.nanoTime()) {
                    LockSupport.parkNanos(500_000);
                    continue;
                }
                value.putLong(0, scheduled);
                producer.send(new ProducerRecord<>(topic, random.nextInt(partitions), null, value.array()));
                sent++;
            }
            report(sent, start);
        }
    }

    static void consume(Map<String, Object> config, String topic, int partitions) {
        var consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(IntStream.range(0, partitions).mapToObj(index -> new TopicPartition(topic, index)).toList());
        while (true) {
            for (var record : consumer.poll(Duration.ofMillis(100))) {
                long scheduled = ByteBuffer.wrap(record.value()).getLong();
                latencies[received] = (System.nanoTime() - scheduled) / 1e6f;
                received++;
            }
        }
    }

    static void report(int sent, long start) throws InterruptedException {
        long deadline = System.nanoTime() + 120 * SECOND;
        while (received < sent) {
            if (System.nanoTime() > deadline) {
                throw new IllegalStateException("received only " + received + " of " + sent + " records");
            }
            Thread.sleep(1);
        }
        double elapsed = (System.nanoTime() - start) / 1e9;

        Arrays.sort(latencies, 0, sent);
        float p99 = latencies[(int) (sent * 99L / 100)];
        System.out.printf(Locale.ROOT, "%f %f %d %f%n", latencies[sent / 2], p99, sent, elapsed);
    }
}
