import java.util.*;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.connect.connector.Task;
import org.apache.kafka.connect.data.Schema;
import org.apache.kafka.connect.source.*;

/** A source whose every task counts: its rows are "TASK NUMBER". Settings: topic, and rows, how many each task has. */
public class Numbers extends SourceConnector {
    private Map<String, String> settings;

    @Override public String version() { return "1"; }
    @Override public ConfigDef config() { return new ConfigDef(); }
    @Override public Class<? extends Task> taskClass() { return Counter.class; }
    @Override public void start(Map<String, String> settings) { this.settings = settings; }
    @Override public void stop() { }

    @Override
    public ExactlyOnceSupport exactlyOnceSupport(Map<String, String> settings) {
        return ExactlyOnceSupport.SUPPORTED;
    }

    @Override
    public List<Map<String, String>> taskConfigs(int tasks) {
        var all = new ArrayList<Map<String, String>>();
        for (int task = 0; task < tasks; task++) {
            var own = new HashMap<>(settings);
            own.put("task", Integer.toString(task));
            all.add(own);
        }
        return all;
    }

    public static class Counter extends SourceTask {
        private String topic;
        private Map<String, String> task;
        private long next, rows;

        @Override public String version() { return "1"; }
        @Override public void stop() { }

        @Override
        public void start(Map<String, String> settings) {
            topic = settings.get("topic");
            rows = Long.parseLong(settings.get("rows"));
            task = Map.of("task", settings.get("task"));
            var offset = context.offsetStorageReader().offset(task);
            next = offset == null ? 0 : (Long) offset.get("next");
        }

        /** Each poll is a transaction. */
        @Override
        public List<SourceRecord> poll() throws InterruptedException {
            if (next == rows) Thread.sleep(100);
            var some = new ArrayList<SourceRecord>();
            for (int n = 0; n < 5 && next < rows; n++) {
                String row = task.get("task") + " " + next++;
                some.add(new SourceRecord(task, Map.of("next", next), topic, Schema.STRING_SCHEMA, task.get("task"), Schema.STRING_SCHEMA, row));
            }
            return some;
        }
    }
}
