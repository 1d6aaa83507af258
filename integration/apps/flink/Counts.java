import java.time.Duration;
import java.util.*;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.functions.*;
import org.apache.flink.api.common.serialization.SimpleStringSchema;
import org.apache.flink.api.common.state.*;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.*;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.enumerator.initializer.OffsetsInitializer;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.util.Collector;
import org.apache.kafka.common.TopicPartition;

/**
 * Counts ADDRESS FOLDER: counts the words of the topic words, as far as END in both partitions, and writes each "WORD COUNT" into counts. Its
 * first attempt fails at a "bad" word; the second as soon as a checkpoint is complete, whose results may then be left for the third to commit.
 */
public class Counts {
    static final long END = 1000;

    public static void main(String[] arguments) throws Exception {
        String address = arguments[0];
        var environment = StreamExecutionEnvironment.getExecutionEnvironment(Configuration.fromMap(Map.of(
            "parallelism.default", "2",
            "execution.checkpointing.interval", "200 ms",
            "execution.checkpointing.dir", "file://" + arguments[1],
            "web.tmpdir", arguments[1],
            "restart-strategy.type", "fixed-delay",
            "restart-strategy.fixed-delay.attempts", "2",
            "restart-strategy.fixed-delay.delay", "0 s")));
        var words = KafkaSource.<String>builder()
            .setBootstrapServers(address)
            .setTopics("words")
            .setGroupId("counts")
            .setStartingOffsets(OffsetsInitializer.earliest())
            .setBounded(OffsetsInitializer.offsets(Map.of(new TopicPartition("words", 0), END, new TopicPartition("words", 1), END)))
            .setValueOnlyDeserializer(new SimpleStringSchema())
            .build();
        var counts = KafkaSink.<String>builder()
            .setBootstrapServers(address)
            .setRecordSerializer(KafkaRecordSerializationSchema.builder().setTopic("counts")
                .setValueSerializationSchema(new SimpleStringSchema()).build())
            .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
            .setTransactionalIdPrefix("counts")
            .setProperty("transaction.timeout.ms", "600000")
            .build();
        environment.fromSource(words, WatermarkStrategy.noWatermarks(), "words")
            .map(new Failing())
            .keyBy(word -> word)
            .flatMap(new Count())
            .sinkTo(counts);
        environment.execute();
    }

    static class Failing extends RichMapFunction<String, String> implements CheckpointListener {
        @Override
        public String map(String word) {
            if (word.equals("bad")) failAt(0);
            return word;
        }

        @Override
        public void notifyCheckpointComplete(long id) {
            failAt(1);
        }

        void failAt(int attempt) {
            if (getRuntimeContext().getTaskInfo().getAttemptNumber() == attempt) throw new IllegalStateException("attempt " + attempt);
        }
    }

    static class Count extends RichFlatMapFunction<String, String> {
        @Override
        public void flatMap(String word, Collector<String> counts) throws Exception {
            ValueState<Integer> state = getRuntimeContext().getState(new ValueStateDescriptor<>("count", Integer.class));
            int count = 1 + Optional.ofNullable(state.value()).orElse(0);
            state.update(count);
            counts.collect(word + " " + count);
        }
    }
}
