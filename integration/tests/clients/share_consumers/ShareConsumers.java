import java.time.Duration;
import java.util.*;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.*;

/** What applications do with share groups: ShareConsumers ADDRESS TOPIC GROUP. Ends with an exception where something is wrong. */
public class ShareConsumers {
    static String address, topic, group;
    static KafkaProducer<String, String> producer;

    static KafkaShareConsumer<String, String> consumer(String mode) {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", address,
            "group.id", group,
            "share.acknowledgement.mode", mode,
            "max.poll.records", 10);
        KafkaShareConsumer<String, String> consumer =
            new KafkaShareConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(topic));
        return consumer;
    }

    /** One batch for each, so that records can be shared. */
    static void produce(String prefix, int count) {
        for (int n = 0; n < count; n++) {
            producer.send(new ProducerRecord<>(topic, prefix + n));
            producer.flush();
        }
    }

    static void check(boolean holds, String what) {
        if (!holds) throw new AssertionError(what);
    }

    static final long LIMIT = 60_000;

    /** Polls until a record of this value comes; others are accepted. */
    static ConsumerRecord<String, String> until(KafkaShareConsumer<String, String> consumer, String value) {
        long end = System.currentTimeMillis() + LIMIT;
        while (System.currentTimeMillis() < end) {
            ConsumerRecord<String, String> found = null;
            for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(500))) {
                if (record.value().equals(value)) found = record;
                else consumer.acknowledge(record, AcknowledgeType.ACCEPT);
            }
            if (found != null) return found;
        }
        throw new AssertionError(value + " does not come");
    }

    public static void main(String[] arguments) throws Exception {
        address = arguments[0];
        topic = arguments[1];
        group = arguments[2];
        producer = new KafkaProducer<>(Map.of("bootstrap.servers", address), new StringSerializer(), new StringSerializer());
        try (Admin admin = Admin.create(Map.of("bootstrap.servers", address))) {
            admin.createTopics(List.of(new NewTopic(topic, 1, (short) 1))).all().get(30, TimeUnit.SECONDS);
            ConfigResource resource = new ConfigResource(ConfigResource.Type.GROUP, group);
            AlterConfigOp earliest =
                new AlterConfigOp(new ConfigEntry("share.auto.offset.reset", "earliest"), AlterConfigOp.OpType.SET);
            admin.incrementalAlterConfigs(Map.of(resource, List.of(earliest))).all().get(30, TimeUnit.SECONDS);
            produce("a", 100);

            // Two consumers share one partition, and each record goes to one of them.
            KafkaShareConsumer<String, String> first = consumer("explicit"), second = consumer("explicit");
            Map<KafkaShareConsumer<String, String>, Set<String>> got = Map.of(first, new HashSet<>(), second, new HashSet<>());
            long end = System.currentTimeMillis() + LIMIT;
            while (got.get(first).size() + got.get(second).size() < 100 && System.currentTimeMillis() < end) {
                got.forEach((consumer, values) -> {
                    // Who has much waits for the other.
                    if (values.size() >= 70) return;
                    for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(200))) {
                        check(values.add(record.value()), record.value() + " comes twice");
                        check(record.deliveryCount().orElse((short) 0) == 1, "its first delivery");
                        consumer.acknowledge(record, AcknowledgeType.ACCEPT);
                    }
                    consumer.commitSync().values().forEach(error -> check(error.isEmpty(), "commit: " + error));
                });
            }
            Set<String> all = new HashSet<>(got.get(first));
            all.addAll(got.get(second));
            check(all.size() == 100, all.size() + " of 100 records came");
            check(!got.get(first).isEmpty() && !got.get(second).isEmpty(), "one consumer had everything");
            System.out.println("shared " + got.get(first).size() + " " + got.get(second).size());
            second.close();

            // Released: it comes again. Rejected: it does not.
            produce("b", 2);
            ConsumerRecord<String, String> record = until(first, "b0");
            first.acknowledge(record, AcknowledgeType.RELEASE);
            first.commitSync();
            record = until(first, "b0");
            check(record.deliveryCount().orElse((short) 0) == 2, "its second delivery: " + record);
            first.acknowledge(record, AcknowledgeType.REJECT);
            first.commitSync();
            System.out.println("released");

            // Held for too long: another gets it.
            produce("c", 1);
            until(first, "c0");
            KafkaShareConsumer<String, String> third = consumer("explicit");
            record = until(third, "c0");
            check(record.deliveryCount().orElse((short) 0) == 2, "after the lock: " + record);
            third.acknowledge(record, AcknowledgeType.ACCEPT);
            third.commitSync();
            System.out.println("timed out");
            first.close();
            third.close();

            // Without a word of the application polls acknowledge what came before.
            produce("d", 3);
            KafkaShareConsumer<String, String> implicit = consumer("implicit");
            Set<String> values = new TreeSet<>();
            end = System.currentTimeMillis() + LIMIT;
            while (values.size() < 3 && System.currentTimeMillis() < end) {
                implicit.poll(Duration.ofMillis(500)).forEach(next -> values.add(next.value()));
            }
            check(values.equals(Set.of("d0", "d1", "d2")), "implicit: " + values);
            implicit.close();
            System.out.println("implicit");

            ShareGroupDescription description =
                admin.describeShareGroups(List.of(group)).all().get(30, TimeUnit.SECONDS).get(group);
            check(description.members().isEmpty(), "members that have closed: " + description);
            admin.deleteShareGroups(List.of(group)).all().get(30, TimeUnit.SECONDS);
            System.out.println("deleted");
        }
        producer.close();
    }
}
