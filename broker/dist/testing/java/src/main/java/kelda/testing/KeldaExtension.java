package kelda.testing;

import java.util.HashMap;
import java.util.Map;
import org.junit.jupiter.api.extension.AfterAllCallback;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.ExtensionConfigurationException;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;
import org.opentest4j.TestAbortedException;

/** Implements {@link Kelda}. */
final class KeldaExtension implements ParameterResolver, AfterEachCallback, AfterAllCallback {
    /** The store's keys are settings. A lookup also searches the enclosing contexts, so a test finds its class's broker. */
    private static final ExtensionContext.Namespace BROKERS = ExtensionContext.Namespace.create(KeldaExtension.class);

    /** JUnit closes a CloseableResource before 5.13, and an AutoCloseable since then. */
    @SuppressWarnings("deprecation")
    private record Stored(Broker broker) implements ExtensionContext.Store.CloseableResource, AutoCloseable {
        @Override
        public void close() {
            broker.close();
        }
    }

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == Broker.class;
    }

    @Override
    public Broker resolveParameter(ParameterContext parameter, ExtensionContext context) {
        return context.getStore(BROKERS)
            .getOrComputeIfAbsent(settings(context), settings -> new Stored(Broker.start(settings)), Stored.class)
            .broker();
    }

    @Override
    public void afterEach(ExtensionContext context) {
        printLogOfFailure(context);
    }

    @Override
    public void afterAll(ExtensionContext context) {
        printLogOfFailure(context);
    }

    private static void printLogOfFailure(ExtensionContext context) {
        if (context.getExecutionException().filter(error -> !(error instanceof TestAbortedException)).isEmpty()) {
            return;
        }
        Stored stored;
        try {
            stored = context.getStore(BROKERS).get(settings(context), Stored.class);
        } catch (Broker.StartException | ExtensionConfigurationException reported) {
            // The store repeats the error of a failed start, with which the test has already failed.
            return;
        }
        if (stored != null && !stored.broker().isClosed()) {
            System.err.println("Kelda's log for " + context.getDisplayName() + ":\n" + stored.broker().log());
        }
    }

    private static Map<String, String> settings(ExtensionContext context) {
        Map<String, String> settings = context.getParent().map(KeldaExtension::settings).orElseGet(HashMap::new);
        var annotation = AnnotationSupport.findAnnotation(context.getElement(), Kelda.class);
        for (String setting : annotation.map(Kelda::value).orElse(new String[0])) {
            String[] parts = setting.split("=", 2);
            if (parts.length != 2) {
                throw new ExtensionConfigurationException("@Kelda expects NAME=VALUE, not \"" + setting + "\"");
            }
            settings.put(parts[0].strip(), parts[1]);
        }
        return settings;
    }
}
