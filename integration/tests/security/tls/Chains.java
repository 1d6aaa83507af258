import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.math.BigInteger;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.nio.charset.StandardCharsets;
import java.security.*;
import java.security.cert.CertificateFactory;
import java.security.cert.X509Certificate;
import java.security.spec.*;
import java.util.*;
import javax.net.ssl.TrustManagerFactory;
import javax.net.ssl.X509TrustManager;
import sun.security.util.HostnameChecker;

/**
 * Generates certificate chains and host names, and prints Java's verdict on each. The arguments are
 * the seed and the count. A line has these fields, separated by tabs: the changes made to a valid
 * chain, the host (empty for a client), the trust store, the chain, the peer's key, and "accepted"
 * or Java's error.
 */
public class Chains {
    static final String KEY_ID = "2.5.29.14", USAGE = "2.5.29.15", NAMES = "2.5.29.17",
        BASIC = "2.5.29.19", CONSTRAINTS = "2.5.29.30", POLICIES = "2.5.29.32",
        MAPPINGS = "2.5.29.33", AUTHORITY = "2.5.29.35", POLICY_LIMITS = "2.5.29.36",
        PURPOSES = "2.5.29.37", NO_ANY_POLICY = "2.5.29.54", NETSCAPE = "2.16.840.1.113730.1.1",
        SERVER = "1.3.6.1.5.5.7.3.1", CLIENT = "1.3.6.1.5.5.7.3.2", ANY_POLICY = "2.5.29.32.0";
    static final int UTF8 = 0x0c, PRINTABLE = 0x13, IA5 = 0x16, BMP = 0x1e;
    static final byte[] NULL = der(5), TRUE = der(1, new byte[] {-1});
    static final Map<String, KeyPair> KEYS = new HashMap<>();
    static final Map<String, byte[]> SIGNATURES = new HashMap<>();

    record Extension(String oid, boolean critical, byte[] value) {}

    /** A certificate before it is signed. */
    static final class Draft {
        Draft issuer = this;
        int version = 3, serial;
        byte[] subject, issuerName;
        String key, signingKey, digest = "SHA256", from = "20200101", until = "21200101";
        int pssSalt = -1;
        final List<Extension> extensions = new ArrayList<>();

        void set(String oid, boolean critical, byte[] value) {
            remove(oid);
            extensions.add(new Extension(oid, critical, value));
        }

        void remove(String oid) {
            extensions.removeIf(it -> it.oid.equals(oid));
        }

        Draft copy() {
            var copy = new Draft();
            copy.issuer = issuer == this ? copy : issuer;
            copy.serial = serial + 100;
            copy.subject = subject;
            copy.key = key;
            copy.extensions.addAll(extensions);
            return copy;
        }

