//! Compares principals, mapping rules and trust decisions with those of Java and Kafka.

use std::fs;
use std::time::Duration;

use integration::fuzz::tls::{handshake, presenting};
use integration::harness::{kafka_script, repository, run};
use kelda_tls::Server;

use super::support::{Pki, assert_has, connect};

fn ask_java(pki: &Pki, cases: &[String]) -> Vec<String> {
    fs::write(pki.path("cases"), cases.join("\n")).expect("a write");
    let mut command = kafka_script();
    command.arg("tool").arg(repository().join("integration/tests/security/tls/Reference.java"));
    let output = run(command.arg(pki.path("cases")), Duration::from_secs(600)).expect("Java runs");
    let results: Vec<_> = output.lines().map(str::to_owned).collect();
    assert_eq!(results.len(), cases.len(), "{output}");
    results
}

#[test]
fn principals_equal_kafkas() {
    let subjects = [
        "/C=GB/ST=Kent/L=Deal/O=Example Ltd/OU=ServiceUsers/CN=Kafka-1",
        "/CN=first/OU=a/OU=b/O=last",
        "/DC=com/DC=example/UID=jdoe/street=1 High St/CN=J. Doe",
        "/CN=mail/emailAddress=a@example.com/serialNumber=42/title=Dr/SN=Doe/GN=J/postalCode=1",
        r#"/O=Doe, Inc./OU=a\+b=c/CN=#<"x">;\\y"#,
        "/O=  padded  /CN=a#b",
        "/O=x/CN=multi+OU=valued+UID=u",
        "/O=Müller/CN=日本語",
    ];
    let rules = [
        "DEFAULT",
        "RULE:^CN=(.*?),OU=ServiceUsers.*$/$1/L, RULE:^.*[Cc][Nn]=([a-zA-Z0-9.]*).*$/$1/U,DEFAULT",
        "RULE:^CN=(.*?),OU=(.*?),O=(.*?),L=(.*?),ST=(.*?),C=(.*?)$/$1@$2/",
        r"RULE:^CN=((\\, *|\w)+)(,.*|$)/$1/,DEFAULT",
        r"RULE:CN=([^,]*).*/$1\/$4\$$10/",
        r"RULE:(.*)/<$1>/",
        r"RULE:CN=(.*?)/$1/",
        r"RULE:^(?!.*OU=a)CN=(?<name>[\w\-\. ]+),.*/${name}/",
        r"RULE:(?i)\Qcn=j.\E\s(\p{Alpha}+)(x)?.*/$2$1$0/",
        r"RULE:^CN=([^\,\/]{1,7})\,.*/$1/ , ,DEFAULT,",
        "RULE:.*/$1/",
        "RULE:.*/x/X",
        "RULE:.*/x",
        "DEFAULT DEFAULT",
        "",
    ];
    let script = subjects.iter().enumerate().map(|(n, it)| format!("issue {n} ca '{it}' $V3\n"));
    let pki = Pki::new(&script.collect::<String>());
    let (mut cases, mut ours) = (Vec::new(), Vec::new());
    for rule in rules {
        let server = pki.settings("server.pem", &[("ssl.principal.mapping.rules", rule)]);
        let server = server.and_then(|it| Server::new(&it)).ok();
        for name in (0..subjects.len()).map(|n| n.to_string()) {
            cases.push(format!("principal\t{}.crt\t{rule}", pki.path(&name)));
            let principal =
                server.as_ref().and_then(|it| it.principal(Some(&pki.chain(&name))).ok());
            ours.push(principal.flatten().unwrap_or_else(|| "rejected".to_owned()));
        }
    }
    assert_eq!(ours[0], "CN=Kafka-1,OU=ServiceUsers,O=Example Ltd,L=Deal,ST=Kent,C=GB");
    let java = ask_java(&pki, &cases);
    let differences: Vec<_> = (0..cases.len())
        .filter(|&n| ours[n] != java[n])
        .map(|n| (&cases[n], &ours[n], &java[n]))
        .collect();
    assert!(differences.is_empty(), "{differences:#?}");
}

