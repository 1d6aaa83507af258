import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ApiException;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** One role of the load that README.md describes: Load API CLIENT ADDRESS --load PAUSE_MS ROLE... */
public final class Load implements Runnable {
    private static final int ABORT_INTERVAL = 5;

    private final Api api;
    private final String client;
    private final String address;
    private final long pauseMs;
    private final String role;
    /** The group id, and the transactional id. */
    private final String id;
    private long next = System.currentTimeMillis() * 1000;

    private Load(String[] arguments, String role) throws ReflectiveOperationException {
        this.api = (Api) Class.forName(arguments[0]).getDeclaredConstructor().newInstance();
        this.client = arguments[1];
        this.address = arguments[2];
        this.pauseMs = Long.parseLong(arguments[4]);
        this.role = role;
        this.id = client + "-" + role;
    }

    public static void main(String[] arguments) throws ReflectiveOperationException {
        for (String role : Arrays.asList(arguments).subList(5, arguments.length)) new Thread(new Load(arguments, role)).start();
    }

    @Override
    public void run() {
        while (true) {
            try {
                Thread.sleep(pauseMs);
                if (role.equals("producer")) produce();
                else if (role.equals("transform")) transform();
                else consume();
            } catch (Exception error) {
                report("fatal", error);
            }
        }
    }

    private void print(String event, String detail) {
        System.out.print(role + "\t" + event + "\t" + detail + "\n");
    }

    private void report(String severity, Throwable error) {
        Throwable cause = error;
        while (cause.getCause() != null) cause = cause.getCause();
        // Only the message tells the general exceptions apart.
        boolean isGeneral = cause.getClass() == KafkaException.class || !(cause instanceof KafkaException);
        String kind = cause.getClass().getSimpleName() + (isGeneral ? ": " + cause.getMessage() : "");
        String origin = cause instanceof ApiException || cause.getStackTrace().length == 0 ? "" : " at " + cause.getStackTrace()[0];
        print(severity, (kind + "\t" + error + origin).replace('\n', ' '));
    }

    private Properties config(String... pairs) {
        Properties all = new Properties();
        all.put("bootstrap.servers", address);
        for (int n = 0; n < pairs.length; n += 2) all.put(pairs[n], pairs[n + 1]);
        return all;
    }

    private KafkaProducer<byte[], byte[]> producer(String name, String value) {
        return new KafkaProducer<>(config(name, value), new ByteArraySerializer(), new ByteArraySerializer());
    }

    private KafkaConsumer<byte[], byte[]> member() {
        Properties all = config("group.id", id, "enable.auto.commit", "false", "auto.offset.reset", "earliest");
        if (role.equals("transform")) all.put("isolation.level", "read_committed");
        if (role.equals("consumer")) all.put("group.protocol", "consumer");
        else all.put("heartbeat.interval.ms", "300");
        KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(all, new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.subscribe(Collections.singletonList(client + "-input"));
        return consumer;
    }

    private void produce() throws InterruptedException, ExecutionException {
        try (KafkaProducer<byte[], byte[]> producer = producer("enable.idempotence", "true")) {
            while (true) {
                String value = Long.toString(next++);
                try {
                    producer.send(new ProducerRecord<>(client + "-input", value.getBytes(), value.getBytes())).get();
                    print("acked", value);
                } catch (ExecutionException error) {
                    if (!(error.getCause() instanceof RetriableException)) throw error;
                    report("error", error);
                }
                Thread.sleep(pauseMs);
            }
        }
    }

    private void consume() {
        try (KafkaConsumer<byte[], byte[]> consumer = member()) {
            while (true) {
                for (byte[] value : take(consumer, new HashMap<>())) print("consumed", new String(value));
                try {
                    consumer.commitSync();
                } catch (KafkaException error) {
                    report("error", error);
                }
            }
        }
    }

    /** Returns after a failed transaction, so that a new consumer resumes at the committed offsets. */
    private void transform() {
        try (KafkaProducer<byte[], byte[]> producer = producer("transactional.id", id)) {
            producer.initTransactions();
            try (KafkaConsumer<byte[], byte[]> consumer = member()) {
                Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
                for (int round = 1; ; round++) {
                    List<byte[]> values = take(consumer, offsets);
                    try {
                        if (round % ABORT_INTERVAL == 0) {
                            write(producer, consumer, Collections.singletonList("aborted".getBytes()), offsets);
                            producer.flush();
                            producer.abortTransaction();
                        }
                        write(producer, consumer, values, offsets);
                        producer.commitTransaction();
                        print("committed", Integer.toString(values.size()));
                    } catch (KafkaException error) {
                        if (!aborts(producer)) throw error;
                        report("error", error);
                        return;
                    }
                }
            }
        }
    }

    /** Waits for records, and advances the offsets past them. */
    private List<byte[]> take(KafkaConsumer<byte[], byte[]> consumer, Map<TopicPartition, OffsetAndMetadata> offsets) {
        List<byte[]> values = new ArrayList<>();
        while (values.isEmpty()) {
            for (ConsumerRecord<byte[], byte[]> record : api.poll(consumer, 1000)) {
                TopicPartition partition = new TopicPartition(record.topic(), record.partition());
                OffsetAndMetadata done = offsets.get(partition);
                // Without KIP-447, a rebalance can return to the offset before the last transaction.
                if (!api.fetchesStableOffsets() && done != null && record.offset() < done.offset()) continue;
                offsets.put(partition, new OffsetAndMetadata(record.offset() + 1));
                values.add(record.value());
            }
        }
        return values;
    }

    private void write(
        KafkaProducer<byte[], byte[]> producer, KafkaConsumer<byte[], byte[]> consumer, List<byte[]> values,
        Map<TopicPartition, OffsetAndMetadata> offsets) {
        producer.beginTransaction();
        for (byte[] value : values) producer.send(new ProducerRecord<>(client + "-output", value, value));
        api.sendOffsets(producer, offsets, consumer, id);
    }

    private static boolean aborts(KafkaProducer<byte[], byte[]> producer) {
        try {
            producer.abortTransaction();
            return true;
        } catch (KafkaException | IllegalStateException error) {
            return false;
        }
    }
}
