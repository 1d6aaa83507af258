import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.*;
import java.util.stream.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/**
 * Kafka's own clients in transactions: Transactions ADDRESS TOPIC PARTITIONS FIRST_ID IDS SEED, until SIGTERM. What they do is said as
 * the events of src/history/mod.rs, each a line of JSON; how they are numbered is in src/chaos/killtransactions/mod.rs.
 */
public class Transactions {
    static final int INSTANCES_MAX = 100_000;
    static final int FIRST_READER = 1_500_000;
    static volatile boolean isOver;
    static String address, topic;
    static List<TopicPartition> places;

    public static void main(String[] arguments) throws Exception {
        address = arguments[0];
        topic = arguments[1];
        places = IntStream.range(0, Integer.parseInt(arguments[2])).mapToObj(n -> new TopicPartition(topic, n)).toList();
        int first = Integer.parseInt(arguments[3]), end = first + Integer.parseInt(arguments[4]);
        long seed = Long.parseLong(arguments[5]);
        // Whatever nobody expects ends the program: then it is not the signal that does.
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        List<Thread> threads = new ArrayList<>();
        for (int id = first; id < end; id++) {
            int own = id;
            threads.add(new Thread(() -> drive(own, new Random(seed * 31 + own))));
        }
        threads.add(new Thread(Transactions::read));
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            isOver = true;
            threads.forEach(Transactions::join);
        }));
        threads.forEach(Thread::start);
        threads.forEach(Transactions::join);
    }

    static void join(Thread thread) {
        try {
            thread.join();
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    static void say(String event, String fields) {
        // Lines of their own, whatever the log says meanwhile.
        byte[] line = ("\n{\"" + event + "\":{" + fields + "}}\n").getBytes(StandardCharsets.UTF_8);
        System.out.write(line, 0, line.length);
        System.out.flush();
    }

    static KafkaProducer<String, String> producer(int id) {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", address,
            "transactional.id", topic + "-" + id,
            "reconnect.backoff.max.ms", 100,
            "retry.backoff.max.ms", 100);
        KafkaProducer<String, String> producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
        producer.initTransactions();
        return producer;
    }

    static KafkaConsumer<String, String> consumer(String group) {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", address,
            "group.id", group,
            "enable.auto.commit", false,
            "auto.offset.reset", "earliest",
            "isolation.level", "read_committed",
            "reconnect.backoff.max.ms", 100,
            "max.poll.records", 20);
        KafkaConsumer<String, String> consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer());
        consumer.assign(places);
        return consumer;
    }

    /** What a poll gave, by partition, as fields of an event. */
    static List<String> polled(ConsumerRecords<String, String> records) {
        return records.partitions().stream().map(place -> {
            String values = records.records(place).stream()
                .map(record -> "[" + record.offset() + "," + record.value() + "]").collect(Collectors.joining(","));
            return "\"partition\":" + place.partition() + ",\"records\":[" + values + "]";
        }).toList();
    }

    static void read() {
        try (KafkaConsumer<String, String> consumer = consumer(topic + "-reader")) {
            while (!isOver) {
                for (String fields : polled(consumer.poll(Duration.ofMillis(100)))) {
                    say("Poll", "\"process\":" + FIRST_READER + "," + fields);
                }
            }
        }
    }

    /** Lives under one transactional id, producer after producer. */
    static void drive(int id, Random random) {
        int first = id * INSTANCES_MAX;
        for (int process = first; !isOver; process++) {
            try (KafkaProducer<String, String> producer = producer(id);
                 KafkaConsumer<String, String> consumer = consumer(topic + "-group-" + id)) {
                if (process > first) say("Fenced", "\"process\":" + (process - 1));
                new Instance(id, process, random, producer, consumer).live();
            }
        }
    }

    static class Instance {
        final int id, process;
        final Random random;
        final KafkaProducer<String, String> producer;
        final KafkaConsumer<String, String> consumer;
        /** Where the group stands. */
        final Map<TopicPartition, Long> committed = new HashMap<>();
        final List<String> operations = new ArrayList<>();
        long values;

        Instance(int id, int process, Random random, KafkaProducer<String, String> producer,
                KafkaConsumer<String, String> consumer) {
            this.id = id;
            this.process = process;
            this.random = random;
            this.producer = producer;
            this.consumer = consumer;
            Map<TopicPartition, OffsetAndMetadata> known = consumer.committed(Set.copyOf(places));
            for (TopicPartition place : places) {
                OffsetAndMetadata offset = known.get(place);
                committed.put(place, offset == null ? 0 : offset.offset());
            }
        }

        void live() {
            committed.forEach(consumer::seek);
            while (!isOver) {
                producer.beginTransaction();
                Map<TopicPartition, Long> position = operate();
                int plan = random.nextInt(100);
                // Another begins under the id, and this one does not know.
                if (plan < 5) {
                    producer(id).close();
                    say("Fenced", "\"process\":" + process);
                    close(commitFenced());
                    return;
                }
                if (plan < 15) {
                    producer.abortTransaction();
                    close("Aborted");
                    say("Reassigned", "\"process\":" + process);
                    committed.forEach(consumer::seek);
                } else {
                    // Without the flush, the producer's EndTxn request can overtake its records.
                    producer.flush();
                    producer.commitTransaction();
                    close("Committed");
                    committed.putAll(position);
                }
            }
        }

        String commitFenced() {
            try {
                producer.commitTransaction();
                return "Committed";
            } catch (KafkaException error) {
                return "Aborted";
            }
        }

        Map<TopicPartition, Long> operate() {
            Map<TopicPartition, OffsetAndMetadata> moved = new HashMap<>();
            for (int left = random.nextInt(4); left >= 0; left--) {
                if (left == 0 || random.nextBoolean()) {
                    int partition = random.nextInt(places.size());
                    String value = Long.toString(((long) process << 32) + ++values);
                    producer.send(new ProducerRecord<>(topic, partition, null, value));
                    operations.add("{\"Send\":{\"partition\":" + partition + ",\"value\":" + value + ",\"offset\":null}}");
                } else {
                    ConsumerRecords<String, String> records = consumer.poll(Duration.ofMillis(20));
                    polled(records).forEach(fields -> operations.add("{\"Poll\":{" + fields + "}}"));
                    records.partitions().forEach(place -> moved.put(place, new OffsetAndMetadata(consumer.position(place))));
                }
            }
            Map<TopicPartition, Long> position = new HashMap<>();
            moved.forEach((place, offset) -> {
                position.put(place, offset.offset());
                operations.add("{\"Move\":{\"group\":" + id + ",\"partition\":" + place.partition()
                    + ",\"from\":" + committed.get(place) + ",\"to\":" + offset.offset() + "}}");
            });
            if (!moved.isEmpty()) producer.sendOffsetsToTransaction(moved, consumer.groupMetadata());
            return position;
        }

        void close(String end) {
            say("Transaction", "\"process\":" + process + ",\"operations\":[" + String.join(",", operations) + "],\"end\":\"" + end + "\"");
            operations.clear();
        }
    }
}
