import java.io.*;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.serialization.*;

/** The features of features.tsv for the Java client: Compat API CLIENT ADDRESS [FEATURE...] */
public class Compat {
    static final long FEATURE_S = 60;
    static final long PATIENCE_S = 30;
    static final List<String> FEATURES = Arrays.asList(
        "create-topic", "produce-none", "produce-gzip", "produce-snappy", "produce-lz4", "produce-zstd", "idempotence", "transactions",
        "transaction-offsets", "transaction-fencing", "seek-offset", "seek-timestamp", "group-two-members", "group-resume", "group-admin",
        "delete-records", "create-partitions", "configs", "delete-topic");

    final String name;
    final String address;
    final Api api;

    Compat(String name, String address, Api api) {
        this.name = name;
        this.address = address;
        this.api = api;
        api.open(config());
    }

    interface Condition {
        boolean holds() throws Exception;
    }

    static void equal(Object got, Object want, String what) {
        if (!Objects.equals(got, want)) throw new AssertionError(what + ": " + brief(got) + " is not " + brief(want));
    }

    static String brief(Object value) {
        String text = String.valueOf(value);
        return text.substring(0, Math.min(200, text.length()));
    }

    static void waitFor(String what, Condition condition) throws Exception {
        long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(PATIENCE_S);
        while (!condition.holds()) {
            if (System.nanoTime() > end) throw new AssertionError("timed out: " + what);
            Thread.sleep(5);
        }
    }

    Properties config(Object... pairs) {
        Properties all = new Properties();
        String security = System.getenv("COMPAT_SECURITY");
        if (security != null) {
            try (InputStream file = new FileInputStream(security + "/java.properties")) {
                all.load(file);
            } catch (IOException error) {
                throw new UncheckedIOException(error);
            }
        }
        all.put("bootstrap.servers", address);
        all.put("request.timeout.ms", "20000");
        for (int n = 0; n < pairs.length; n += 2) all.put(pairs[n], pairs[n + 1]);
        return all;
    }