        byte[] sign() throws GeneralSecurityException {
            String signer = signingKey == null ? issuer.key : signingKey;
            PrivateKey secret = keyPair(signer).getPrivate();
            String type = secret.getAlgorithm(), name;
            int salt = type.equals("RSASSA-PSS") ? Math.max(pssSalt, 32) : type.equals("RSA") ? pssSalt : -1;
            PSSParameterSpec pss = null;
            byte[] id;
            int index = List.of("SHA1", "SHA224", "SHA256", "SHA384", "SHA512").indexOf(digest);
            if (salt >= 0) {
                name = "RSASSA-PSS";
                pss = pss(salt);
                var parameters = AlgorithmParameters.getInstance(name);
                parameters.init(pss);
                try {
                    id = sequence(oid("1.2.840.113549.1.1.10"), parameters.getEncoded());
                } catch (java.io.IOException error) {
                    throw new GeneralSecurityException(error);
                }
            } else if (type.equals("RSA")) {
                name = digest + "withRSA";
                id = sequence(oid("1.2.840.113549.1.1." + List.of(5, 14, 11, 12, 13).get(index)), NULL);
            } else if (type.equals("EC")) {
                name = digest + "withECDSA";
                id = sequence(oid("1.2.840.10045.4." + (index == 0 ? "1" : "3." + index)));
            } else {
                name = "EdDSA";
                id = sequence(oid(signer.startsWith("Ed448") ? "1.3.101.113" : "1.3.101.112"));
            }
            byte[][] encoded = extensions.stream()
                .map(it -> sequence(oid(it.oid), it.critical ? TRUE : new byte[0], der(4, it.value)))
                .toArray(byte[][]::new);
            byte[] body = sequence(version == 1 ? new byte[0] : der(0xa0, integer(2, version - 1)),
                integer(2, serial), id, issuerName == null ? issuer.subject : issuerName,
                sequence(text(0x18, from + "000000Z"), text(0x18, until + "000000Z")),
                subject, keyPair(key).getPublic().getEncoded(),
                version < 3 || encoded.length == 0 ? new byte[0] : der(0xa3, sequence(encoded)));
            // Most chains share most of their certificates, and signing takes most of the time.
            String cached = signer + base64(body);
            if (!SIGNATURES.containsKey(cached)) {
                var signature = Signature.getInstance(name);
                if (pss != null) signature.setParameter(pss);
                signature.initSign(secret);
                signature.update(body);
                SIGNATURES.put(cached, signature.sign());
            }
            return sequence(body, id, der(3, new byte[1], SIGNATURES.get(cached)));
        }
    }

    final Random random;
    final Set<String> changes = new TreeSet<>();
    /** The peer's certificate, its issuers, and last the root. */
    final List<Draft> path = new ArrayList<>();
    final List<Draft> sent = new ArrayList<>(), trusted = new ArrayList<>();
    final Draft leaf, root;
    String host;

    public static void main(String[] arguments) throws Exception {
        var random = new Random(Long.parseLong(arguments[0]));
        for (int left = Integer.parseInt(arguments[1]); left > 0; left--) {
            System.out.println(new Chains(random).generate());
        }
    }

    /** Starts from a valid chain. */
    Chains(Random random) {
        this.random = random;
        int issuers = oneIn(40) ? 6 : pick(0, 1, 1, 1, 2, 2, 3);
        for (int level = 0; level < issuers + 2; level++) {
            var draft = new Draft();
            String name = level == 0 ? "Peer One" : level > issuers ? "Root CA" : "CA " + level;
            draft.serial = level + 1;
            draft.subject = name(UTF8, "O=Corp", "CN=" + name);
            draft.key = "P-256 " + name;
            if (level > 0) {
                draft.set(BASIC, true, sequence(TRUE));
                path.get(level - 1).issuer = draft;
            }
            path.add(draft);
        }
        leaf = path.get(0);
        root = path.get(issuers + 1);
        sent.addAll(path.subList(0, issuers + 1));
        trusted.add(root);
        host = oneIn(2) ? "" : "a.corp.test";
        leaf.set(NAMES, false, sequence(general("DNS:a.corp.test")));
    }

    String generate() throws GeneralSecurityException {
        int theme = random.nextInt(10);
        if (theme < 2) hostNames();
        else if (theme < 5 && path.size() > 3 && oneIn(6)) rareConstraints();
        else if (theme < 5) nameConstraints();
        else if (theme < 6) policies();
        for (int left = theme >= 6 ? pick(1, 1, 2) : oneIn(6) ? 1 : 0; left > 0; left--) change();
        if (oneIn(3)) rearrange();
        if (trusted.get(trusted.size() - 1).extensions.stream().anyMatch(it -> it.oid.equals(CONSTRAINTS))) {
            changes.add("trusted-constraints");
        }
        List<byte[]> store = new ArrayList<>(), chain = new ArrayList<>();
        for (Draft draft : trusted) store.add(draft.sign());
        for (Draft draft : sent) chain.add(draft.sign());
        return String.join("\t", String.join(" ", changes), host, list(store), list(chain),
            base64(keyPair(leaf.key).getPrivate().getEncoded()), verdict(store, chain));
    }

