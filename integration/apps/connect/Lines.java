import java.io.IOException;
import java.nio.file.*;
import java.util.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.errors.ConnectException;
import org.apache.kafka.connect.sink.*;

/** A sink that adds a line "OFFSET ROW" to a file of the partition, in the setting folder, and goes on after the last line that is there. */
public class Lines extends SinkConnector {
    private Map<String, String> settings;

    @Override public String version() { return "1"; }
    @Override public ConfigDef config() { return new ConfigDef(); }
    @Override public Class<? extends Task> taskClass() { return Writer.class; }
    @Override public void start(Map<String, String> settings) { this.settings = settings; }
    @Override public void stop() { }
    @Override public List<Map<String, String>> taskConfigs(int tasks) { return Collections.nCopies(tasks, settings); }

    public static class Writer extends SinkTask {
        private Path folder;

        @Override public String version() { return "1"; }
        @Override public void start(Map<String, String> settings) { folder = Path.of(settings.get("folder")); }
        @Override public void stop() { }

        @Override
        public void open(Collection<TopicPartition> partitions) {
            for (var partition : partitions) {
                Path file = folder.resolve(partition.toString());
                try {
                    String text = Files.exists(file) ? Files.readString(file) : "";
                    // Whoever wrote before may have been killed within a line.
                    text = text.substring(0, text.lastIndexOf('\n') + 1);
                    Files.writeString(file, text);
                    if (text.isEmpty()) continue;
                    String last = text.substring(text.lastIndexOf('\n', text.length() - 2) + 1);
                    context.offset(partition, Long.parseLong(last.split(" ")[0]) + 1);
                } catch (IOException error) {
                    throw new ConnectException(error);
                }
            }
        }

        @Override
        public void put(Collection<SinkRecord> records) {
            var lines = new HashMap<TopicPartition, StringBuilder>();
            for (var record : records)
                lines.computeIfAbsent(new TopicPartition(record.topic(), record.kafkaPartition()), partition -> new StringBuilder())
                    .append(record.kafkaOffset()).append(' ').append(record.value()).append('\n');
            lines.forEach((partition, text) -> {
                try {
                    Files.writeString(folder.resolve(partition.toString()), text, StandardOpenOption.APPEND);
                } catch (IOException error) {
                    throw new ConnectException(error);
                }
            });
        }
    }
}
