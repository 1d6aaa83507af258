package example;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Map;
import org.apache.avro.io.EncoderFactory;
import org.apache.avro.specific.SpecificDatumWriter;
import org.apache.avro.specific.SpecificRecordBase;
import org.apache.kafka.common.errors.SerializationException;
import org.apache.kafka.common.serialization.Serializer;

/** Writes a generated Avro class in the registry's wire format: a zero byte, the schema's id in four bytes, and the data. */
public final class AvroSerializer implements Serializer<SpecificRecordBase> {
    static final byte MAGIC = 0;
    static final int HEADER_BYTES = 5;

    private Registry registry;
    private String subjectSuffix;

    @Override
    public void configure(Map<String, ?> settings, boolean isKey) {
        registry = new Registry(settings);
        subjectSuffix = isKey ? "-key" : "-value";
    }

    @Override
    public byte[] serialize(String topic, SpecificRecordBase value) {
        if (value == null) {
            return null;
        }
        int id = registry.idOf(topic + subjectSuffix, value.getSchema());
        var bytes = new ByteArrayOutputStream();
        bytes.writeBytes(ByteBuffer.allocate(HEADER_BYTES).put(MAGIC).putInt(id).array());
        try {
            new SpecificDatumWriter<>(value.getSchema(), value.getSpecificData())
                .write(value, EncoderFactory.get().directBinaryEncoder(bytes, null));
        } catch (IOException error) {
            throw new SerializationException("cannot encode a record for " + topic, error);
        }
        return bytes.toByteArray();
    }
}