    String verdict(List<byte[]> store, List<byte[]> encoded) {
        try {
            var keyStore = KeyStore.getInstance("JKS");
            keyStore.load(null, null);
            for (byte[] der : store) keyStore.setCertificateEntry("ca" + keyStore.size(), parse(der));
            var factory = TrustManagerFactory.getInstance("PKIX");
            factory.init(keyStore);
            var manager = (X509TrustManager) factory.getTrustManagers()[0];
            var chain = new X509Certificate[encoded.size()];
            for (int i = 0; i < chain.length; i++) chain[i] = parse(encoded.get(i));
            if (host.isEmpty()) {
                manager.checkClientTrusted(chain, "EC");
            } else {
                // JSSE passes this type for TLS 1.3, and removes the host's final dot.
                manager.checkServerTrusted(chain, "UNKNOWN");
                HostnameChecker.getInstance(HostnameChecker.TYPE_TLS)
                    .match(host.replaceAll("\\.$", ""), chain[0], false);
            }
            return "accepted";
        } catch (GeneralSecurityException | java.io.IOException | RuntimeException error) {
            return error.toString().replaceAll("[^ -~]", " ");
        }
    }

    /** Changes one property of one certificate. */
    void change() {
        Draft any = pick(path), issuer = pick(path.subList(1, path.size()));
        Draft issued = path.get(path.indexOf(issuer) - 1);
        String change = pick("validity", "ca-flag", "path-length", "path-length", "usage", "usage",
            "issuer-usage", "purposes", "purposes", "netscape", "unknown-extension", "critical", "repeated",
            "malformed", "version", "forged", "algorithm", "algorithm", "pss", "issuer-name",
            "authority-id", "empty-subject", "rollover");
        changes.add(change);
        switch (change) {
            case "validity" -> {
                if (oneIn(2)) any.until = "20210101";
                else any.from = "21190101";
            }
            case "ca-flag" -> {
                if (oneIn(3)) any.remove(BASIC);
                else any.set(BASIC, oneIn(2), any == leaf ? sequence(TRUE) : sequence());
            }
            case "path-length" -> issuer.set(BASIC, true, sequence(TRUE, integer(2, pick(0, 0, 1, 2))));
            case "usage" -> any.set(USAGE, oneIn(2), bits(pick(0x80, 0x84, 0x06, 0xa0, 0x20, 0x08, 0x02)));
            case "issuer-usage" -> issuer.set(USAGE, oneIn(2), bits(pick(0x80, 0x04, 0x86)));
            case "purposes" -> {
                String purpose = pick(SERVER, CLIENT, PURPOSES + ".0", "1.3.6.1.4.1.311.10.3.3");
                if (purpose.contains("311")) changes.add("gated-crypto");
                (oneIn(2) ? leaf : any).set(PURPOSES, oneIn(2), sequence(oid(purpose), oid("1.2.3")));
            }
            case "netscape" -> (oneIn(2) ? leaf : any).set(NETSCAPE, oneIn(5), bits(pick(0x80, 0x40, 0xc0, 0x04)));
            case "unknown-extension" -> any.set("1.2.3.4", oneIn(2), NULL);
            case "critical" -> {
                if (oneIn(2)) any.set(KEY_ID, true, text(4, "id"));
                else any.set("2.5.29.18", true, sequence(general("DNS:ca.test")));
            }
            case "repeated" -> {
                var extension = new Extension(pick(BASIC, "1.2.3.4"), false, sequence(TRUE));
                pick(sent).extensions.addAll(List.of(extension, extension));
            }
            case "malformed" -> pick(sent).set(
                pick(USAGE, PURPOSES, NAMES, CONSTRAINTS, POLICIES, AUTHORITY, BASIC), oneIn(3), der(4, NULL));
            case "version" -> {
                (oneIn(2) ? any : issuer).version = pick(1, 1, 2);
                if (oneIn(3)) trusted.set(0, issuer);
            }
            case "forged" -> any.signingKey = "P-256 other";
            case "algorithm" -> {
                issuer.key = pick("RSA-2048", "RSA-2048", "RSA-1024", "P-384", "P-521", "Ed25519", "Ed448", "P-256");
                issued.digest = pick("SHA1", "SHA224", "SHA256", "SHA256", "SHA384", "SHA512");
                if (oneIn(3)) leaf.key = pick("RSA-2048 peer", "P-384 peer", "Ed25519 peer");
                if (issuer.key.matches("RSA-1024|Ed448") || issued.digest.matches("SHA1|SHA224")) {
                    changes.add("unsupported-algorithm");
                }
            }
            case "pss" -> {
                issuer.key = pick("RSA-2048", "RSA-2048", "PSS", "PSS limited");
                issued.pssSalt = pick(0, 20, 32, 64, 222);
            }
            case "issuer-name" -> {
                String name = issuer == root ? "Root CA" : "CA " + path.indexOf(issuer);
                String spelling = pick(name, name.toUpperCase(Locale.ROOT), " " + name.replace(" ", "  "),
                    name + "x", name.replace("C", "\uff23"));
                if (spelling.contains("\uff23")) changes.add("unicode-name");
                int type = spelling.contains("\uff23") ? UTF8 : pick(UTF8, PRINTABLE, PRINTABLE, BMP);
                issued.issuerName = name(type, "O=Corp", "CN=" + spelling);
            }
            case "authority-id" -> {
                if (!oneIn(4)) issuer.set(KEY_ID, false, text(4, "id"));
                byte[] serial = concat(der(0xa1, der(0xa4, issuer.issuer.subject)),
                    integer(0x82, issuer.serial + pick(0, 0, 50)));
                issued.set(AUTHORITY, false,
                    sequence(text(0x80, pick("id", "id", "other")), oneIn(2) ? serial : new byte[0]));
            }
            case "empty-subject" -> {
                leaf.subject = sequence();
                leaf.set(NAMES, !oneIn(3), sequence(general("DNS:a.corp.test")));
            }
            default -> {
                // The CA has signed its own new key.
                Draft renewed = issuer.copy();
                renewed.key = "P-256 renewed " + path.size();
                renewed.issuer = issuer;
                issued.issuer = renewed;
                path.add(path.indexOf(issuer), renewed);
                sent.add(sent.indexOf(issued) + 1, renewed);
                if (oneIn(3)) {
                    changes.add("several-self-issued");
                    Draft abandoned = renewed.copy();
                    abandoned.key = "P-256 abandoned";
                    sent.add(abandoned);
                }
            }
        }
    }

