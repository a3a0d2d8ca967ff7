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
 * A member of a share group that follows a script, and prints what it gets.
 *
 * <p>Arguments: bootstrap servers, topic, group, configs as {@code KEY=VALUE} by comma, and the steps:
 * <ul>
 *   <li>{@code read=N}: polls until N records have come, and prints them with the number of their delivery
 *   <li>{@code poll=MS}: polls once, and prints what came
 *   <li>{@code accept=VALUES}, {@code release=}, {@code reject=}, {@code renew=}: acknowledges records of the last poll
 *   <li>{@code commit=}: sends that, and prints the result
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
                    .forEach(error -> results.add(error.map(it -> it.getClass().getSimpleName()).orElse("stored")));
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
