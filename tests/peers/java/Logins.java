import java.io.Reader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;

/**
 * Writes and reads a record with each given properties file, and prints one outcome per line.
 *
 * <p>Each file configures both the producer and the consumer, and sets the extra key {@code topic}.
 */
public final class Logins {
    private static final int AT_ONCE = 4;
    private static final int SECONDS = 30;

    private Logins() {}

    public static void main(String[] files) throws Exception {
        ExecutorService pool = Executors.newFixedThreadPool(AT_ONCE);
        List<Future<String>> outcomes = new ArrayList<>();
        for (String file : files) {
            outcomes.add(pool.submit(() -> use(Path.of(file))));
        }
        for (Future<String> outcome : outcomes) {
            System.out.println(outcome.get());
        }
        pool.shutdown();
    }

    private static String use(Path file) throws Exception {
        Properties config = new Properties();
        try (Reader reader = Files.newBufferedReader(file)) {
            config.load(reader);
        }
        String topic = (String) config.remove("topic");
        String text = "org.apache.kafka.common.serialization.String";
        for (String side : List.of("key", "value")) {
            config.put(side + ".serializer", text + "Serializer");
            config.put(side + ".deserializer", text + "Deserializer");
        }
        try {
            try (KafkaProducer<String, String> producer = new KafkaProducer<>(config)) {
                producer.send(new ProducerRecord<>(topic, "x")).get(SECONDS, TimeUnit.SECONDS);
            }
            try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(config)) {
                consumer.subscribe(List.of(topic));
                long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(SECONDS);
                while (consumer.poll(Duration.ofMillis(100)).isEmpty()) {
                    if (System.nanoTime() > deadline) {
                        return "nothing read";
                    }
                }
            }
            return "written and read";
        } catch (ExecutionException error) {
            return error.getCause().getClass().getSimpleName();
        } catch (KafkaException error) {
            return error.getClass().getSimpleName();
        }
    }
}