    /** Changes which certificates are sent or trusted, or their order. */
    void rearrange() {
        Draft issuer = pick(path.subList(1, path.size())), twin = issuer.copy();
        String change = pick("root-sent", "shuffled", "missing", "stranger", "twin-sent", "twin-trusted",
            "issuer-trusted", "peer-trusted", "cross-signed");
        changes.add(change);
        switch (change) {
            case "root-sent" -> sent.add(root);
            case "shuffled" -> {
                sent.add(root);
                Collections.shuffle(sent.subList(1, sent.size()), random);
            }
            case "missing" -> sent.remove(issuer);
            case "stranger" -> {
                twin.subject = name(UTF8, "CN=Stranger");
                if (oneIn(3)) trusted.set(0, twin);
                else sent.add(1 + random.nextInt(sent.size()), twin);
            }
            case "twin-sent" -> {
                if (changes.contains("rollover")) changes.add("several-self-issued");
                if (oneIn(2)) twin.key = "P-256 other";
                else twin.until = "20210101";
                sent.add(1 + random.nextInt(sent.size()), twin);
            }
            case "twin-trusted" -> {
                twin.key = "P-256 other";
                trusted.add(0, twin);
            }
            case "issuer-trusted" -> trusted.set(0, issuer);
            case "peer-trusted" -> trusted.set(0, leaf);
            default -> {
                // An old root, which is not trusted, has also signed this CA.
                twin.issuerName = name(UTF8, "CN=Old root");
                twin.signingKey = "P-256 other";
                sent.add(1 + random.nextInt(sent.size()), twin);
            }
        }
    }

