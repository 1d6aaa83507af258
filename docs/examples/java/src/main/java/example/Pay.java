package example;

import java.io.IOException;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

/** Produces one payment. */
public final class Pay {
    private Pay() {}

    public static void main(String[] args) throws IOException, InterruptedException, ExecutionException {
        if (args.length != 4) {
            System.err.println("usage: Pay CLIENT_PROPERTIES ACCOUNT CENTS CURRENCY");
            System.exit(2);
        }
        String account = args[1];
        var payment = new Payment(Long.parseLong(args[2]), args[3]);

        var settings = Settings.load(args[0]);
        settings.put("key.serializer", StringSerializer.class);
        settings.put("value.serializer", AvroSerializer.class);
        settings.put("auto.register.schemas", false);
        settings.put("compression.type", "zstd");
        try (var producer = new KafkaProducer<String, Payment>(settings)) {
            var stored = producer.send(new ProducerRecord<>("payments", account, payment)).get();
            System.out.println("stored " + account + " at offset " + stored.offset());
        }
    }
}
