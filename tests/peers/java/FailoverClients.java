import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** FailoverClients BOOTSTRAP TOPIC:PARTITIONS...: the Java counterpart of tests/bench/failover_clients.py. */
public class FailoverClients {
    private static final Duration PACE = Duration.ofMillis(200);

    public static void main(String[] arguments) {
        String bootstrap = arguments[0];
        for (String argument : List.of(arguments).subList(1, arguments.length)) {
            String topic = argument.split(":")[0];
            int partitions = Integer.parseInt(argument.split(":")[1]);
            new Thread(() -> produce(bootstrap, topic, partitions)).start();
            new Thread(() -> consume(bootstrap, topic)).start();
        }
    }

    private static void report(String event, String topic, int partition, String value) {
        if (partition == 0) {
            System.out.println(event + " " + topic + " " + value);
        }
    }

    private static void produce(String bootstrap, String topic, int partitions) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap);
        var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        for (int number = 0; ; number++) {
            String value = "java-" + number;
            for (int partition = 0; partition < partitions; partition++) {
                report("sent", topic, partition, value);
                producer.send(new ProducerRecord<>(topic, partition, null, value), (metadata, error) -> {
                    if (error == null) {
                        report("acknowledged", topic, metadata.partition(), value);
                    } else {
                        System.err.println(error);
                    }
                });
            }
            LockSupport.parkNanos(PACE.toNanos());
        }
    }

    private static void consume(String bootstrap, String topic) {
        Map<String, Object> config = Map.of("bootstrap.servers", bootstrap, "group.id", "java-" + topic);
        var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        while (true) {
            for (var record : consumer.poll(Duration.ofSeconds(1))) {
                report("received", topic, record.partition(), record.value());
            }
        }
    }
}