    void hostNames() {
        String[] patterns = pick(
            new String[] {"a.corp.test", "A.Corp.TEST", "a.corp.test.", "*.corp.test", "*.*.test", "a.*.test",
                "a*.corp.test", "*a.corp.test", "*.test", "corp.test", "*", "a.corp.test\0.x", " a.corp.test"},
            new String[] {"Kafka-1.corp.test.", "kafka-1.corp.test", "k*1.corp.test", "k*-*.corp.test",
                "*-2.corp.test", "kafka-1*.corp.test", "kafka*a-1.corp.test", "**.corp.test", ".corp.test"},
            new String[] {"b.a.corp.test", "*.corp.test", "*.a.corp.test", "b.a.corp.test", "a.corp.test"},
            new String[] {"localhost", "LOCALHOST", "*", "local*", "*.", "localhost.", "localhost.corp.test"},
            new String[] {"xn--bcher-kva.test", "xn--bcher-kva.test", "*.test", "xn--*.test", "b*.test", "*a.test"},
            new String[] {"10.0.0.1", "10.0.0.1", "IP:10.0.0.1", "IP:10.0.0.1", "IP:10.0.0.2", "*.0.0.1", "IP:::1"},
            new String[] {"2001:db8::1", "IP:2001:db8:0:0:0:0:0:1", "IP:2001:db8::2", "2001:db8::1", "IP:10.0.0.1"},
            new String[] {"::ffff:10.0.0.1", "IP:10.0.0.1", "IP:::a00:1"});
        host = patterns[0];
        var candidates = Arrays.asList(patterns).subList(1, patterns.length);
        var names = new ArrayList<String>();
        for (int left = pick(0, 1, 1, 2); left > 0; left--) {
            String pattern = pick(candidates);
            names.add(pattern.startsWith("IP:") ? pattern : "DNS:" + pattern);
        }
        if (oneIn(4)) {
            names.add(pick("URI:spiffe://corp.test/a", "URI:urn:a:b", "email:a@corp.test", "DNS:a_b.test", "other:",
                "URI:spiffe://a_b/c", "URI:https://[::1]:1/"));
        } else if (oneIn(8)) {
            changes.add("malformed");
            names.add(pick("URI:corp.test", "URI:a://b c", "URI:a://b./", "email:a@"));
        }
        String common = "CN=" + pick(candidates).replace("IP:", "");
        leaf.subject = oneIn(4) ? name(UTF8, pick("CN=other", "O=Corp"), common, pick("CN=other", "OU=x"))
            : name(pick(UTF8, UTF8, IA5, BMP), common);
        alternativeNames(names);
        changes.add(host.startsWith("xn--") ? "international-host" : "host");
        if ((common + names).contains(".*.")) changes.add("inner-wildcard");
    }

