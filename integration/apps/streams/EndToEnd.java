import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Publish and end-to-end latency of stock clients at a fixed rate: EndToEnd TOPIC RECORDS_PER_SECOND.
 *
 * For each bootstrap address on standard input, it sends keyed records of 1 KB for two seconds and
 * prints the p50 and p99 of both latencies in milliseconds, counted from when each record was due.
 */
public final class EndToEnd {
    private final KafkaProducer<byte[], byte[]> producer;
    private final KafkaConsumer<byte[], byte[]> consumer;
    private final String topic;

    private EndToEnd(String address, String topic) {
        Map<String, Object> config = Map.of("bootstrap.servers", address);
        this.topic = topic;
        producer = new KafkaProducer<>(config, new ByteArraySerializer(), new ByteArraySerializer());
        consumer = new KafkaConsumer<>(config, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        List<TopicPartition> partitions =
            consumer.partitionsFor(topic).stream().map(it -> new TopicPartition(topic, it.partition())).toList();
        consumer.assign(partitions);
        consumer.seekToBeginning(partitions);
    }

    private long[] consume(int count) {
        long[] latencies = new long[count];
        for (int received = 0; received < count; ) {
            for (ConsumerRecord<byte[], byte[]> record : consumer.poll(Duration.ofSeconds(1))) {
                latencies[received++] = System.nanoTime() - ByteBuffer.wrap(record.value()).getLong();
            }
        }
        return latencies;
    }

    private String run(int rate) {
        long[] published = new long[2 * rate];
        AtomicReference<Exception> failure = new AtomicReference<>();
        CompletableFuture<long[]> delivered = CompletableFuture.supplyAsync(() -> consume(published.length));
        long start = System.nanoTime() + 50_000_000L;
        for (int number = 0; number < published.length; number++) {
            int at = number;
            long due = start + at * 1_000_000_000L / rate;
            LockSupport.parkNanos(due - System.nanoTime());
            byte[] key = ByteBuffer.allocate(4).putInt(at).array();
            producer.send(new ProducerRecord<>(topic, key, ByteBuffer.allocate(1000).putLong(due).array()), (it, error) -> {
                published[at] = System.nanoTime() - due;
                failure.compareAndSet(null, error);
            });
        }
        producer.flush();
        if (failure.get() != null) {
            throw new IllegalStateException(failure.get());
        }
        return quantiles(published) + " " + quantiles(delivered.join());
    }

    private static String quantiles(long[] nanos) {
        Arrays.sort(nanos);
        return String.format(Locale.ROOT, "%.3f %.3f", nanos[nanos.length / 2] / 1e6, nanos[nanos.length * 99 / 100] / 1e6);
    }

    public static void main(String[] arguments) throws Exception {
        Map<String, EndToEnd> clients = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            EndToEnd client = clients.computeIfAbsent(line, address -> new EndToEnd(address, arguments[0]));
            System.out.println(client.run(Integer.parseInt(arguments[1])));
        }
    }
}
