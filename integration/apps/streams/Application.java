import java.time.Duration;
import java.util.*;
import org.apache.kafka.common.serialization.*;
import org.apache.kafka.streams.*;
import org.apache.kafka.streams.errors.StreamsUncaughtExceptionHandler.StreamThreadExceptionResponse;
import org.apache.kafka.streams.kstream.*;
import org.apache.kafka.streams.processor.api.*;
import org.apache.kafka.streams.state.*;

/**
 * One instance of a Kafka Streams application: Application TOPOLOGY,... NAME=VALUE...
 *
 * It reads the topics ID-lines and ID-replies, where ID is its application.id: who speaks, and what is said. What its topologies find is in
 * ID-results; each key begins with the name of its topology. Whenever the instances share their tasks anew it says how many are active, and how
 * many hold copies. On SIGTERM it leaves its group.
 */
public class Application {
    /** Nothing that is said comes later than this, so nothing is left out. */
    static final Duration GRACE = Duration.ofHours(1);
    static final Duration WINDOW = Duration.ofSeconds(1);

    final StreamsBuilder builder = new StreamsBuilder();
    final KStream<String, String> lines, replies;

    Application(String id) {
        lines = builder.stream(id + "-lines");
        replies = builder.stream(id + "-replies");
    }

    KStream<String, ?> results(String topology) {
        return switch (topology) {
            // How often each word is said: by way of a repartition topic, as any speaker may say it.
            case "words" -> lines.flatMapValues(line -> List.of(line.split(" ")))
                .groupBy((speaker, word) -> word)
                .count()
                .toStream();
            // How many lines a speaker says in each window of time.
            case "windows" -> lines.groupByKey()
                .windowedBy(TimeWindows.ofSizeAndGrace(WINDOW, GRACE))
                .count()
                .toStream((window, count) -> window.key() + " " + window.window().start());
            // Each line with each reply to its speaker that is said within a window before or after it.
            case "pairs" -> lines.join(replies, (line, reply) -> line + " - " + reply, JoinWindows.ofTimeDifferenceAndGrace(WINDOW, GRACE));
            // The characters that a speaker has said so far.
            case "lengths" -> {
                builder.addStateStore(Stores.keyValueStoreBuilder(Stores.persistentKeyValueStore("lengths"), Serdes.String(), Serdes.Long()));
                yield lines.processValues(Lengths::new, "lengths");
            }
            default -> throw new IllegalArgumentException(topology);
        };
    }

    static class Lengths extends ContextualFixedKeyProcessor<String, String, Long> {
        @Override
        public void process(FixedKeyRecord<String, String> line) {
            KeyValueStore<String, Long> lengths = context().getStateStore("lengths");
            long length = Optional.ofNullable(lengths.get(line.key())).orElse(0L) + line.value().length();
            lengths.put(line.key(), length);
            context().forward(line.withValue(length));
        }
    }

    public static void main(String[] arguments) throws Exception {
        Properties config = new Properties();
        config.put("default.key.serde", Serdes.StringSerde.class);
        config.put("default.value.serde", Serdes.StringSerde.class);
        config.put("auto.offset.reset", "earliest");
        // Each change is a result of its own.
        config.put("statestore.cache.max.bytes", 0);
        config.put("commit.interval.ms", 100);
        config.put("repartition.purge.interval.ms", 1000);
        for (String setting : Arrays.copyOfRange(arguments, 1, arguments.length))
            config.put(setting.split("=", 2)[0], setting.split("=", 2)[1]);

        String id = config.getProperty("application.id");
        var application = new Application(id);
        for (String topology : arguments[0].split(","))
            application.results(topology)
                .map((key, result) -> KeyValue.pair(topology + " " + key, result.toString()))
                .to(id + "-results");
        var streams = new KafkaStreams(application.builder.build(), config);
        // As applications do that are to go on; by default an instance ends.
        streams.setUncaughtExceptionHandler(error -> {
            error.printStackTrace();
            return StreamThreadExceptionResponse.REPLACE_THREAD;
        });
        Runtime.getRuntime().addShutdownHook(new Thread(() ->
            streams.close(CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP))));
        streams.start();
        String shared = "";
        while (streams.state().isRunningOrRebalancing()) {
            var instances = streams.metadataForAllStreamsClients();
            long active = instances.stream().filter(instance -> !instance.topicPartitions().isEmpty()).count();
            long copies = instances.stream().filter(instance -> !instance.standbyTopicPartitions().isEmpty()).count();
            String now = active + " active, " + copies + " with copies";
            if (!now.equals(shared)) System.out.println(now);
            shared = now;
            Thread.sleep(50);
        }
    }
}
