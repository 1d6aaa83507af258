import com.fasterxml.jackson.core.type.TypeReference;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import kelda.testing.Broker;

/** The Java entry of PROGRAMS in test_broker.py: StartBrokers COUNT SETTINGS. */
public final class StartBrokers {
    private StartBrokers() {}

    public static void main(String[] args) throws IOException {
        var json = new ObjectMapper();
        Map<String, Object> settings = json.readValue(args[1], new TypeReference<>() {});
        var starts = Stream.generate(() -> CompletableFuture.supplyAsync(() -> Broker.start(settings), it -> new Thread(it).start()))
            .limit(Integer.parseInt(args[0]))
            .toList();
        var brokers = starts.stream().map(CompletableFuture::join).toList();
        var addresses = brokers.stream().map(it -> List.of(it.bootstrapServers(), it.schemaRegistryUrl())).toList();
        System.out.println(json.writeValueAsString(addresses));
        if ("stop".equals(new Scanner(System.in).nextLine())) {
            brokers.forEach(Broker::close);
            brokers.forEach(Broker::close);
        }
    }
}
