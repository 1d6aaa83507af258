package example;

import java.io.IOException;
import java.time.Duration;
import java.util.List;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Prints payments as a member of the group audit, until it has read at least COUNT. */
public final class Audit {
    private Audit() {}

    public static void main(String[] args) throws IOException {
        if (args.length != 2) {
            System.err.println("usage: Audit CLIENT_PROPERTIES COUNT");
            System.exit(2);
        }
        int left = Integer.parseInt(args[1]);

        var settings = Settings.load(args[0]);
        settings.put("key.deserializer", StringDeserializer.class);
        settings.put("value.deserializer", AvroDeserializer.class);
        settings.put("specific.avro.reader", true);
        settings.put("specific.avro.value.type", Payment.class);
        settings.put("group.id", "audit");
        settings.put("group.protocol", "consumer");
        settings.put("auto.offset.reset", "earliest");
        settings.put("enable.auto.commit", false);
        try (var consumer = new KafkaConsumer<String, Payment>(settings)) {
            consumer.subscribe(List.of("payments"));
            while (left > 0) {
                var records = consumer.poll(Duration.ofSeconds(1));
                for (var record : records) {
                    Payment payment = record.value();
                    System.out.printf("%s paid %d cents in %s%n", record.key(), payment.getCents(), payment.getCurrency());
                }
                consumer.commitSync();
                left -= records.count();
            }
        }
    }
}
