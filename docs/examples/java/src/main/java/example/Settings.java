package example;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Properties;
import org.apache.avro.util.ClassSecurityValidator;

/** Reads the settings that the producer and the consumer share. */
final class Settings {
    static {
        // Avro loads only the classes that the application trusts.
        ClassSecurityValidator.setGlobal(ClassSecurityValidator.builder().add(Payment.class).build());
    }

    private Settings() {}

    /** Reads a client.properties. The registry's client gets the same TLS settings as Kafka's. */
    static Properties load(String file) throws IOException {
        var settings = new Properties();
        try (var reader = Files.newBufferedReader(Path.of(file))) {
            settings.load(reader);
        }
        for (String name : settings.stringPropertyNames()) {
            if (name.startsWith("ssl.")) {
                settings.putIfAbsent("schema.registry." + name, settings.get(name));
            }
        }
        return settings;
    }
}
