import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * A share group member that runs a script of steps, and prints each step's result.
 *
 * <p>Arguments: bootstrap servers, topic, group, comma-separated {@code KEY=VALUE} configs, and the steps:
 * <ul>
 *   <li>{@code read=N}: polls until N records have arrived, and prints them with their delivery counts
 *   <li>{@code poll=MS}: polls once, and prints the records
 *   <li>{@code accept=VALUES}, {@code release=}, {@code reject=}, {@code renew=}: acknowledges records by value
 *   <li>{@code commit=}: sends the acknowledgements, and prints the result
 * </ul>
 */
public final class ShareMember {
    private static final Duration PATIENCE = Duration.ofSeconds(60);

    private final KafkaShareConsumer<String, String> consumer;
    private final Map<String, ConsumerRecord<String, String>> records = new LinkedHashMap<>();

    private ShareMember(KafkaShareConsumer<String, String> consumer) {
        this.consumer = consumer;
    }

    public static void main(String[] args) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", args[0]);
        settings.put("group.id", args[2]);
        for (String pair : args[3].split(",")) {
            settings.put(pair.substring(0, pair.indexOf('=')), pair.substring(pair.indexOf('=') + 1));
        }
        StringDeserializer text = new StringDeserializer();
        try (KafkaShareConsumer<String, String> consumer = new KafkaShareConsumer<>(settings, text, text)) {
            consumer.subscribe(List.of(args[1]));
            ShareMember member = new ShareMember(consumer);
            for (String step : Arrays.copyOfRange(args, 4, args.length)) {
                System.out.println(step + ": " + member.follow(step.split("=", 2)));
            }
        }
    }

    private Object follow(String[] step) {
        switch (step[0]) {
            case "read":
                List<String> all = new ArrayList<>();
                long deadline = System.nanoTime() + PATIENCE.toNanos();
                while (all.size() < Integer.parseInt(step[1]) && System.nanoTime() < deadline) {
                    all.addAll(poll(Duration.ofMillis(500)));
                }
                return all;
            case "poll":
                return poll(Duration.ofMillis(Long.parseLong(step[1])));
            case "commit":
                List<String> results = new ArrayList<>();
                consumer.commitSync().values()
                    .forEach(error -> results.add(error.map(cause -> cause.getClass().getSimpleName()).orElse("stored")));
                return results;
            default:
                AcknowledgeType type = AcknowledgeType.valueOf(step[0].toUpperCase(java.util.Locale.ROOT));
                for (String value : step[1].split(",")) {
                    consumer.acknowledge(records.get(value), type);
                }
                return type;
        }
    }

    private List<String> poll(Duration time) {
        List<String> found = new ArrayList<>();
        for (ConsumerRecord<String, String> record : consumer.poll(time)) {
            records.put(record.value(), record);
            found.add(record.value() + "x" + record.deliveryCount().orElse((short) 0));
        }
        return found;
    }
}
