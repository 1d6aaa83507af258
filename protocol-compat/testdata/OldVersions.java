import java.nio.ByteBuffer;
import java.util.*;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.message.*;
import org.apache.kafka.common.protocol.*;
import org.apache.kafka.common.protocol.types.*;
import org.apache.kafka.common.record.*;

/**
 * Writes old-versions.tsv: bodies in the versions that Kafka 4.0 removed, and messages of the formats before batches, by the
 * classes of Apache Kafka 3.9, which still has them:
 *
 * java -cp "$(KAFKA_VERSION=3.9.1 integration/kafka/kafka.sh fetch)/*" protocol-compat/testdata/OldVersions.java > protocol-compat/testdata/old-versions.tsv
 */
public class OldVersions {
    /** Key, and the oldest version that 4.0 kept. */
    static final int[][] KEPT = {{0, 3}, {1, 4}, {2, 1}, {8, 2}, {9, 1}, {19, 2}, {20, 1}, {23, 2}, {32, 1}, {34, 1}, {35, 1}};
    /** These follow the messages, so that adding one changes no earlier row. */
    static final int[][] SECURITY = {{29, 1}, {30, 1}, {31, 1}, {38, 1}, {39, 1}, {40, 1}, {41, 1}};
    static final int EACH = 4;
    static final Random RANDOM = new Random(896);

    static Object any(Type type) {
        if (type.isNullable() && RANDOM.nextInt(4) == 0) return null;
        if (type.isArray()) {
            Object[] elements = new Object[RANDOM.nextInt(4)];
            Arrays.setAll(elements, at -> any(type.arrayElementType().get()));
            return elements;
        }
        if (type instanceof Schema) {
            Struct struct = new Struct((Schema) type);
            for (BoundField field : ((Schema) type).fields()) struct.set(field, any(field.def.type));
            return struct;
        }
        switch (type.toString().replace("NULLABLE_", "")) {
            case "BOOLEAN": return RANDOM.nextBoolean();
            case "INT8": return (byte) RANDOM.nextInt(6);
            case "INT16": return (short) RANDOM.nextInt(90);
            case "INT32": return RANDOM.nextInt();
            case "INT64": return RANDOM.nextLong();
            case "STRING": return "text-é-".substring(RANDOM.nextInt(7)) + RANDOM.nextInt(100);
            case "BYTES": {
                byte[] bytes = new byte[RANDOM.nextInt(20)];
                RANDOM.nextBytes(bytes);
                return ByteBuffer.wrap(bytes);
            }
            case "RECORDS": {
                byte[] bytes = new byte[RANDOM.nextInt(20)];
                RANDOM.nextBytes(bytes);
                return MemoryRecords.readableRecords(ByteBuffer.wrap(bytes));
            }
            default: throw new IllegalStateException(type.toString());
        }
    }

    static ByteBuffer body(Schema schema) {
        Struct struct = (Struct) any(schema);
        ByteBuffer body = ByteBuffer.allocate(struct.sizeOf());
        struct.writeTo(body);
        body.flip();
        return body;
    }

    static String hex(ByteBuffer bytes) {
        StringBuilder text = new StringBuilder();
        for (int at = bytes.position(); at < bytes.limit(); at++) text.append(String.format("%02x", bytes.get(at)));
        return text.length() == 0 ? "-" : text.toString();
    }

    /** The same message in another version. */
    static ByteBuffer in(ApiMessage message, ByteBuffer body, int from, int to) {
        message.read(new ByteBufferAccessor(body.duplicate()), (short) from);
        if (message instanceof ListOffsetsRequestData)
            for (var topic : ((ListOffsetsRequestData) message).topics()) topic.partitions().forEach(part -> part.setMaxNumOffsets(1));
        if (message instanceof OffsetCommitRequestData)
            for (var topic : ((OffsetCommitRequestData) message).topics()) topic.partitions().forEach(part -> part.setCommitTimestamp(-1));
        if (message instanceof DescribeConfigsResponseData)
            for (var result : ((DescribeConfigsResponseData) message).results())
                result.configs().forEach(config -> config.setIsDefault(config.configSource() == 1));
        // Version 0 has only literal patterns.
        if (message instanceof DescribeAclsResponseData)
            ((DescribeAclsResponseData) message).resources().forEach(resource -> resource.setPatternType((byte) 3));
        if (message instanceof DeleteAclsResponseData)
            for (var result : ((DeleteAclsResponseData) message).filterResults()) result.matchingAcls().forEach(acl -> acl.setPatternType((byte) 3));
        return MessageUtil.toByteBuffer(message, (short) to);
    }

