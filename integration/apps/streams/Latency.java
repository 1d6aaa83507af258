import java.time.Duration;
import java.util.*;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;

/**
 * How long a record takes through an exactly-once job that commits every 100 ms: Latency ADDRESS TOPIC SECONDS.
 *
 * The job copies TOPIC to TOPIC-done; both must be there. 200 records are sent each second, at moments that are random to the job's commits, and
 * what is committed is read. Prints the mean and the 99th percentile of the milliseconds from before the send to after the poll.
 */
public class Latency {
    /** From the first record that comes through: enough for the JVMs. */
    static final long WARM_UP_NS = 10_000_000_000L;
    static volatile boolean isDone;

    public static void main(String[] arguments) throws Exception {
        String address = arguments[0], topic = arguments[1];
        long measured = Long.parseLong(arguments[2]) * 1_000_000_000L;

        Properties job = new Properties();
        job.put("application.id", topic + "-job");
        job.put("bootstrap.servers", address);
        job.put("processing.guarantee", "exactly_once_v2");
        job.put("commit.interval.ms", 100);
        job.put("default.key.serde", Serdes.ByteArraySerde.class);
        job.put("default.value.serde", Serdes.LongSerde.class);
        var builder = new StreamsBuilder();
        builder.stream(topic).to(topic + "-done");
        var streams = new KafkaStreams(builder.build(), job);
        streams.start();

        Map<String, Object> clients = Map.of("bootstrap.servers", address, "linger.ms", 0);
        var producer = new KafkaProducer<>(clients, new ByteArraySerializer(), new LongSerializer());
        Thread sender = new Thread(() -> {
            var random = new Random(1);
            while (!isDone) {
                producer.send(new ProducerRecord<>(topic, System.nanoTime()));
                LockSupport.parkNanos((long) (random.nextDouble() * 10_000_000));
            }
        });
        sender.start();

        Map<String, Object> reader = Map.of("bootstrap.servers", address, "isolation.level", "read_committed", "auto.offset.reset", "earliest",
            "group.id", topic + "-reader");
        List<Double> took = new ArrayList<>();
        try (var consumer = new KafkaConsumer<>(reader, new ByteArrayDeserializer(), new LongDeserializer())) {
            consumer.subscribe(List.of(topic + "-done"));
            long first = 0;
            while (first == 0 || System.nanoTime() < first + WARM_UP_NS + measured) {
                for (var record : consumer.poll(Duration.ofMillis(100))) {
                    if (first == 0) first = System.nanoTime();
                    if (record.value() >= first + WARM_UP_NS) took.add((System.nanoTime() - record.value()) / 1e6);
                }
            }
        }
        isDone = true;
        sender.join();
        producer.close();
        streams.close();
        Collections.sort(took);
        double mean = took.stream().mapToDouble(Double::doubleValue).average().orElseThrow();
        System.out.printf(Locale.ROOT, "%.1f %.1f%n", mean, took.get(took.size() * 99 / 100));
    }
}
