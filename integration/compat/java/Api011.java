import java.util.*;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.UnsupportedVersionException;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;

/** kafka-clients 0.11: the first admin client. */
class Api011 implements Api {
    AdminClient admin;
    Properties config;

    public void open(Properties config) {
        this.config = config;
        admin = AdminClient.create(config);
    }

    static <T> T get(KafkaFuture<T> future) throws Exception {
        return future.get(30, TimeUnit.SECONDS);
    }

    static Unsupported lacks(String what) {
        return new Unsupported("its admin client has no " + what);
    }

    public Iterable<ConsumerRecord<byte[], byte[]>> poll(KafkaConsumer<byte[], byte[]> consumer, long ms) {
        return consumer.poll(ms);
    }

    public void create(String topic, int partitions) throws Exception {
        get(admin.createTopics(Collections.singleton(new NewTopic(topic, partitions, (short) 1))).all());
    }

    public void delete(String topic) throws Exception {
        get(admin.deleteTopics(Collections.singleton(topic)).all());
    }

    public Set<String> topics() throws Exception {
        return get(admin.listTopics().names());
    }

    public int partitions(String topic) throws Exception {
        return get(admin.describeTopics(Collections.singleton(topic)).all()).get(topic).partitions().size();
    }

    public void grow(String topic, int partitions) throws Exception {
        throw lacks("createPartitions");
    }

    public void deleteRecords(TopicPartition partition, long before) throws Exception {
        throw lacks("deleteRecords");
    }

    static ConfigResource resource(String topic) {
        return new ConfigResource(ConfigResource.Type.TOPIC, topic);
    }

    public void setConfig(String topic, String name, String value) throws Exception {
        Config change = new Config(Collections.singleton(new ConfigEntry(name, value)));
        get(admin.alterConfigs(Collections.singletonMap(resource(topic), change)).all());
    }

    public String config(String topic, String name) throws Exception {
        try {
            return get(admin.describeConfigs(Collections.singleton(resource(topic))).all()).get(resource(topic)).get(name).value();
        } catch (ExecutionException failure) {
            if (!(failure.getCause() instanceof UnsupportedVersionException)) throw failure;
            throw new Unsupported("it sends DescribeConfigs v0, which Kafka 4.0 removed (KIP-896)");
        }
    }

    public Map<Integer, Long> committed(String group, List<TopicPartition> partitions) throws Exception {
        Properties own = new Properties();
        own.putAll(config);
        own.put("group.id", group);
        Map<Integer, Long> offsets = new TreeMap<>();
        try (KafkaConsumer<byte[], byte[]> consumer = new KafkaConsumer<>(own, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            for (TopicPartition partition : partitions) offsets.put(partition.partition(), consumer.committed(partition).offset());
        }
        return offsets;
    }

    public void sendOffsets(
        KafkaProducer<?, ?> producer, Map<TopicPartition, OffsetAndMetadata> offsets, KafkaConsumer<?, ?> consumer, String group) {
        producer.sendOffsetsToTransaction(offsets, group);
    }

    public Set<String> groups() throws Exception {
        throw lacks("requests about groups");
    }

    public int members(String group) throws Exception {
        throw lacks("requests about groups");
    }

    public void deleteGroup(String group) throws Exception {
        throw lacks("requests about groups");
    }

    public boolean fetchesStableOffsets() {
        return false;
    }

    public boolean hasZstd() {
        return false;
    }
}
