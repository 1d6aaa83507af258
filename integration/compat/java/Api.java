import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.common.TopicPartition;

/** What differs between the versions of the client: the admin client, and how a consumer is asked for records. */
interface Api {
    /** The client itself cannot do it. */
    final class Unsupported extends RuntimeException {
        Unsupported(String why) {
            super(why);
        }
    }

    void open(Properties config);

    Iterable<ConsumerRecord<byte[], byte[]>> poll(KafkaConsumer<byte[], byte[]> consumer, long ms);

    void create(String topic, int partitions) throws Exception;

    void delete(String topic) throws Exception;

    Set<String> topics() throws Exception;

    int partitions(String topic) throws Exception;

    void grow(String topic, int partitions) throws Exception;

    void deleteRecords(TopicPartition partition, long before) throws Exception;

    void setConfig(String topic, String name, String value) throws Exception;

    String config(String topic, String name) throws Exception;

    /** Committed offsets, by partition. */
    Map<Integer, Long> committed(String group, List<TopicPartition> partitions) throws Exception;

    /** Makes offsets that a consumer has read part of a producer's transaction. */
    void sendOffsets(KafkaProducer<?, ?> producer, Map<TopicPartition, OffsetAndMetadata> offsets, KafkaConsumer<?, ?> consumer, String group);

    Set<String> groups() throws Exception;

    int members(String group) throws Exception;

    void deleteGroup(String group) throws Exception;

    boolean hasZstd();

    /** Whether the consumer waits for the offsets of pending transactions (KIP-447). */
    boolean fetchesStableOffsets();
}
