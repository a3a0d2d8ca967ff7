import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** FewRetries BOOTSTRAP: sends a record with retries=3 to each topic named on stdin, and prints its offset. */
public class FewRetries {
    public static void main(String[] args) throws Exception {
        Map<String, Object> config = Map.of("bootstrap.servers", args[0], "enable.idempotence", true, "retries", 3);
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer())) {
            var topics = new Scanner(System.in);
            while (topics.hasNextLine()) {
                System.out.println(producer.send(new ProducerRecord<>(topics.nextLine(), "value")).get().offset());
            }
        }
    }
}
