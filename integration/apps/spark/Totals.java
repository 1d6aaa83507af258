import java.util.Map;
import org.apache.spark.sql.SparkSession;
import org.apache.spark.sql.streaming.Trigger;

/**
 * Totals ADDRESS FOLDER: twice puts 500 more numbers into the topic numbers, each keyed by its remainder of 7, and adds up what is new there by
 * key. Each "KEY TOTAL" that has changed goes into totals. Only the folder says how far the first time came.
 */
public class Totals {
    public static void main(String[] arguments) throws Exception {
        var kafka = Map.of("kafka.bootstrap.servers", arguments[0], "subscribe", "numbers", "startingOffsets", "earliest");
        for (int from : new int[] {0, 500}) {
            try (var spark = SparkSession.builder()
                    .master("local[2]")
                    .config("spark.ui.enabled", false)
                    .config("spark.sql.shuffle.partitions", 2)
                    .getOrCreate()) {
                spark.range(from, from + 500)
                    .selectExpr("string(id % 7) as key", "string(id) as value")
                    .write().format("kafka").options(kafka).option("topic", "numbers").save();
                spark.readStream().format("kafka").options(kafka).load()
                    .selectExpr("string(key) as key", "bigint(string(value)) as number")
                    .groupBy("key").sum("number").toDF("key", "total")
                    .selectExpr("key", "key || ' ' || total as value")
                    .writeStream().format("kafka").options(kafka).option("topic", "totals")
                    .option("checkpointLocation", arguments[1])
                    .outputMode("update")
                    .trigger(Trigger.AvailableNow())
                    .start().awaitTermination();
            }
        }
    }
}
