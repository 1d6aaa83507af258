import java.util.*;
import java.util.concurrent.CountDownLatch;
import java.util.stream.Stream;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.serialization.*;
import org.springframework.context.annotation.*;
import org.springframework.kafka.annotation.*;
import org.springframework.kafka.config.ConcurrentKafkaListenerContainerFactory;
import org.springframework.kafka.core.*;
import org.springframework.kafka.listener.*;
import org.springframework.kafka.transaction.KafkaTransactionManager;
import org.springframework.util.backoff.FixedBackOff;

/**
 * Squares ADDRESS: puts numbers into the topic numbers, and the square of each into squares, in a transaction with the offset of the number.
 * The number 13 fails after that, three times, and goes into numbers-dlt.
 */
@Configuration
@EnableKafka
public class Squares {
    static final int END = 200;
    static final CountDownLatch results = new CountDownLatch(END);
    static String address;

    public static void main(String[] arguments) throws Exception {
        address = arguments[0];
        try (var context = new AnnotationConfigApplicationContext(Squares.class)) {
            var template = context.getBean(Squares.class).template();
            try {
                template.executeInTransaction(sender -> {
                    send(sender);
                    throw new IllegalStateException("rolled back");
                });
            } catch (IllegalStateException rolledBack) {
                template.executeInTransaction(sender -> send(sender));
            }
            results.await();
        }
    }

    static boolean send(KafkaOperations<String, String> sender) {
        for (int number = 0; number < END; number++) sender.send("numbers", "" + number, "" + number);
        return true;
    }

    @KafkaListener(topics = "numbers", groupId = "squares", concurrency = "2")
    void square(String text) {
        int number = Integer.parseInt(text);
        template().send("squares", text, "" + number * number);
        if (number == 13) throw new IllegalArgumentException(text);
    }

    @KafkaListener(topics = {"squares", "numbers-dlt"}, groupId = "results")
    void count(String result) {
        results.countDown();
    }

    @Bean
    KafkaAdmin admin() {
        return new KafkaAdmin(Map.of("bootstrap.servers", address));
    }

    @Bean
    KafkaAdmin.NewTopics topics() {
        return new KafkaAdmin.NewTopics(
            Stream.of("numbers", "numbers-dlt", "squares").map(name -> new NewTopic(name, 2, (short) 1)).toArray(NewTopic[]::new));
    }

    @Bean
    ProducerFactory<String, String> producers() {
        var factory = new DefaultKafkaProducerFactory<>(
            Map.<String, Object>of("bootstrap.servers", address), new StringSerializer(), new StringSerializer());
        factory.setTransactionIdPrefix("squares-");
        return factory;
    }

    @Bean
    KafkaTemplate<String, String> template() {
        return new KafkaTemplate<>(producers());
    }

    @Bean
    ConcurrentKafkaListenerContainerFactory<String, String> kafkaListenerContainerFactory() {
        var factory = new ConcurrentKafkaListenerContainerFactory<String, String>();
        factory.setConsumerFactory(new DefaultKafkaConsumerFactory<>(
            Map.of("bootstrap.servers", address, "isolation.level", "read_committed", "auto.offset.reset", "earliest"),
            new StringDeserializer(), new StringDeserializer()));
        factory.getContainerProperties().setKafkaAwareTransactionManager(new KafkaTransactionManager<>(producers()));
        factory.setAfterRollbackProcessor(new DefaultAfterRollbackProcessor<>(
            new DeadLetterPublishingRecoverer(template()), new FixedBackOff(0, 2), template(), true));
        return factory;
    }
}
