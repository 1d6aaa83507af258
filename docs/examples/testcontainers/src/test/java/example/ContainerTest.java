package example;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.junit.jupiter.api.Test;
import org.testcontainers.junit.jupiter.Container;
import org.testcontainers.junit.jupiter.Testcontainers;
import org.testcontainers.kafka.KafkaContainer;
import org.testcontainers.utility.DockerImageName;

@Testcontainers
class ContainerTest {
    private static final DockerImageName IMAGE =
        DockerImageName.parse(System.getProperty("kelda.image", "kelda")).asCompatibleSubstituteFor("apache/kafka");

    @Container
    private static final KafkaContainer KELDA = new KafkaContainer(IMAGE)
        .withEnv("KELDA_SCHEMA_REGISTRY_LISTENER", "0.0.0.0:8081")
        .withExposedPorts(9092, 8081);

    @Test
    void aGreetingArrives() throws Exception {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", KELDA.getBootstrapServers(),
            "group.id", "test",
            "auto.offset.reset", "earliest");
        try (var producer = new KafkaProducer<>(config, new StringSerializer(), new StringSerializer());
             var consumer = new KafkaConsumer<>(config, new StringDeserializer(), new StringDeserializer())) {
            producer.send(new ProducerRecord<>("greetings", "hello")).get();

            consumer.subscribe(List.of("greetings"));
            assertEquals("hello", consumer.poll(Duration.ofSeconds(60)).iterator().next().value());
        }
    }

    @Test
    void theRegistryStoresASchema() throws Exception {
        String registry = "http://" + KELDA.getHost() + ":" + KELDA.getMappedPort(8081);
        var request = HttpRequest.newBuilder(URI.create(registry + "/subjects/greetings-value/versions"))
            .header("Content-Type", "application/vnd.schemaregistry.v1+json")
            .POST(HttpRequest.BodyPublishers.ofString("{\"schema\": \"\\\"string\\\"\"}"));
        var response = HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.ofString());
        assertEquals(200, response.statusCode(), response.body());
    }
}