    void nameConstraints() {
        // Each form has the bases of subtrees, and then names.
        String[][][] forms = {
            {{"DNS:corp.test", "DNS:corp.test", "DNS:CORP.test", "DNS:a.corp.test", "DNS:test", "DNS:other.test",
                // Java 25 matches a leading dot, as Kelda does. Java 17 does not.
                Runtime.version().feature() >= 25 ? "DNS:.corp.test" : "DNS:b.corp.test"},
                {"DNS:a.corp.test", "DNS:A.CORP.TEST", "DNS:corp.test", "DNS:xcorp.test", "DNS:*.corp.test", "DNS:b.other.test"}},
            {{"URI:corp.test", "URI:corp.test", "URI:.corp.test", "URI:.test", "URI:other.test"},
                {"URI:spiffe://corp.test/a", "URI:spiffe://a.corp.test/a", "URI:https://u@CORP.test:1/?q",
                    "URI:spiffe://other.test/corp.test", "URI:a://corp.test@other.test", "URI:urn:corp.test",
                    "URI:a://10.0.0.1/", "URI:a://xcorp.test", "URI:a://a_b.corp.test"}},
            {{"email:corp.test", "email:corp.test", "email:.corp.test", "email:a@corp.test", "email:other.test"},
                {"email:a@corp.test", "email:A@Corp.test", "email:ba@corp.test", "email:a@b.corp.test", "email:a@xcorp.test"}},
            {{"IP:10.0.0.0/255.0.0.0", "IP:10.1.0.0/255.255.0.0", "IP:0.0.0.0/0.0.0.0", "IP:2001:db8::/ffff:ffff::"},
                {"IP:10.0.0.1", "IP:10.1.2.3", "IP:192.0.2.1", "IP:2001:db8::1", "IP:::1"}},
            {{"dir:O=Corp", "dir:O=Corp", "dir:O=CORP", "dir:O=Corp,OU=Sales", "dir:O=Other"},
                {"dir:O=Corp,CN=x", "dir:O=Corp,OU=sales,CN=x", "dir:O=Other", "dir:CN=x,O=Corp"}}};
        var chosen = new ArrayList<>(List.<String[][]>of(pick(forms)));
        if (oneIn(3)) chosen.add(pick(forms));
        var names = new ArrayList<String>();
        for (int left = pick(0, 1, 1, 1, 2); left > 0; left--) names.add(pick(pick(chosen)[1]));
        if (!host.isEmpty() && !oneIn(4)) names.add(pick("DNS:a.corp.test", "DNS:a.corp.test", "DNS:*.corp.test"));
        var addresses = new ArrayList<>(names.stream().filter(it -> it.startsWith("IP:")).toList());
        var constrained = new HashSet<Draft>();
        var tags = new HashSet<Integer>();
        for (int left = pick(1, 1, 2); left > 0; left--) {
            Draft issuer = path.size() > 2 && !oneIn(8) ? pick(path.subList(1, path.size() - 1)) : root;
            var lists = new ArrayList<byte[]>();
            for (int tag : pick(List.of(0xa0), List.of(0xa0), List.of(0xa1), List.of(0xa0, 0xa1))) {
                var subtrees = new ArrayList<byte[]>();
                for (int more = pick(1, 1, 2); more > 0; more--) {
                    String base = pick(pick(chosen)[0]);
                    if (base.startsWith("IP:")) addresses.add(base);
                    subtrees.add(sequence(general(base)));
                }
                if (oneIn(9)) subtrees.add(unusualSubtree(names));
                tags.add(tag);
                lists.add(der(tag, subtrees.toArray(byte[][]::new)));
            }
            issuer.set(CONSTRAINTS, !oneIn(4), sequence(lists.toArray(byte[][]::new)));
            constrained.add(issuer);
        }
        if (constrained.size() > 1 && tags.size() > 1) changes.add("permitted-and-excluded");
        String common = pick("Peer One", "Peer One", "alice", "a.corp.test", "*.corp.test", "10.0.0.1");
        if (common.startsWith("*") || names.contains("DNS:*.corp.test")) changes.add("wildcard");
        if (common.equals("10.0.0.1")) addresses.add(common);
        if (addresses.stream().map(it -> it.contains("::")).distinct().count() > 1) changes.add("both-families");
        var parts = new ArrayList<>(pick(List.of("O=Corp"), List.of("O=Corp", "OU=Sales"), List.of("O=Other")));
        if (oneIn(4)) parts.add("E=" + pick("a@corp.test", "a@other.test"));
        parts.add("CN=" + common);
        int type = oneIn(chosen.contains(forms[4]) ? 2 : 8) ? BMP : UTF8;
        if (type == BMP) changes.add("other-string-type");
        leaf.subject = name(type, parts.toArray(String[]::new));
        alternativeNames(names);
        changes.add("constraints");
    }

