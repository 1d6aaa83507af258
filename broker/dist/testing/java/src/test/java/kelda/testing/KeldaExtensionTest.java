package kelda.testing;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.junit.jupiter.api.Assertions.fail;
import static org.junit.platform.engine.discovery.DiscoverySelectors.selectClass;

import java.io.ByteArrayOutputStream;
import java.io.PrintStream;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.testkit.engine.EngineTestKit;

/** Runs the static classes as tests. integration/packages/test_broker.py tests the processes of {@link Broker}. */
class KeldaExtensionTest {
    private static final List<Broker> SEEN = new ArrayList<>();

    private final PrintStream standardError = System.err;
    private final ByteArrayOutputStream printed = new ByteArrayOutputStream();

    @BeforeEach
    void capture() {
        SEEN.clear();
        System.setErr(new PrintStream(printed, true));
    }

    @AfterEach
    void everyBrokerHasStopped() {
        System.setErr(standardError);
        assertThat(SEEN).allMatch(Broker::isClosed);
    }

    private static List<Throwable> failuresOf(Class<?> tests) {
        return EngineTestKit.engine("junit-jupiter").selectors(selectClass(tests)).execute().allEvents().failed()
            .map(event -> event.getRequiredPayload(TestExecutionResult.class).getThrowable().orElseThrow())
            .toList();
    }

    @Kelda
    static class Separate {
        @BeforeEach
        void prepare(Broker broker) {
            SEEN.add(broker);
        }

        @Test
        void first(Broker broker) {
            assertThat(SEEN).last().isSameAs(broker);
        }

        @Test
        void second(Broker broker) {
            broker.close();
        }
    }

    @Test
    void eachTestGetsANewBroker() {
        assertThat(failuresOf(Separate.class)).isEmpty();
        assertThat(SEEN).hasSize(2).doesNotHaveDuplicates();
        assertThat(printed.toString()).isEmpty();
    }

    @Kelda({"node.id=7", "kelda.cores=2"})
    static class Shared {
        @BeforeAll
        static void prepare(Broker broker) {
            SEEN.add(broker);
        }

        @Test
        void shares(Broker broker) {
            assertThat(broker).isSameAs(SEEN.get(0));
        }

        @Nested
        class Inner {
            @Test
            void sharesAfterAnotherTest(Broker broker) {
                assertThat(broker).isSameAs(SEEN.get(0));
                assertThat(broker.isClosed()).isFalse();
            }

            @Test
            @Kelda("kelda.cores=3")
            void overrides(Broker broker) {
                SEEN.add(broker);
                assertThat(broker.log()).contains("node_id=7", "cores=3");
            }
        }
    }

    @Test
    void aClassSharesItsBrokerUnlessATestHasOtherSettings() {
        assertThat(failuresOf(Shared.class)).isEmpty();
        assertThat(SEEN).hasSize(2).doesNotHaveDuplicates();
    }

    @Kelda("node.id=7")
    static class Failing {
        @Test
        void fails(Broker broker) {
            SEEN.add(broker);
            fail("on purpose");
        }

        @Test
        void stopsAndFails(Broker broker) {
            broker.close();
            fail("on purpose");
        }
    }

    @Test
    void aFailedTestPrintsTheLog() {
        assertThat(failuresOf(Failing.class))
            .hasSize(2)
            .allSatisfy(it -> assertThat(it).hasMessage("on purpose").hasNoSuppressedExceptions());
        assertThat(printed.toString()).contains("Kelda's log for fails(Broker):", "node_id=7");
    }

    static class Invalid {
        @Test
        @Kelda("num.partitions=many")
        void value(Broker broker) {}

        @Test
        @Kelda("num.partitions")
        void form(Broker broker) {}
    }

    @Test
    void anInvalidSettingIsNamed() {
        assertThat(failuresOf(Invalid.class))
            .hasSize(2)
            .allSatisfy(it -> assertThat(it).hasMessageContaining("num.partitions").hasNoSuppressedExceptions());
    }

    @Test
    void aMissingBinaryIsNamed() {
        var before = System.setProperty("kelda.executable", "/no/such/kelda");
        try {
            assertThatThrownBy(() -> Broker.start(Map.of())).hasMessageContaining("/no/such/kelda is not an executable file");
        } finally {
            System.getProperties().compute("kelda.executable", (name, value) -> before);
        }
    }
}
