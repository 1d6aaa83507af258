package example;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Map;
import org.apache.avro.io.DecoderFactory;
import org.apache.avro.specific.SpecificDatumReader;
import org.apache.avro.specific.SpecificRecordBase;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.errors.SerializationException;
import org.apache.kafka.common.serialization.Deserializer;
import org.apache.kafka.common.utils.Utils;

/** Reads the registry's wire format into a generated Avro class, whichever compatible schema the producer used. */
public final class AvroDeserializer implements Deserializer<SpecificRecordBase> {
    private Registry registry;
    private SpecificRecordBase prototype;

    @Override
    public void configure(Map<String, ?> settings, boolean isKey) {
        registry = new Registry(settings);
        String name = isKey ? "specific.avro.key.type" : "specific.avro.value.type";
        var config = new ConfigDef().define(name, ConfigDef.Type.CLASS, ConfigDef.Importance.HIGH, "The generated class");
        var type = (Class<?>) config.parse(settings).get(name);
        prototype = Utils.newInstance(type.asSubclass(SpecificRecordBase.class));
    }

    @Override
    public SpecificRecordBase deserialize(String topic, byte[] bytes) {
        if (bytes == null) {
            return null;
        }
        int header = AvroSerializer.HEADER_BYTES;
        if (bytes.length < header || bytes[0] != AvroSerializer.MAGIC) {
            throw new SerializationException("a record of " + topic + " does not begin with a schema id");
        }
        var written = registry.schemaOf(ByteBuffer.wrap(bytes).getInt(1));
        var reader = new SpecificDatumReader<SpecificRecordBase>(written, prototype.getSchema(), prototype.getSpecificData());
        try {
            return reader.read(null, DecoderFactory.get().binaryDecoder(bytes, header, bytes.length - header, null));
        } catch (IOException error) {
            throw new SerializationException("cannot decode a record of " + topic, error);
        }
    }
}
