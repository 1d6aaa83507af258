import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A producer and a group consumer that report each record: Probe TOPIC PARTITIONS [NAME=VALUE...].
 *
 * <p>integration/src/chaos/zones/probe.rs describes the output.
 */
public final class Probe {
    private static final long PERIOD_NS = 10_000_000L;

    private Probe() {}

    private static void report(String event, int partition, String number, long offset) {
        System.out.println(event + " " + System.nanoTime() + " " + partition + " " + number + " " + offset);
    }

    private static void consume(String topic, Map<String, Object> settings) {
        Map<String, Object> own = new HashMap<>(settings);
        own.put("group.id", topic);
        own.put("auto.offset.reset", "earliest");
        try (KafkaConsumer<String, String> consumer = new KafkaConsumer<>(own, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(topic));
            while (true) {
                for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofSeconds(1))) {
                    report("read", record.partition(), record.value(), record.offset());
                }
            }
        }
    }

    public static void main(String[] arguments) {
        String topic = arguments[0];
        int partitions = Integer.parseInt(arguments[1]);
        Map<String, Object> settings = new HashMap<>();
        for (String setting : List.of(arguments).subList(2, arguments.length)) {
            String[] parts = setting.split("=", 2);
            settings.put(parts[0], parts[1]);
        }
        new Thread(() -> consume(topic, settings)).start();
        try (KafkaProducer<String, String> producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (int count = 0; ; count++) {
                int partition = count % partitions;
                String number = Integer.toString(count);
                report("sent", partition, number, -1);
                producer.send(new ProducerRecord<>(topic, partition, null, number), (metadata, error) -> {
                    if (error == null) {
                        report("acknowledged", partition, number, metadata.offset());
                    }
                });
                LockSupport.parkNanos(PERIOD_NS);
            }
        }
    }
}
