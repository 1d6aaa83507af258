import java.time.Duration;
import java.util.*;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;

/** kafka-clients 2.8 and newer, but for what was renamed in 3.1. */
abstract class ApiNew implements Api {
    protected Admin admin;

    public void open(Properties config) {
        admin = Admin.create(config);
    }

    static <T> T get(KafkaFuture<T> future) throws Exception {
        return future.get(30, TimeUnit.SECONDS);
    }

    public Iterable<ConsumerRecord<byte[], byte[]>> poll(KafkaConsumer<byte[], byte[]> consumer, long ms) {
        return consumer.poll(Duration.ofMillis(ms));
    }

    public void create(String topic, int partitions) throws Exception {
        get(admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 1))).all());
    }

    public void delete(String topic) throws Exception {
        get(admin.deleteTopics(List.of(topic)).all());
    }

    public Set<String> topics() throws Exception {
        return get(admin.listTopics().names());
    }

    public void grow(String topic, int partitions) throws Exception {
        get(admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(partitions))).all());
    }

    public void deleteRecords(TopicPartition partition, long before) throws Exception {
        get(admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(before))).all());
    }

    private static ConfigResource resource(String topic) {
        return new ConfigResource(ConfigResource.Type.TOPIC, topic);
    }

    public void setConfig(String topic, String name, String value) throws Exception {
        AlterConfigOp change = new AlterConfigOp(new ConfigEntry(name, value), AlterConfigOp.OpType.SET);
        get(admin.incrementalAlterConfigs(Map.of(resource(topic), List.of(change))).all());
    }

    public String config(String topic, String name) throws Exception {
        return get(admin.describeConfigs(List.of(resource(topic))).all()).get(resource(topic)).get(name).value();
    }

    public Map<Integer, Long> committed(String group, List<TopicPartition> partitions) throws Exception {
        Map<Integer, Long> offsets = new TreeMap<>();
        get(admin.listConsumerGroupOffsets(group).partitionsToOffsetAndMetadata())
            .forEach((partition, committed) -> offsets.put(partition.partition(), committed.offset()));
        return offsets;
    }

    public void sendOffsets(
        KafkaProducer<?, ?> producer, Map<TopicPartition, OffsetAndMetadata> offsets, KafkaConsumer<?, ?> consumer, String group) {
        producer.sendOffsetsToTransaction(offsets, consumer.groupMetadata());
    }

    public Set<String> groups() throws Exception {
        return get(admin.listConsumerGroups().all()).stream().map(ConsumerGroupListing::groupId).collect(Collectors.toSet());
    }

    public int members(String group) throws Exception {
        return get(admin.describeConsumerGroups(List.of(group)).describedGroups().get(group)).members().size();
    }

    public void deleteGroup(String group) throws Exception {
        get(admin.deleteConsumerGroups(List.of(group)).all());
    }

    public boolean fetchesStableOffsets() {
        return true;
    }

    public boolean hasZstd() {
        return true;
    }
}