    /** Version 0 says in the place of a config's source whether it is a default: the answer as Kelda writes it for that version. */
    static ByteBuffer withDefaults(ByteBuffer body) {
        DescribeConfigsResponseData message = new DescribeConfigsResponseData(new ByteBufferAccessor(body), (short) 1);
        for (var result : message.results()) result.configs().forEach(config -> config.setConfigSource((byte) (config.configSource() % 2)));
        return MessageUtil.toByteBuffer(message, (short) 1);
    }

    static void bodies(int[][] rows) {
        for (int[] row : rows) {
            ApiMessageType api = ApiMessageType.fromApiKey((short) row[0]);
            int kept = row[1];
            for (int version = 0; version < kept; version++) {
                for (int n = 0; n < EACH; n++) {
                    ByteBuffer old = body(api.requestSchemas()[version]);
                    System.out.printf("request\t%d\t%d\t%s\t%s%n", row[0], version, hex(old), hex(in(api.newRequest(), old, version, kept)));
                }
                for (int n = 0; n < EACH; n++) {
                    // Nothing of version 0 is in later ones.
                    boolean alone = api == ApiMessageType.LIST_OFFSETS;
                    ByteBuffer answer = body(api.responseSchemas()[alone ? version : kept]);
                    if (api == ApiMessageType.DESCRIBE_CONFIGS) answer = withDefaults(answer);
                    ByteBuffer old = alone ? answer : in(api.newResponse(), answer, kept, version);
                    System.out.printf("response\t%d\t%d\t%s\t%s%n", row[0], version, hex(old), alone ? "-" : hex(answer));
                }
            }
        }
    }

    static ByteBuffer records(int magic, CompressionType codec, TimestampType stamp, boolean timed) {
        long append = 7_777L;
        MemoryRecordsBuilder builder = MemoryRecords.builder(
            ByteBuffer.allocate(10_000), (byte) magic, Compression.of(codec).build(), stamp, 50L, append);
        for (int n = 0; n < 6; n++) {
            byte[] key = n == 1 ? null : ("key-" + n).getBytes();
            byte[] value = n == 2 ? null : n == 3 ? new byte[0] : "value ".repeat(20 * n).getBytes();
            long time = stamp == TimestampType.LOG_APPEND_TIME ? append : 1_000 + 10 * (n ^ 3);
            builder.append(timed ? time : RecordBatch.NO_TIMESTAMP, key, value);
        }
        return builder.build().buffer();
    }

    /** Six records from offset 50 on: as messages, and as the batch that says the same. */
    static void messages() {
        for (int magic = 0; magic < 2; magic++)
            for (CompressionType codec : CompressionType.values())
                for (TimestampType stamp : List.of(TimestampType.CREATE_TIME, TimestampType.LOG_APPEND_TIME)) {
                    if (codec == CompressionType.ZSTD || (magic == 0 && stamp == TimestampType.LOG_APPEND_TIME)) continue;
                    System.out.printf("messages\t%d\t%d\t%s\t%s%n", magic, codec.id,
                        hex(records(magic, codec, stamp, magic > 0)), hex(records(2, codec, stamp, magic > 0)));
                }
    }

    public static void main(String[] arguments) {
        System.out.println("# Made by OldVersions.java: request or response, key, version, body, the same in the oldest version that Kafka 4.0 kept;");
        System.out.println("# messages, magic, codec, their bytes, the same records as a batch.");
        bodies(KEPT);
        messages();
        bodies(SECURITY);
    }
}
