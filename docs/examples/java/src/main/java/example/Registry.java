package example;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.avro.Schema;
import org.apache.kafka.common.config.AbstractConfig;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.errors.InterruptException;
import org.apache.kafka.common.errors.SerializationException;
import org.apache.kafka.common.security.ssl.DefaultSslEngineFactory;

/** A client of the schema registry's REST API. It asks once for each schema. */
final class Registry {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final ConfigDef CONFIG = new ConfigDef()
        .define("schema.registry.url", ConfigDef.Type.STRING, ConfigDef.Importance.HIGH, "One URL of the registry")
        .define("auto.register.schemas", ConfigDef.Type.BOOLEAN, true, ConfigDef.Importance.MEDIUM,
            "Whether a new schema is registered, or refused");

    private record Version(String subject, Schema schema) {}

    private final Map<Version, Integer> ids = new ConcurrentHashMap<>();
    private final Map<Integer, Schema> schemas = new ConcurrentHashMap<>();
    private final String url;
    private final boolean autoRegister;
    private final HttpClient http;

    Registry(Map<String, ?> settings) {
        var config = new AbstractConfig(CONFIG, settings, false);
        url = config.getString("schema.registry.url").replaceAll("/+$", "");
        autoRegister = config.getBoolean("auto.register.schemas");
        // Kafka's own factory reads PEM, PKCS12 and JKS stores.
        try (var tls = new DefaultSslEngineFactory()) {
            tls.configure(new ConfigDef().withClientSslSupport().parse(config.originalsWithPrefix("schema.registry.")));
            http = HttpClient.newBuilder().sslContext(tls.sslContext()).build();
        }
    }

    int idOf(String subject, Schema schema) {
        return ids.computeIfAbsent(new Version(subject, schema), version -> {
            String body = JSON.createObjectNode().put("schema", schema.toString()).toString();
            var request = request("/subjects/" + subject + (autoRegister ? "/versions" : ""))
                .header("Content-Type", "application/vnd.schemaregistry.v1+json")
                .POST(HttpRequest.BodyPublishers.ofString(body));
            return send(request.build()).required("id").asInt();
        });
    }

    Schema schemaOf(int id) {
        return schemas.computeIfAbsent(id, key -> {
            String text = send(request("/schemas/ids/" + id).build()).required("schema").asText();
            return new Schema.Parser().parse(text);
        });
    }

    private HttpRequest.Builder request(String path) {
        return HttpRequest.newBuilder(URI.create(url + path)).timeout(Duration.ofSeconds(30));
    }

    private JsonNode send(HttpRequest request) {
        try {
            var response = http.send(request, HttpResponse.BodyHandlers.ofString());
            if (response.statusCode() != 200) {
                throw new SerializationException(request.uri() + " returned " + response.statusCode() + ": " + response.body());
            }
            return JSON.readTree(response.body());
        } catch (IOException error) {
            throw new SerializationException("the request to " + request.uri() + " failed", error);
        } catch (InterruptedException error) {
            throw new InterruptException(error);
        }
    }
}