    /** Makes the combinations that random subtrees and names seldom give. */
    void rareConstraints() {
        String change = pick("other-string-type", "unsupported-form", "wildcard", "permitted-and-excluded");
        changes.add(change);
        switch (change) {
            case "other-string-type" -> {
                constrain(1, 0xa1, "dir:O=Other");
                leaf.subject = name(BMP, "O=Other", "CN=Peer One");
            }
            case "unsupported-form" -> {
                constrain(1, 0xa0, "id:1.2.3");
                alternativeNames(List.of("DNS:a.corp.test", "id:1.2.3"));
            }
            case "wildcard" -> {
                constrain(1, 0xa1, "DNS:a.corp.test");
                alternativeNames(List.of("DNS:*.corp.test"));
            }
            default -> {
                constrain(2, 0xa0, "DNS:other.test");
                constrain(1, 0xa1, "DNS:other.test");
            }
        }
    }

    void constrain(int level, int list, String base) {
        path.get(level).set(CONSTRAINTS, true, sequence(der(list, sequence(general(base)))));
    }

    byte[] unusualSubtree(List<String> names) {
        if (oneIn(3)) {
            changes.add("malformed");
            return oneIn(2) ? sequence(general("URI:spiffe://corp.test"))
                : sequence(general("DNS:corp.test"), integer(pick(0x80, 0x81), 1));
        }
        changes.add("unsupported-form");
        String base = pick("other:", "id:1.2.3", "DNS:");
        if (!base.equals("DNS:") && !oneIn(3)) names.add(base);
        return sequence(general(base));
    }

    void alternativeNames(List<String> names) {
        leaf.remove(NAMES);
        if (names.isEmpty()) return;
        leaf.set(NAMES, oneIn(5), sequence(names.stream().map(Chains::general).toArray(byte[][]::new)));
    }

    void policies() {
        changes.add("policies");
        for (Draft draft : path) {
            if (!oneIn(6)) {
                var policies = new ArrayList<byte[]>();
                for (String policy : pick(List.of("1.2.1"), List.of("1.2.1"), List.of("1.2.2"),
                        List.of("1.2.1", "1.2.2"), List.of(ANY_POLICY), List.of(ANY_POLICY, "1.2.2"))) {
                    byte[] statement = sequence(sequence(oid("1.3.6.1.5.5.7.2.1"), text(IA5, "https://corp.test")));
                    policies.add(sequence(oid(policy), oneIn(8) ? statement : new byte[0]));
                }
                draft.set(POLICIES, oneIn(3), sequence(policies.toArray(byte[][]::new)));
            }
            if (!oneIn(3)) {
                draft.set(POLICY_LIMITS, oneIn(2), sequence(integer(0x80, pick(0, 0, 0, 1, 2, 3)),
                    oneIn(3) ? integer(0x81, pick(0, 1)) : new byte[0]));
            }
            if (oneIn(3)) draft.set(NO_ANY_POLICY, oneIn(2), integer(2, pick(0, 0, 1)));
            if (oneIn(3)) {
                String to = oneIn(10) ? ANY_POLICY : pick("1.2.1", "1.2.2");
                draft.set(MAPPINGS, oneIn(2), sequence(sequence(oid(pick("1.2.1", "1.2.2")), oid(to))));
            }
        }
    }

    boolean oneIn(int count) {
        return random.nextInt(count) == 0;
    }

    @SafeVarargs
    final <T> T pick(T... choices) {
        return choices[random.nextInt(choices.length)];
    }

    <T> T pick(List<T> choices) {
        return choices.get(random.nextInt(choices.size()));
    }

    /** The first word of a key's name is its type. */
    static KeyPair keyPair(String name) throws GeneralSecurityException {
        if (!KEYS.containsKey(name)) {
            String[] type = name.split("[- ]");
            var generator = KeyPairGenerator.getInstance(
                Map.of("P", "EC", "PSS", "RSASSA-PSS").getOrDefault(type[0], type[0]));
            if (type[0].equals("P") || type[0].equals("RSA")) generator.initialize(Integer.parseInt(type[1]));
            if (type[0].equals("PSS")) {
                generator.initialize(new RSAKeyGenParameterSpec(2048, RSAKeyGenParameterSpec.F4,
                    type.length > 1 ? pss(32) : null));
            }
            KEYS.put(name, generator.generateKeyPair());
        }
        return KEYS.get(name);
    }

