package example;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.List;
import java.util.Map;
import kelda.testing.Broker;
import kelda.testing.Kelda;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;

@Kelda("num.partitions=3")
class GreetingsTest {
    @Test
    void aGreetingArrives(Broker broker) throws Exception {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", broker.bootstrapServers(),
            "group.id", "test",
            "auto.offset.reset", "earliest");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
             var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            producer.send(new ProducerRecord<>("greetings", "hello")).get();
            assertEquals(3, producer.partitionsFor("greetings").size());

            consumer.subscribe(List.of("greetings"));
            assertEquals("hello", consumer.poll(Duration.ofSeconds(60)).iterator().next().value());
        }
    }
}
