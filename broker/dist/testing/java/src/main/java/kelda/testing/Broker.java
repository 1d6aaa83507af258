package kelda.testing;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;

/**
 * A running broker and its schema registry, on free loopback ports.
 *
 * <p>{@link #close} or the death of this JVM removes the broker and its data.
 */
public final class Broker implements AutoCloseable {
    private static final String EXECUTABLE_PROPERTY = "kelda.executable";

    /** The broker did not start. The message has its log. */
    public static final class StartException extends RuntimeException {
        private static final long serialVersionUID = 1;

        private StartException(String reason, Throwable cause) {
            super("Kelda did not start:\n" + reason, cause);
        }
    }

    private final Process supervisor;
    private final String bootstrapServers;
    private final String schemaRegistryUrl;
    private final String consoleUrl;
    private final Path log;

    private Broker(Process supervisor, List<String> report) {
        this.supervisor = supervisor;
        bootstrapServers = report.get(1);
        schemaRegistryUrl = report.get(2);
        consoleUrl = report.get(3);
        log = Path.of(report.get(4));
    }

    /**
     * Starts a broker, and returns when it serves clients. The binary is the system property {@code kelda.executable}, or
     * else {@code kelda} on the {@code PATH}.
     *
     * @throws StartException if the broker does not start
     */
    public static Broker start(Map<String, ?> settings) {
        byte[] input = encode(settings).getBytes(UTF_8);
        Process supervisor = launch();
        try (var stdout = supervisor.getInputStream()) {
            send(supervisor, input);
            String output = new String(stdout.readAllBytes(), UTF_8);
            if (output.startsWith("ready\n")) {
                return new Broker(supervisor, List.of(output.split("\n", -1)));
            }
            stop(supervisor);
            throw new StartException(output, null);
        } catch (IOException error) {
            stop(supervisor);
            throw new StartException(error.getMessage(), error);
        }
    }

    /** Returns {@code 127.0.0.1:PORT}. */
    public String bootstrapServers() {
        return bootstrapServers;
    }

    /** Returns the URL of the schema registry. */
    public String schemaRegistryUrl() {
        return schemaRegistryUrl;
    }

    /** Returns the URL of the web console. */
    public String consoleUrl() {
        return consoleUrl;
    }

    /** Returns the log of the running broker. */
    public String log() {
        try {
            return new String(Files.readAllBytes(log), UTF_8);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    /** Kills the broker, and returns when its data is deleted. A second call does nothing. */
    @Override
    public void close() {
        stop(supervisor);
    }

    boolean isClosed() {
        return !supervisor.isAlive();
    }

    private static Process launch() {
        String executable = executable().toString();
        try (var script = Broker.class.getResourceAsStream("supervise.sh")) {
            // With setsid, a signal to the test's process group does not prevent the removal.
            // The script is an argument, because a killed JVM would leave a file behind.
            var builder = new ProcessBuilder(
                "setsid", "/bin/sh", "-c", new String(script.readAllBytes(), UTF_8), "supervise.sh", executable);
            // An application's KAFKA_* variables would configure the broker.
            builder.environment().keySet().retainAll(Set.of("PATH", "TMPDIR"));
            return builder.redirectError(ProcessBuilder.Redirect.INHERIT).start();
        } catch (IOException error) {
            throw new StartException("the test broker needs Linux, /bin/sh and setsid: " + error.getMessage(), error);
        }
    }

    private static Path executable() {
        String named = System.getProperty(EXECUTABLE_PROPERTY);
        Stream<Path> candidates = named != null
            ? Stream.of(Path.of(named))
            : Stream.of(System.getenv().getOrDefault("PATH", "").split(":")).map(directory -> Path.of(directory, "kelda"));
        String problem = named != null
            ? EXECUTABLE_PROPERTY + "=" + named + " is not an executable file"
            : "kelda is not on the PATH; install it, or set the system property " + EXECUTABLE_PROPERTY;
        return candidates.filter(path -> Files.isRegularFile(path) && Files.isExecutable(path))
            .findFirst()
            .orElseThrow(() -> new StartException(problem, null))
            .toAbsolutePath();
    }

    /** Returns what supervise.sh reads first: a line for each setting, and an empty line. */
    private static String encode(Map<String, ?> settings) {
        var lines = new StringBuilder();
        settings.forEach((name, value) -> {
            Objects.requireNonNull(value, () -> "the setting " + name + " is null");
            lines.append(escape(name)).append('=').append(escape(value.toString())).append('\n');
        });
        return lines.append('\n').toString();
    }

    private static String escape(String text) {
        return text.chars()
            .mapToObj(unit -> unit < 128 && (Character.isLetterOrDigit(unit) || "._-".indexOf(unit) >= 0)
                ? Character.toString(unit)
                : String.format("\\u%04x", unit))
            .collect(Collectors.joining());
    }

    private static void send(Process supervisor, byte[] input) {
        try {
            supervisor.getOutputStream().write(input);
            supervisor.getOutputStream().flush();
        } catch (IOException ignored) {
            // The script has ended, and its output has the reason.
        }
    }

    private static void stop(Process supervisor) {
        try {
            supervisor.getOutputStream().close();
        } catch (IOException ignored) {
            // The script has ended already.
        }
        // Unlike waitFor, join also waits in a thread that a test's timeout has interrupted.
        supervisor.onExit().join();
    }
}