    KafkaConsumer<byte[], byte[]> consumer(Object... pairs) {
        Properties all = config(pairs);
        all.put("enable.auto.commit", "false");
        all.put("fetch.max.wait.ms", "50");
        return new KafkaConsumer<>(all, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    String unique() {
        return name + "-" + UUID.randomUUID().toString().substring(0, 8);
    }

    String topic(int partitions) throws Exception {
        String topic = unique();
        api.create(topic, partitions);
        waitFor("the topic is listed", () -> api.topics().contains(topic));
        return topic;
    }

    /** Keys, values, headers, times: null, empty and binary ones, and a large value. */
    static List<ProducerRecord<byte[], byte[]>> records(String topic, String prefix, int count) {
        long base = System.currentTimeMillis() - 1_000_000;
        List<ProducerRecord<byte[], byte[]>> made = new ArrayList<>();
        for (int n = 0; n < count; n++) {
            byte[] key = n == 3 ? null : n == 4 ? new byte[0] : n == 5 ? new byte[] {0, -1, -2} : (prefix + "-k" + n).getBytes();
            byte[] value = n == 6 ? null : n == 7 ? new byte[0] : n == 11 ? new byte[200_000] : (prefix + "-v" + n).getBytes();
            ProducerRecord<byte[], byte[]> record = new ProducerRecord<>(topic, 0, base + n * 1000L, key, value);
            if (n % 3 == 0) {
                record.headers().add("h", new byte[] {0, -1}).add("h", "again".getBytes()).add("empty", new byte[0]).add("null", null);
            }
            made.add(record);
        }
        return made;
    }

    List<Long> produce(List<ProducerRecord<byte[], byte[]>> records, String codec, String acks, boolean idempotent) throws Exception {
        // Old clients do not try again by themselves, and a new topic may take a moment to have a leader.
        Properties all = config("acks", acks, "compression.type", codec, "linger.ms", "20", "enable.idempotence", String.valueOf(idempotent),
            "retries", "50", "max.in.flight.requests.per.connection", "1");
        List<Long> offsets = new ArrayList<>();
        try (KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(all, new ByteArraySerializer(), new ByteArraySerializer())) {
            List<Future<RecordMetadata>> sent = new ArrayList<>();
            for (ProducerRecord<byte[], byte[]> record : records) sent.add(producer.send(record));
            for (Future<RecordMetadata> future : sent) offsets.add(future.get(PATIENCE_S, TimeUnit.SECONDS).offset());
        }
        return offsets;
    }

    static List<Long> sequence(int from, int to) {
        List<Long> all = new ArrayList<>();
        for (long n = from; n < to; n++) all.add(n);
        return all;
    }

    /** Without an offset from the beginning. */
    List<ConsumerRecord<byte[], byte[]>> read(String topic, Long offset, int count, Object... settings) throws Exception {
        TopicPartition partition = new TopicPartition(topic, 0);
        List<ConsumerRecord<byte[], byte[]>> got = new ArrayList<>();
        try (KafkaConsumer<byte[], byte[]> consumer = consumer(settings)) {
            consumer.assign(Collections.singletonList(partition));
            if (offset == null) consumer.seekToBeginning(Collections.singletonList(partition));
            else consumer.seek(partition, offset);
            waitFor(count + " records to read", () -> {
                api.poll(consumer, 100).forEach(got::add);
                return got.size() >= count;
            });
        }
        return got;
    }

    List<Long> ends(String topic) {
        List<TopicPartition> partition = Collections.singletonList(new TopicPartition(topic, 0));
        try (KafkaConsumer<byte[], byte[]> consumer = consumer()) {
            return Arrays.asList(
                consumer.beginningOffsets(partition).get(partition.get(0)), consumer.endOffsets(partition).get(partition.get(0)));
        }
    }

    /** -1 when no record is as late. */
    long offsetAt(String topic, long time) {
        TopicPartition partition = new TopicPartition(topic, 0);
        try (KafkaConsumer<byte[], byte[]> consumer = consumer()) {
            OffsetAndTimestamp found = consumer.offsetsForTimes(Collections.singletonMap(partition, time)).get(partition);
            return found == null ? -1 : found.offset();
        }
    }

    static void same(ConsumerRecord<byte[], byte[]> got, ProducerRecord<byte[], byte[]> want, long offset) {
        equal(got.offset(), offset, "offset");
        equal(Arrays.toString(got.key()), Arrays.toString(want.key()), "key at " + offset);
        equal(Arrays.equals(got.value(), want.value()), true, "value at " + offset);
        equal(got.timestamp(), want.timestamp(), "time at " + offset);
        equal(Arrays.asList(got.headers().toArray()), Arrays.asList(want.headers().toArray()), "headers at " + offset);
    }

    List<ProducerRecord<byte[], byte[]>> filled(String topic) throws Exception {
        List<ProducerRecord<byte[], byte[]>> made = records(topic, "seek", 120);
        produce(made, "none", "all", false);
        return made;
    }

    static List<String> named(String prefix, int count) {
        List<String> all = new ArrayList<>();
        for (int n = 0; n < count; n++) all.add(String.format("%s%03d", prefix, n));
        return all;
    }

    void send(String topic, List<String> values) throws Exception {
        List<ProducerRecord<byte[], byte[]>> made = new ArrayList<>();
        for (int n = 0; n < values.size(); n++) made.add(new ProducerRecord<>(topic, n % 4, null, values.get(n).getBytes()));
        produce(made, "none", "all", false);
    }

    KafkaConsumer<byte[], byte[]> member(String topic, String group) {
        KafkaConsumer<byte[], byte[]> member = consumer(
            "group.id", group, "auto.offset.reset", "earliest", "session.timeout.ms", "10000", "heartbeat.interval.ms", "500");
        member.subscribe(Collections.singletonList(topic));
        return member;
    }

    List<String> poll(KafkaConsumer<byte[], byte[]> member) {
        List<String> values = new ArrayList<>();
        api.poll(member, 50).forEach(record -> values.add(new String(record.value())));
        return values;
    }

    /** A member that has read and committed these. */
    KafkaConsumer<byte[], byte[]> drained(String topic, String group, List<String> values) throws Exception {
        send(topic, values);
        KafkaConsumer<byte[], byte[]> member = member(topic, group);
        List<String> seen = new ArrayList<>();
        waitFor("one member reads all", () -> {
            seen.addAll(poll(member));
            return seen.size() >= values.size();
        });
        Collections.sort(seen);
        equal(seen, values, "what one member reads");
        member.commitSync();
        return member;
    }

    void createTopic() throws Exception {
        String topic = topic(3);
        waitFor("it has 3 partitions", () -> api.partitions(topic) == 3);
    }

    void produce(String codec) throws Exception {
        if (codec.equals("zstd") && !api.hasZstd()) throw new Api.Unsupported("it has no zstd");
        String topic = topic(1);
        List<ProducerRecord<byte[], byte[]>> made = new ArrayList<>();
        for (String acks : Arrays.asList("all", "1", "0")) {
            List<ProducerRecord<byte[], byte[]>> batch = records(topic, codec + "-" + acks, 40);
            List<Long> offsets = produce(batch, codec, acks, false);
            if (!acks.equals("0")) equal(offsets, sequence(made.size(), made.size() + batch.size()), "offsets with acks=" + acks);
            made.addAll(batch);
            waitFor("the end of the log after acks=" + acks, () -> ends(topic).get(1) >= made.size());
        }
        List<ConsumerRecord<byte[], byte[]>> got = read(topic, null, made.size());
        for (int n = 0; n < made.size(); n++) same(got.get(n), made.get(n), n);
        equal(ends(topic), Arrays.asList(0L, (long) made.size()), "the ends of the log");
    }

    void idempotence() throws Exception {
        String topic = topic(1);
        List<ProducerRecord<byte[], byte[]>> made = new ArrayList<>();
        long now = System.currentTimeMillis();
        for (String value : named("v", 300)) made.add(new ProducerRecord<>(topic, 0, now, "k".getBytes(), value.getBytes()));
        equal(produce(made, "none", "all", true), sequence(0, 300), "offsets");
        List<ConsumerRecord<byte[], byte[]>> got = read(topic, null, 300);
        for (int n = 0; n < 300; n++) same(got.get(n), made.get(n), n);
        equal(ends(topic), Arrays.asList(0L, 300L), "the ends of the log");
    }

    /** A producer that has taken over a transactional id. */
    KafkaProducer<byte[], byte[]> transactional(String id) {
        Properties all = config("transactional.id", id);
        KafkaProducer<byte[], byte[]> producer = new KafkaProducer<>(all, new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        return producer;
    }

    /** Begins a transaction, whose records have reached the broker. */
    static void begin(KafkaProducer<byte[], byte[]> producer, String topic, List<String> values) {
        producer.beginTransaction();
        for (String value : values) producer.send(new ProducerRecord<>(topic, 0, null, value.getBytes()));
        producer.flush();
    }

    /** The first values that a reader of this isolation gets. */
    List<String> values(String topic, int count, String isolation) throws Exception {
        List<String> values = new ArrayList<>();
        for (ConsumerRecord<byte[], byte[]> record : read(topic, null, count, "isolation.level", isolation)) {
            values.add(new String(record.value()));
        }
        return values;
    }

    void transactions() throws Exception {
        String topic = topic(1);
        List<String> committed = new ArrayList<>();
        List<String> all = new ArrayList<>();
        try (KafkaProducer<byte[], byte[]> producer = transactional(unique())) {
            for (String prefix : Arrays.asList("a", "lost", "c")) {
                List<String> values = named(prefix, 50);
                begin(producer, topic, values);
                all.addAll(values);
                if (prefix.equals("lost")) {
                    producer.abortTransaction();
                } else {
                    producer.commitTransaction();
                    committed.addAll(values);
                }
            }
        }
        equal(values(topic, 100, "read_committed"), committed, "committed records");
        equal(values(topic, 150, "read_uncommitted"), all, "all records");
    }

    void transactionOffsets() throws Exception {
        String input = topic(4);
        String output = topic(1);
        String group = unique();
        Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
        try (KafkaProducer<byte[], byte[]> producer = transactional(unique()); KafkaConsumer<byte[], byte[]> member = member(input, group)) {
            for (String prefix : Arrays.asList("v", "lost")) {
                send(input, named(prefix, 40));
                List<String> values = new ArrayList<>();
                waitFor("the group reads all", () -> {
                    for (ConsumerRecord<byte[], byte[]> record : api.poll(member, 50)) {
                        values.add(new String(record.value()));
                        offsets.put(new TopicPartition(input, record.partition()), new OffsetAndMetadata(record.offset() + 1));
                    }
                    return values.size() >= 40;
                });
                begin(producer, output, values);
                api.sendOffsets(producer, offsets, member, group);
                if (prefix.equals("lost")) producer.abortTransaction();
                else producer.commitTransaction();
            }
        }
        equal(new TreeSet<>(values(output, 40, "read_committed")), new TreeSet<>(named("v", 40)), "what was sent on");
        equal(api.committed(group, new ArrayList<>(offsets.keySet())).toString(), "{0=10, 1=10, 2=10, 3=10}", "committed offsets");
    }

    void transactionFencing() throws Exception {
        String topic = topic(1);
        String id = unique();
        try (KafkaProducer<byte[], byte[]> first = transactional(id)) {
            begin(first, topic, named("lost", 10));
            try (KafkaProducer<byte[], byte[]> second = transactional(id)) {
                begin(second, topic, named("v", 10));
                try {
                    first.commitTransaction();
                    throw new AssertionError("the first still commits");
                } catch (ProducerFencedException fenced) {
                    second.commitTransaction();
                }
            }
        }
        equal(values(topic, 10, "read_committed"), named("v", 10), "committed records");
    }

    void seekOffset() throws Exception {
        String topic = topic(1);
        List<ProducerRecord<byte[], byte[]>> made = filled(topic);
        same(read(topic, 77L, 1).get(0), made.get(77), 77);
    }

    void seekTimestamp() throws Exception {
        String topic = topic(1);
        List<ProducerRecord<byte[], byte[]>> made = filled(topic);
        equal(offsetAt(topic, made.get(20).timestamp()), 20L, "a record's own time");
        equal(offsetAt(topic, made.get(20).timestamp() + 1), 21L, "a time between two");
        equal(offsetAt(topic, made.get(119).timestamp() + 10_000_000), -1L, "a time after all");
    }

    void groupTwoMembers() throws Exception {
        String topic = topic(4);
        String group = unique();
        try (KafkaConsumer<byte[], byte[]> first = drained(topic, group, named("v", 200))) {
            equal(first.assignment().size(), 4, "partitions of the only member");
            List<String> one = new ArrayList<>();
            List<String> two = new ArrayList<>();
            try (KafkaConsumer<byte[], byte[]> second = member(topic, group)) {
                // On a thread of its own: old clients wait in a poll until the rebalance is over.
                ExecutorService other = Executors.newSingleThreadExecutor();
                Future<?>[] polled = {other.submit(() -> two.addAll(poll(second)))};
                waitFor("two members share", () -> {
                    one.addAll(poll(first));
                    if (!polled[0].isDone()) return false;
                    polled[0].get();
                    if (first.assignment().size() == 2 && second.assignment().size() == 2) return true;
                    polled[0] = other.submit(() -> two.addAll(poll(second)));
                    return false;
                });
                other.shutdown();
                equal(one.size() + two.size(), 0, "records that are read again after a commit");
                List<String> more = named("w", 100);
                send(topic, more);
                waitFor("both read", () -> {
                    one.addAll(poll(first));
                    two.addAll(poll(second));
                    return one.size() + two.size() >= 100;
                });
                equal(Arrays.asList(one.size(), two.size()), Arrays.asList(50, 50), "the shares");
                List<String> both = new ArrayList<>(one);
                both.addAll(two);
                Collections.sort(both);
                equal(both, more, "what both read");
                first.commitSync();
                second.commitSync();
            }
            waitFor("the first has all again", () -> {
                poll(first);
                return first.assignment().size() == 4;
            });
        }
    }

    void groupResume() throws Exception {
        String topic = topic(4);
        String group = unique();
        drained(topic, group, named("v", 80)).close();
        send(topic, Collections.singletonList("last"));
        try (KafkaConsumer<byte[], byte[]> member = member(topic, group)) {
            List<String> rest = new ArrayList<>();
            waitFor("a record is read", () -> {
                rest.addAll(poll(member));
                return !rest.isEmpty();
            });
            equal(rest, Collections.singletonList("last"), "what is read after a resume");
            member.commitSync();
        }
        List<TopicPartition> partitions = new ArrayList<>();
        for (int n = 0; n < 4; n++) partitions.add(new TopicPartition(topic, n));
        equal(api.committed(group, partitions).toString(), "{0=21, 1=20, 2=20, 3=20}", "committed offsets");
    }

    void groupAdmin() throws Exception {
        String topic = topic(4);
        String group = unique();
        try (KafkaConsumer<byte[], byte[]> member = drained(topic, group, named("v", 4))) {
            equal(api.groups().contains(group), true, "it is listed");
            equal(api.members(group), 1, "members in its description");
        }
        waitFor("it is empty", () -> api.members(group) == 0);
        api.deleteGroup(group);
        waitFor("it is deleted", () -> !api.groups().contains(group));
    }

    void deleteRecords() throws Exception {
        String topic = topic(1);
        filled(topic);
        api.deleteRecords(new TopicPartition(topic, 0), 30);
        equal(ends(topic), Arrays.asList(30L, 120L), "the ends of the log");
        equal(read(topic, null, 1).get(0).offset(), 30L, "the first record from the beginning");
    }

    void createPartitions() throws Exception {
        String topic = topic(1);
        api.grow(topic, 3);
        waitFor("it has 3 partitions", () -> api.partitions(topic) == 3);
    }

    void configs() throws Exception {
        String topic = topic(1);
        api.setConfig(topic, "retention.ms", "123456");
        waitFor("the config is read back", () -> "123456".equals(api.config(topic, "retention.ms")));
    }

    void deleteTopic() throws Exception {
        String topic = topic(1);
        api.delete(topic);
        waitFor("the topic is deleted", () -> !api.topics().contains(topic));
    }

    void run(String feature) throws Exception {
        switch (feature) {
            case "create-topic": createTopic(); break;
            case "idempotence": idempotence(); break;
            case "transactions": transactions(); break;
            case "transaction-offsets": transactionOffsets(); break;
            case "transaction-fencing": transactionFencing(); break;
            case "seek-offset": seekOffset(); break;
            case "seek-timestamp": seekTimestamp(); break;
            case "group-two-members": groupTwoMembers(); break;
            case "group-resume": groupResume(); break;
            case "group-admin": groupAdmin(); break;
            case "delete-records": deleteRecords(); break;
            case "create-partitions": createPartitions(); break;
            case "configs": configs(); break;
            case "delete-topic": deleteTopic(); break;
            default: produce(feature.substring("produce-".length()));
        }
    }

    /** The outcome of one feature, on a thread that may hang. */
    static String attempt(Callable<Void> run) throws Exception {
        FutureTask<Void> task = new FutureTask<>(run);
        Thread thread = new Thread(task);
        thread.setDaemon(true);
        thread.start();
        try {
            task.get(FEATURE_S, TimeUnit.SECONDS);
            return "ok";
        } catch (TimeoutException late) {
            return "failed\tno end within " + FEATURE_S + " s";
        } catch (ExecutionException failure) {
            Throwable cause = failure.getCause();
            if (cause instanceof Api.Unsupported) return "unsupported\t" + cause.getMessage();
            cause.printStackTrace();
            String why = cause.toString().replaceAll("\\s+", " ");
            return "failed\t" + why.substring(0, Math.min(300, why.length()));
        }
    }

    public static void main(String[] arguments) throws Exception {
        String api = arguments[0];
        String name = arguments[1];
        String address = arguments[2];
        List<String> wanted = Arrays.asList(arguments).subList(3, arguments.length);
        if (wanted.indexOf("--read") == 0) {
            Compat compat = new Compat(name, address, (Api) Class.forName(api).getDeclaredConstructor().newInstance());
            for (String spec : wanted.subList(1, wanted.size())) {
                String[] parts = spec.split(":");
                for (ConsumerRecord<byte[], byte[]> read : compat.read(parts[0], null, Integer.parseInt(parts[1]), "isolation.level", "read_committed")) {
                    System.out.println(read.offset() + "\t" + new String(read.key(), "UTF-8") + "\t" + new String(read.value(), "UTF-8"));
                }
            }
            System.exit(0);
        }
        Properties built = new Properties();
        built.load(Compat.class.getResourceAsStream("/kafka/kafka-version.properties"));
        System.out.println("version\tkafka-clients " + built.getProperty("version"));
        long lastPass = System.nanoTime();
        for (String feature : FEATURES) {
            if (!wanted.isEmpty() && !wanted.contains(feature)) continue;
            String outcome = "failed\tno time is left";
            if (System.nanoTime() - lastPass < TimeUnit.SECONDS.toNanos(140)) {
                outcome = attempt(() -> {
                    new Compat(name, address, (Api) Class.forName(api).getDeclaredConstructor().newInstance()).run(feature);
                    return null;
                });
            }
            if (outcome.equals("ok")) lastPass = System.nanoTime();
            System.out.println(feature + "\t" + outcome);
        }
        System.exit(0);
    }
}