    static PSSParameterSpec pss(int salt) {
        return new PSSParameterSpec("SHA-256", "MGF1", MGF1ParameterSpec.SHA256, salt, 1);
    }

    static X509Certificate parse(byte[] der) throws GeneralSecurityException {
        var factory = CertificateFactory.getInstance("X.509");
        return (X509Certificate) factory.generateCertificate(new ByteArrayInputStream(der));
    }

    static byte[] general(String name) {
        String[] parts = name.split(":", 2);
        return switch (parts[0]) {
            case "other" -> der(0xa0, oid("1.3.6.1.4.1.311.20.2.3"), der(0xa0, text(UTF8, "a@corp.test")));
            case "email" -> text(0x81, parts[1]);
            case "DNS" -> text(0x82, parts[1]);
            case "dir" -> der(0xa4, name(PRINTABLE, parts[1].split(",")));
            case "URI" -> text(0x86, parts[1]);
            case "IP" -> der(0x87, Arrays.stream(parts[1].split("/")).map(Chains::address).toArray(byte[][]::new));
            default -> der(0x88, arcs(parts[1]));
        };
    }

    static byte[] address(String literal) {
        try {
            return InetAddress.getByName(literal).getAddress();
        } catch (UnknownHostException error) {
            throw new IllegalArgumentException(error);
        }
    }

    static byte[] name(int type, String... attributes) {
        var oids = Map.of("CN", "2.5.4.3", "O", "2.5.4.10", "OU", "2.5.4.11", "E", "1.2.840.113549.1.9.1");
        return sequence(Arrays.stream(attributes).map(it -> it.split("=", 2))
            .map(it -> der(0x31, sequence(oid(oids.get(it[0])), text(it[0].equals("E") ? IA5 : type, it[1]))))
            .toArray(byte[][]::new));
    }

    static byte[] text(int tag, String text) {
        return der(tag, text.getBytes(tag == BMP ? StandardCharsets.UTF_16BE : StandardCharsets.UTF_8));
    }

    static byte[] bits(int octet) {
        return der(3, new byte[] {(byte) Integer.numberOfTrailingZeros(octet), (byte) octet});
    }

    static byte[] integer(int tag, int value) {
        return der(tag, BigInteger.valueOf(value).toByteArray());
    }

    static byte[] oid(String oid) {
        return der(6, arcs(oid));
    }

    static byte[] arcs(String oid) {
        int[] arcs = Arrays.stream(oid.split("\\.")).mapToInt(Integer::parseInt).toArray();
        arcs[1] += 40 * arcs[0];
        var out = new ByteArrayOutputStream();
        for (int i = 1; i < arcs.length; i++) {
            for (int shift = 28; shift > 0; shift -= 7) {
                if (arcs[i] >> shift > 0) out.write(0x80 | arcs[i] >> shift);
            }
            out.write(arcs[i] & 0x7f);
        }
        return out.toByteArray();
    }

    static byte[] sequence(byte[]... fields) {
        return der(0x30, fields);
    }

    static byte[] der(int tag, byte[]... parts) {
        byte[] content = concat(parts);
        int size = content.length;
        byte[] length = size < 128 ? new byte[] {(byte) size}
            : size < 256 ? new byte[] {(byte) 0x81, (byte) size}
            : new byte[] {(byte) 0x82, (byte) (size >> 8), (byte) size};
        return concat(new byte[] {(byte) tag}, length, content);
    }

    static byte[] concat(byte[]... parts) {
        var out = new ByteArrayOutputStream();
        for (byte[] part : parts) out.writeBytes(part);
        return out.toByteArray();
    }

    static String base64(byte[] bytes) {
        return Base64.getEncoder().encodeToString(bytes);
    }

    static String list(List<byte[]> certificates) {
        return String.join(" ", certificates.stream().map(Chains::base64).toList());
    }
}
