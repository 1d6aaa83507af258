import java.io.*;
import java.nio.charset.StandardCharsets;
import java.nio.file.*;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.cert.*;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Base64;
import javax.net.ssl.*;
import org.apache.kafka.common.security.ssl.SslPrincipalMapper;

/** Prints what Java and Kafka make of each tab-separated case in a file. */
public class Reference {
    public static void main(String[] arguments) throws Exception {
        var out = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            String[] fields = line.split("\t", -1);
            X509Certificate[] chain = certificates(fields[1]);
            out.println(switch (fields[0]) {
                case "principal" -> principal(chain[0], fields[2]);
                case "trust" -> trust(chain, certificates(fields[2]));
                default -> store(chain, Path.of(fields[2]));
            });
        }
    }

    static X509Certificate[] certificates(String path) throws Exception {
        try (var in = new FileInputStream(path)) {
            return CertificateFactory.getInstance("X.509").generateCertificates(in).toArray(new X509Certificate[0]);
        }
    }

    static String principal(X509Certificate certificate, String rules) {
        try {
            return SslPrincipalMapper.fromRules(rules).getName(certificate.getSubjectX500Principal().getName());
        } catch (IOException | RuntimeException error) {
            return "rejected";
        }
    }

    static String trust(X509Certificate[] chain, X509Certificate[] trusted) throws Exception {
        var store = KeyStore.getInstance("JKS");
        store.load(null, null);
        for (int i = 0; i < trusted.length; i++) store.setCertificateEntry("ca" + i, trusted[i]);
        var factory = TrustManagerFactory.getInstance("PKIX");
        factory.init(store);
        try {
            ((X509TrustManager) factory.getTrustManagers()[0]).checkClientTrusted(chain, "EC");
            return "accepted";
        } catch (CertificateException error) {
            return "rejected";
        }
    }

    /** Writes a PKCS12 store whose key has a password of its own, which keytool cannot do. */
    static String store(X509Certificate[] chain, Path key) throws Exception {
        byte[] der = Base64.getMimeDecoder().decode(Files.readString(key).replaceAll("-----.*", ""));
        var store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        store.setKeyEntry("key", KeyFactory.getInstance("EC").generatePrivate(new PKCS8EncodedKeySpec(der)),
            "key-secret".toCharArray(), chain);
        try (var out = new FileOutputStream(key + ".p12")) {
            store.store(out, "store-secret".toCharArray());
        }
        return "written";
    }
}
