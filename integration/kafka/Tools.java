import java.io.*;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.util.*;
import java.util.regex.*;
import java.util.stream.Collectors;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's command line tools one after another in one JVM and prints what each said, and its exit code where it failed:
 *
 * kafka.sh tool Tools.java ADDRESS LOG-DIRECTORY TRANSCRIPT
 *
 * The commands are those of an earlier transcript: its lines that begin with "$ ". In them ADDRESS and DATA stand for the
 * arguments, {JSON} for a file that holds it. What follows " < " is what the tool reads, and a tool is run again until it says what
 * follows " ~ ". What differs from run to run has a name in its place. A fourth argument is a folder of programs with the tools' names,
 * which are run in their place.
 */
public class Tools {
    /** Scripts and their classes. */
    static final Map<String, String> CLASSES = new HashMap<>();
    static {
        for (String pair : new String[] {
            "acls AclCommand", "topics TopicCommand", "configs ConfigCommand", "consumer-groups consumer.group.ConsumerGroupCommand", "groups GroupsCommand",
            "console-producer ConsoleProducer", "console-consumer consumer.ConsoleConsumer", "get-offsets GetOffsetShell",
            "delete-records DeleteRecordsCommand", "log-dirs LogDirsCommand", "leader-election LeaderElectionCommand",
            "reassign-partitions reassign.ReassignPartitionsCommand", "features FeatureCommand", "cluster ClusterTool",
            "broker-api-versions BrokerApiVersionsCommand", "metadata-quorum MetadataQuorumCommand", "client-metrics ClientMetricsCommand",
            "dump-log DumpLogSegments", "producer-perf-test ProducerPerformance", "consumer-perf-test ConsumerPerformance",
            "share-groups consumer.group.ShareGroupCommand", "streams-groups streams.StreamsGroupCommand", "transactions TransactionsCommand",
            "console-share-consumer consumer.ConsoleShareConsumer", "e2e-latency EndToEndLatency", "verifiable-producer VerifiableProducer", "verifiable-consumer VerifiableConsumer",
        }) CLASSES.put("kafka-" + pair.split(" ")[0], "org.apache.kafka.tools." + pair.split(" ")[1]);
        CLASSES.put("kafka-storage", "kafka.tools.StorageTool");
    }

