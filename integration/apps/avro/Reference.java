import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.time.LocalDateTime;
import java.time.ZoneOffset;
import java.time.format.DateTimeFormatter;
import java.time.temporal.TemporalAccessor;
import java.util.ArrayList;
import java.util.Base64;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.UUID;
import org.apache.avro.Conversions;
import org.apache.avro.LogicalTypes;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;
import org.apache.avro.data.TimeConversions;
import org.apache.avro.generic.GenericData;
import org.apache.avro.generic.GenericDatumWriter;
import org.apache.avro.io.Encoder;
import org.apache.avro.io.EncoderFactory;

/**
 * Apache Avro's results for generated cases: {@code Reference pairs|logical INPUT OUTPUT}.
 * Both files have one case on each line, with tabs between the columns.
 */
public final class Reference {
    private static final Random RANDOM = new Random(1);
    private static final GenericData MODEL = new GenericData();
    private static final EncoderFactory ENCODERS = new EncoderFactory().configureBlockSize(64);
    /** Some of these resemble a union's branch names or other types' values. */
    private static final List<String> STRINGS =
        List.of("", "x", "map", "string", "null", "NaN", "S1", "\"\\\t\n\u0085\u20ac\ud83d\ude00");

    private Reference() {}

    public static void main(String[] args) throws IOException {
        List.of(
            new Conversions.DecimalConversion(),
            new Conversions.UUIDConversion(),
            new TimeConversions.DateConversion(),
            new TimeConversions.TimeMillisConversion(),
            new TimeConversions.TimeMicrosConversion(),
            new TimeConversions.TimestampMillisConversion(),
            new TimeConversions.TimestampMicrosConversion(),
            new TimeConversions.TimestampNanosConversion(),
            new TimeConversions.LocalTimestampMillisConversion(),
            new TimeConversions.LocalTimestampMicrosConversion(),
            new TimeConversions.LocalTimestampNanosConversion()
        ).forEach(MODEL::addLogicalTypeConversion);
        List<String> results = new ArrayList<>();
        for (String line : Files.readAllLines(Path.of(args[1]))) {
            String[] columns = line.split("\t");
            try {
                Schema first = new Schema.Parser().parse(columns[0]);
                results.add(args[0].equals("pairs")
                    ? pair(first, new Schema.Parser().parse(columns[1]))
                    : logical(first));
            } catch (RuntimeException e) {
                throw new IllegalArgumentException(line, e);
            }
        }
        Files.write(Path.of(args[2]), results);
    }

    /** The verdict, the printed writer, and a random value as binary, sized blocks and JSON. */
    private static String pair(Schema reader, Schema writer) throws IOException {
        Object value = value(writer, 0);
        ByteArrayOutputStream blocks = new ByteArrayOutputStream();
        ByteArrayOutputStream json = new ByteArrayOutputStream();
        write(writer, value, ENCODERS.blockingBinaryEncoder(blocks, null));
        try {
            write(writer, value, ENCODERS.jsonEncoder(writer, json));
        } catch (NullPointerException e) {
            // JsonEncoder fails on some mutually recursive records.
            json.reset();
        }
        return String.join("\t",
            SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType().name(),
            writer.toString(),
            binary(writer, value),
            Base64.getEncoder().encodeToString(blocks.toByteArray()),
            json.toString(StandardCharsets.UTF_8));
    }

    /** A random value of a logical type, as text and as binary. */
    private static String logical(Schema schema) throws IOException {
        String name = schema.getLogicalType().getName();
        if (schema.getLogicalType() instanceof LogicalTypes.Decimal decimal) {
            BigInteger digits = new BigInteger(RANDOM.nextInt(3 * decimal.getPrecision()), RANDOM);
            BigDecimal value =
                new BigDecimal(RANDOM.nextBoolean() ? digits : digits.negate(), decimal.getScale());
            return value.toPlainString() + "\t" + binary(schema, value);
        }
        if (name.equals("uuid")) {
            UUID value = new UUID(RANDOM.nextLong(), RANDOM.nextLong());
            return value + "\t" + binary(schema, value);
        }
        Instant instant = Instant.EPOCH.plusNanos(RANDOM.nextLong());
        LocalDateTime local = LocalDateTime.ofInstant(instant, ZoneOffset.UTC);
        int digits = name.endsWith("millis") ? 3 : name.endsWith("micros") ? 6 : 9;
        String time = "HH:mm:ss." + "S".repeat(digits);
        return switch (name.split("-")[0]) {
            case "date" -> temporal(schema, local.toLocalDate(), "uuuu-MM-dd");
            case "time" -> temporal(schema, local.toLocalTime(), time);
            case "local" -> temporal(schema, local, "uuuu-MM-dd'T'" + time);
            default -> temporal(schema, instant, "uuuu-MM-dd'T'" + time + "X");
        };
    }

    private static String temporal(Schema schema, TemporalAccessor value, String pattern)
            throws IOException {
        String text = DateTimeFormatter.ofPattern(pattern).withZone(ZoneOffset.UTC).format(value);
        return text + "\t" + binary(schema, value);
    }

    /** Recursion passes through an array or a nullable union, and ends there below some depth. */
    private static Object value(Schema schema, int depth) {
        int size = depth > 5 ? 0 : RANDOM.nextInt(3);
        return switch (schema.getType()) {
            case NULL -> null;
            case BOOLEAN -> RANDOM.nextBoolean();
            case INT -> RANDOM.nextInt() >> RANDOM.nextInt(32);
            case LONG -> RANDOM.nextLong() >> RANDOM.nextInt(64);
            case FLOAT -> (float) floating(45);
            case DOUBLE -> floating(320);
            case STRING -> pick(STRINGS);
            case BYTES -> ByteBuffer.wrap(bytes(size));
            case FIXED -> new GenericData.Fixed(schema, bytes(schema.getFixedSize()));
            case ENUM -> new GenericData.EnumSymbol(schema, pick(schema.getEnumSymbols()));
            case UNION ->
                size == 0 && schema.isNullable() ? null : value(pick(schema.getTypes()), depth);
            case ARRAY -> {
                List<Object> items = new ArrayList<>();
                while (items.size() < size) {
                    items.add(value(schema.getElementType(), depth + 1));
                }
                yield items;
            }
            case MAP -> {
                Map<String, Object> entries = new LinkedHashMap<>();
                while (entries.size() < size) {
                    entries.put(pick(STRINGS), value(schema.getValueType(), depth + 1));
                }
                yield entries;
            }
            case RECORD -> {
                GenericData.Record fields = new GenericData.Record(schema);
                for (Schema.Field field : schema.getFields()) {
                    fields.put(field.pos(), value(field.schema(), depth + 1));
                }
                yield fields;
            }
        };
    }

    private static double floating(int exponent) {
        return RANDOM.nextInt(20) == 0
            ? Double.NaN
            : RANDOM.nextGaussian() * Math.pow(10, RANDOM.nextInt(-exponent, exponent));
    }

    private static <T> T pick(List<T> choices) {
        return choices.get(RANDOM.nextInt(choices.size()));
    }

    private static byte[] bytes(int size) {
        byte[] bytes = new byte[size];
        RANDOM.nextBytes(bytes);
        return bytes;
    }

    private static String binary(Schema schema, Object value) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        write(schema, value, ENCODERS.directBinaryEncoder(bytes, null));
        return Base64.getEncoder().encodeToString(bytes.toByteArray());
    }

    private static void write(Schema schema, Object value, Encoder encoder) throws IOException {
        new GenericDatumWriter<Object>(schema, MODEL).write(value, encoder);
        encoder.flush();
    }
}