#[test]
fn trust_decisions_equal_javas() {
    let pki = Pki::new(
        "issue v1 ca /CN=v1
         openssl x509 -in v1.crt -noout -text | grep 'Version: 1'
         DAYS=-1 issue v1-expired ca /CN=x
         issue v1-by-v1 v1 /CN=x
         issue v1-by-leaf alice /CN=x
         issue v3-by-leaf alice /CN=x $V3
         issue v1-root self /CN=v1-root
         issue by-v1-root v1-root /CN=x
         issue forged-ca self /CN=ca $CA
         issue v1-forged forged-ca /CN=x
         issue v3-forged forged-ca /CN=x $V3
         issue middle ca /CN=middle $CA,pathlen:0
         issue v1-deep middle /CN=x
         issue v3-deep middle /CN=x $V3
         issue forged-middle self /CN=middle $CA
         issue v1-spliced forged-middle /CN=x
         openssl x509 -in v1-spliced.crt | cat - middle.crt > spliced; mv spliced v1-spliced.crt
         issue lower middle /CN=lower $CA
         issue v1-too-deep lower /CN=x
         DAYS=-1 issue lapsed ca /CN=lapsed $CA
         issue v1-by-lapsed lapsed /CN=x
         issue no-signer ca /CN=no-signer $CA keyUsage=digitalSignature
         issue v1-by-no-signer no-signer /CN=x
         issue v3-by-no-signer no-signer /CN=x $V3
         issue limited ca /CN=limited $CA 'nameConstraints=critical,permitted;DNS:example.org'
         issue outside limited /CN=x $CA subjectAltName=DNS:example.com
         issue marked-ca ca /CN=x $CA
         issue critical ca /CN=x $CA 1.2.3.4=critical,ASN1:NULL
         issue policy ca /CN=x certificatePolicies=critical,1.2.3.4
         issue rekeyed ca /CN=middle $CA
         issue v1-rekeyed middle /CN=x
         openssl x509 -in v1-rekeyed.crt | cat - rekeyed.crt middle.crt > both; mv both v1-rekeyed.crt
         issue any ca /CN=x extendedKeyUsage=anyExtendedKeyUsage
         issue web ca /CN=x extendedKeyUsage=serverAuth
         issue encipher ca /CN=x keyUsage=keyAgreement
         issue own self /CN=own $CA
         DAYS=-1 issue own-expired self /CN=x $V3
         openssl x509 -in alice.crt -out only-alice.crt
         openssl x509 -in middle.crt -out only-middle.crt
         openssl x509 -in v1.crt -out only-v1.crt",
    );
    let table = [
        (
            "ca",
            "alice v1 v1-deep v3-deep marked-ca any policy",
            "v1-expired v1-by-v1 v1-by-leaf v3-by-leaf v1-forged v3-forged v1-spliced v1-too-deep \
             v1-by-lapsed v1-by-no-signer outside critical web encipher own by-v1-root \
             v3-by-no-signer v1-rekeyed",
        ),
        ("v1-root", "by-v1-root v1-root", "v1"),
        ("only-middle", "v1-deep v3-deep", "alice"),
        ("only-alice", "alice", "v1-by-leaf v3-by-leaf v1"),
        ("only-v1", "v1", "alice"),
        ("own", "own", "alice"),
        ("own-expired", "own-expired", "alice"),
    ];
    let client = pki.client("", &[]);
    let (mut cases, mut expected) = (Vec::new(), Vec::new());
    for (trusted, accepted, rejected) in table {
        let store = format!("{trusted}.crt");
        let server = pki.server("server.pem", &[("ssl.truststore.location", &store)]);
        for (names, verdict) in [(accepted, "accepted"), (rejected, "rejected")] {
            for name in names.split_whitespace() {
                let key = pki.read(&format!("{name}.key"));
                let result = handshake(&server, presenting(&client, pki.chain(name), &key));
                assert_eq!(result.is_ok(), verdict == "accepted", "{trusted} {name}: {result:?}");
                cases.push(format!("trust\t{}.crt\t{}", pki.path(name), pki.path(&store)));
                expected.push(verdict);
            }
        }
    }
    cases.push(format!("store\t{0}.crt\t{0}.key", pki.path("server")));
    expected.push("written");
    let java = ask_java(&pki, &cases);
    let differences: Vec<_> =
        (0..cases.len()).filter(|&n| expected[n] != java[n]).map(|n| &cases[n]).collect();
    assert!(differences.is_empty(), "{differences:#?}");

    let passwords = [("ssl.keystore.password", "store-secret"), ("ssl.key.password", "key-secret")];
    let server = pki.server("server.key.p12", &passwords);
    assert_eq!(connect(&server, &pki.client("v1-deep.pem", &[])), "User:CN=x");
    assert_has(&pki.error("server.key.p12", &passwords[..1]), "ssl.key.password");
}