    /** What differs from run to run, and what stands for it. */
    static final String[][] NAMES = {
        // Traces of exceptions, whose frames are those of the tool.
        // What a tool says of its options.
        {"(?s)(?m)^Option +Description.*", ""},
        // Logs of programs; those of Kafka's tools go elsewhere.
        {"(?m)^\\[.{23}\\] (ERROR|WARN) .*\\n", ""},
        {"(?m)^\\s+at .*\\n|^Caused by: .*\\n|^\\s+\\.\\.\\. \\d+ more\\n", ""},
        {"\\d{4}-\\d\\d-\\d\\d \\d\\d:\\d\\d:\\d\\d[:,]\\d{3}", "TIME"},
        {"\\b1\\d{12}\\b", "TIME"},
        // How long a transaction has been open.
        {"(?m)(\\tTIME *\\t)\\d+", "$1N"},
        {"/[^\\s\"]*/(data2?)\\b", "/$1"},
        // Which of two directories a new partition gets is chance.
        {"(\"log_dirs\":\\[\")/data2?\"", "$1DIRECTORY\""},
        {"/\\S*\\.json", "FILE"},
        {"(TopicId: |ClusterId: +|Cluster ID: |\"directoryId\": ?\")[\\w-]{22}", "$1ID"},
        {"(?m)^(\\d+\\s+)[\\w-]{22}\\s+\\d+", "$1ID N"},
        {"(HighWatermark: +|Epoch: |\"size\":|(?i:producerId): |size: |crc: )\\d+", "$1N"},
        // Directories stand in any order.
        {"\\{\"partitions\":\\[\\],\"error\":null,\"logDir\":\"[^\"]*\"\\},|,\\{\"partitions\":\\[\\],\"error\":null,\"logDir\":\"[^\"]*\"\\}", ""},
        // Versions of APIs have tests of their own.
        {"(?m)^(\\t\\w+\\(\\d+\\)): .*", "$1"},
        {"-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "-UUID"},
        // Kafka's tool repeats passwords in its errors; Kelda's does not.
        {"(with args '.*?password=).*'", "$1[hidden]'"},
        {"[ \\t]+", " "},
    };
    /** Numbers that a measurement gives. Those who measure are told to take 1000 records. */
    static final String MEASURED = "\\b(?!1000\\b)\\d+(\\.\\d+)?\\b";

    static class Ended extends RuntimeException {
        Ended() { super(null, null, false, false); }
    }

    static Integer code;
    static String saidAtEnd;
    static final ByteArrayOutputStream SAID = new ByteArrayOutputStream();
    static final List<Runnable> HOOKS = new ArrayList<>();

    static void end(int status, String message) {
        // Some catch whatever ends them, complain, and end again: the first time counts.
        if (code == null) {
            if (message != null) System.err.println(message);
            code = status;
            saidAtEnd = SAID.toString(StandardCharsets.UTF_8);
        }
        throw new Ended();
    }

    /** The lines after the heading, which come as a hash table has them. */
    static String sorted(String text) {
        String[] lines = text.split("\n");
        Arrays.sort(lines, text.startsWith("GROUP") ? 1 : 0, lines.length);
        return String.join("\n", lines);
    }

    /** A line's flat JSON, or lines. */
    static String inOrder(String text) {
        String[] lines = text.strip().split("\n");
        for (int at = 0; at < lines.length; at++) {
            String[] fields = lines[at].replaceAll("[{}]", "").split(",");
            Arrays.sort(fields);
            lines[at] = String.join(",", fields);
        }
        Arrays.sort(lines);
        return String.join("\n", lines);
    }

    /** Resources, their entries and lists of operations come in the order of hash codes that differ from run to run. */
    static String aclsInOrder(String text) {
        Matcher operations = Pattern.compile("(?<=supports operations )\\[(.*)\\]").matcher(text);
        text = operations.replaceAll(list -> Arrays.stream(list.group(1).split(", ")).sorted().toList().toString());
        return Arrays.stream(text.split("\n(?=\\S)")).map(block -> {
            String[] lines = block.split("\n");
            if (lines.length > 1) Arrays.sort(lines, 1, lines.length);
            return String.join("\n", lines);
        }).sorted().collect(Collectors.joining("\n"));
    }

    /** Replaces the ProducerId column of a table: Kafka's ids start at 0, and Kelda's at a random number. */
    static String withoutProducerIds(String table) {
        String[] rows = table.split("\n");
        int column = Arrays.asList(rows[0].split(" ")).indexOf("ProducerId");
        for (int at = 1; column >= 0 && at < rows.length; at++) rows[at] = rows[at].replaceFirst("^((?:\\S+ ){" + column + "})\\d+", "$1N");
        return String.join("\n", rows);
    }

    static List<String> words(String line) {
        List<String> words = new ArrayList<>();
        Matcher word = Pattern.compile("'([^']*)'|(\\S+)").matcher(line);
        while (word.find()) words.add(word.group(1) != null ? word.group(1) : word.group(2));
        return words;
    }

    static String run(Path program, List<String> words, String input) throws Exception {
        if (program != null) return runProgram(program, words, input);
        SAID.reset();
        code = null;
        saidAtEnd = null;
        PrintStream both = new PrintStream(SAID, true, "UTF-8");
        System.setOut(both);
        System.setErr(both);
        System.setIn(new ByteArrayInputStream(input.getBytes(StandardCharsets.UTF_8)));
        String[] arguments = words.subList(1, words.size()).toArray(new String[0]);
        try {
            Class.forName(CLASSES.get(words.get(0))).getMethod("main", String[].class).invoke(null, (Object) arguments);
        } catch (InvocationTargetException error) {
            if (!(error.getCause() instanceof Ended)) {
                error.getCause().printStackTrace(both);
                code = 1;
            }
        }
        // It leaves its answers to other threads.
        boolean waits = words.get(0).endsWith("-verifiable-producer");
        for (int tries = 0; waits && SAID.toString().split("_send_success").length <= 3 && tries < 1000; tries++) Thread.sleep(10);
        // As at the end of a JVM.
        for (Runnable hook : HOOKS) {
            Thread thread = new Thread(hook);
            thread.setDaemon(true);
            thread.start();
            thread.join(10_000);
        }
        HOOKS.clear();
        return saidAtEnd != null ? saidAtEnd : SAID.toString(StandardCharsets.UTF_8);
    }

    static String runProgram(Path program, List<String> words, String input) throws Exception {
        List<String> command = new ArrayList<>(words);
        command.set(0, program.toString());
        Process process = new ProcessBuilder(command).redirectErrorStream(true).start();
        try (OutputStream out = process.getOutputStream()) {
            out.write(input.getBytes(StandardCharsets.UTF_8));
        } catch (IOException error) {
            // Some end without reading.
        }
        String said = new String(process.getInputStream().readAllBytes(), StandardCharsets.UTF_8);
        code = process.waitFor();
        return said;
    }

    public static void main(String[] args) throws Exception {
        String address = args[0], port = address.split(":")[1], next = String.valueOf(Integer.parseInt(port) + 1);
        Exit.setExitProcedure(Tools::end);
        Exit.setHaltProcedure(Tools::end);
        Exit.setShutdownHookAdder((name, hook) -> HOOKS.add(hook));
        // Logs go where errors go now, not into what tools say.
        org.slf4j.LoggerFactory.getLogger(Tools.class);
        PrintStream out = System.out;
        for (String line : Files.readAllLines(Path.of(args[2]))) {
            if (!line.startsWith("$ ")) continue;
            String[] parts = line.substring(2).split(" (?=[<~] )", 2);
            String more = parts.length > 1 ? words(parts[1]).get(1) : "";
            boolean reads = parts.length > 1 && parts[1].startsWith("<");
            List<String> words = words(parts[0]);
            for (ListIterator<String> at = words.listIterator(); at.hasNext();) {
                String word = at.next().replace("ADDRESS", address).replace("CONTROLLER", address.replace(port, next)).replace("DATA", args[1]);
                if (word.startsWith("{")) {
                    Path file = Files.createTempFile("tools", ".json");
                    file.toFile().deleteOnExit();
                    word = Files.writeString(file, word).toString();
                }
                at.set(word);
            }
            Path program = args.length > 3 ? Path.of(args[3], words.get(0)) : null;
            String text = run(program, words, reads ? more.replace("\\n", "\n") + "\n" : "");
            for (int tries = 0; !reads && !text.contains(more) && tries < 100; tries++) {
                Thread.sleep(100);
                text = run(program, words, "");
            }
            text = text.replace(address, "ADDRESS").replace(port, "PORT").replace(next, "NEXT");
            for (String[] name : NAMES) text = text.replaceAll(name[0], name[1]);
            if (line.contains("-perf-test") || line.contains("-latency")) text = text.replaceAll(MEASURED, "N");
            // The heading comes first in this order, too.
            if (line.startsWith("$ kafka-transactions")) text = withoutProducerIds(text).lines().sorted().collect(Collectors.joining("\n"));
            // It writes fields, and what its threads say, in any order.
            if (line.contains("-verifiable-producer")) text = inOrder(text);
            if (line.startsWith("$ kafka-groups") || line.contains("-groups --bootstrap-server ADDRESS --list")) text = sorted(text);
            // Its partitions come in a random order.
            if (line.startsWith("$ kafka-delete-records")) text = sorted(text);
            if (text.contains("SCRAM credential configs for")) text = sorted(text);
            if (line.startsWith("$ kafka-acls")) text = aclsInOrder(text);
            out.println(line);
            for (String row : text.split("\n")) if (!row.isBlank()) out.println(row.stripTrailing());
            if (code != null && code != 0) out.println("exit " + code);
            out.flush();
        }
        // Threads of theirs may still run.
        Runtime.getRuntime().halt(0);
    }
}
