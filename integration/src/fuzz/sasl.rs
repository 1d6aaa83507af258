//! The fuzz target for SASL messages, JAAS text and Kerberos rules.
//!
//! The first three bytes choose a parser and a range of its valid input. The rest replaces that
//! range, so that even random bytes reach the end of each grammar.

use std::sync::LazyLock;

use kelda_sasl::{ClientConfig, JaasFile, Mechanism, PrincipalRules, ServerConfig, ServerStep};

use crate::harness::UNSECURED_VALIDATOR;

const JAAS: &str = r#"KafkaServer { /* users */
    org.apache.kafka.common.security.plain.PlainLoginModule required user_a="b\101${/}"; // a
    org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required; };"#;
const ENTRY: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
    unsecuredLoginStringClaim_sub=a unsecuredLoginListClaim_s=',a,b' unsecuredLoginNumberClaim_n=1;";
const BEARER: &str =
    "n,a=a,\x01auth=Bearer eyJhbGciOiJub25lIn0.eyJzdWIiOiJhIiwiZXhwIjo5fQ.\x01k=v\x01\x01";
const SCRAM_FIRST: &str = "n,a=a=2C,n=a=2C,r=nonce,tokenauth=true";

static SERVER: LazyLock<ServerConfig> = LazyLock::new(|| {
    let get = |key: &str| match key {
        "sasl.enabled.mechanisms" => Some("PLAIN,SCRAM-SHA-256,OAUTHBEARER".to_owned()),
        "oauthbearer.sasl.server.callback.handler.class" => Some(UNSECURED_VALIDATOR.to_owned()),
        _ => None,
    };
    let file = JaasFile::parse(JAAS).expect("valid JAAS text");
    ServerConfig::new("fuzz", &get, Some(&file)).expect("a valid listener")
});

/// SASL messages of both sides, JAAS text and Kerberos rules.
pub fn sasl(data: &[u8]) {
    let &[parser, start, length, ref replacement @ ..] = data else { return };
    let edit = |valid: &str| {
        let (before, rest) = valid.as_bytes().split_at(usize::from(start) % (valid.len() + 1));
        [before, replacement, rest.get(usize::from(length)..).unwrap_or_default()].concat()
    };
    let text = |valid: &str| String::from_utf8_lossy(&edit(valid)).into_owned();
    let session = |mechanism| SERVER.start(mechanism).expect("an enabled mechanism");
    match parser % 9 {
        0 => drop(JaasFile::parse(&text(JAAS))),
        1 => {
            let get = |key: &str| match key {
                "sasl.mechanism" => Some("OAUTHBEARER".to_owned()),
                "sasl.jaas.config" => Some(text(ENTRY)),
                _ => None,
            };
            let _ = ClientConfig::new(&get, None).map(|config| config.start("").step(&[]));
        }
        2 => {
            let step = session(Mechanism::Plain).step(&edit("a\0a\0bA/"), &(), 0);
            assert!(step.is_err() || edit("a\0a\0bA/").ends_with(b"\0a\0bA/"));
        }
        3 => drop(session(Mechanism::OAuthBearer).step(&edit(BEARER), &(), 0)),
        4 => drop(session(Mechanism::ScramSha256).step(&edit(SCRAM_FIRST), &(), 0)),
        5 => {
            let mut session = session(Mechanism::ScramSha256);
            let Ok(ServerStep::Challenge(first)) = session.step(SCRAM_FIRST.as_bytes(), &(), 0)
            else {
                panic!("a valid first message was rejected");
            };
            let first = String::from_utf8_lossy(&first);
            let nonce = first.split(',').next().unwrap_or_default();
            assert!(session.step(&edit(&format!("c=biws,{nonce},x=y,p=AAAA")), &(), 0).is_err());
        }
        6 => {
            static CLIENT: LazyLock<ClientConfig> = LazyLock::new(|| {
                ClientConfig::with_password(Mechanism::ScramSha256, "a", "b").expect("a login")
            });
            let mut session = CLIENT.start("");
            let first = session.step(&[]).ok().flatten().expect("a first message");
            let first = String::from_utf8_lossy(&first);
            let valid =
                format!("{}x,s=c2FsdA==,i=4096", first.rsplit(',').next().unwrap_or_default());
            if length % 2 == 0 {
                let _ = session.step(&edit(&valid));
            } else {
                session.step(valid.as_bytes()).expect("a valid challenge");
                assert!(session.step(&edit("v=AAAA,x=y")).is_err());
            }
        }
        7 => {
            let rules = PrincipalRules::parse(&text(r"RULE:[2:$1@$0](.*)s/(.)@.*/$1\$/g/L"), "R");
            let _ = rules.map(|rules| rules.apply("kafka/host@R"));
        }
        _ => {
            let name =
                PrincipalRules::parse("DEFAULT", "R").and_then(|it| it.apply(&text("a/b@R")));
            assert!(name.is_err() || text("a/b@R").ends_with("@R"));
        }
    }
}
