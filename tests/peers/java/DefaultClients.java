import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** DefaultClients BOOTSTRAP TOPIC: the Java counterpart of tests/support/default_clients.py. */
public class DefaultClients {
    public static void main(String[] arguments) throws InterruptedException {
        String bootstrap = arguments[0];
        String topic = arguments[1];
        new Thread(() -> consume(bootstrap, topic)).start();

        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap);
        var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        for (int number = 0; ; number++) {
            String value = "java-" + number;
            producer.send(
                new ProducerRecord<>(topic, value),
                (metadata, error) -> System.out.println(error == null ? "producer " + value : "failed " + error));
            Thread.sleep(200);
        }
    }

    private static void consume(String bootstrap, String topic) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", "java");
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        while (true) {
            consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println("consumer " + record.value()));
        }
    }
}
