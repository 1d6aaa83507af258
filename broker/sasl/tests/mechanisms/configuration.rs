//! Which JAAS entry applies, and which settings stop the start.

use kelda_sasl::{ClientConfig, JaasFile, Mechanism};

use crate::{OAUTH, PLAIN, SCRAM, client, login, lookup, server};

#[test]
fn the_setting_precedes_the_listeners_section_which_precedes_the_general_one() {
    let entry = |user| format!("{PLAIN} username={user} password=pw user_{user}=pw;");
    let general = format!("KafkaServer {{ {} }};", entry("general"));
    let both = format!("secure.KafkaServer {{ {} }}; {general}", entry("section"));
    let setting = format!("listener.name.secure.plain.sasl.jaas.config={}", entry("setting"));
    let unprefixed = format!("sasl.jaas.config={}", entry("ignored"));
    for (properties, file, user) in [
        (&*setting, &both, "setting"),
        ("", &both, "section"),
        ("", &general, "general"),
        (&unprefixed, &general, "general"),
    ] {
        let properties = format!("sasl.enabled.mechanisms=PLAIN\n{properties}");
        let server = server(&properties, file).unwrap();
        assert_eq!(server.warnings().len(), usize::from(properties.contains("ignored")));
        let file = JaasFile::parse(file).unwrap();
        let node = ClientConfig::for_listener(
            "SECURE",
            Mechanism::Plain,
            &lookup(&properties),
            Some(&file),
        );
        assert_eq!(login(&node.unwrap(), &server, &()).unwrap().name, user);
    }
}

#[test]
fn a_client_reads_its_own_section() {
    let text = format!(
        "KafkaServer {{ {PLAIN} username=node password=pw user_app=pw; }};
         KafkaClient {{ {PLAIN} username=app password=pw; }};
         Client {{ org.apache.zookeeper.server.auth.DigestLoginModule required; }};"
    );
    let file = JaasFile::parse(&text).unwrap();
    let client = ClientConfig::new(&lookup("sasl.mechanism=PLAIN"), Some(&file)).unwrap();
    let server = server("sasl.enabled.mechanisms=PLAIN", &text).unwrap();
    assert_eq!(login(&client, &server, &()).unwrap().name, "app");
}

#[test]
fn a_listener_overrides_the_enabled_mechanisms() {
    let properties = "sasl.enabled.mechanisms=PLAIN
        listener.name.secure.sasl.enabled.mechanisms=SCRAM-SHA-512, SCRAM-SHA-256";
    let server = server(properties, "").unwrap();
    assert_eq!(server.mechanisms(), [Mechanism::ScramSha512, Mechanism::ScramSha256]);
    assert!(server.start(Mechanism::Plain).is_none());
}

#[test]
fn a_listener_setting_that_cannot_be_honoured_is_named() {
    let file = format!("KafkaServer {{ {PLAIN} user_a=canary; {OAUTH}; }};");
    let plain = |name| format!("listener.name.secure.plain.sasl.{name}");
    for (setting, value) in [
        ("sasl.enabled.mechanisms".to_owned(), "PLAIN,AWS_MSK_IAM"),
        ("sasl.enabled.mechanisms".to_owned(), ","),
        (plain("jaas.config"), "com.sun.security.auth.module.JndiLoginModule required p=canary;"),
        (plain("jaas.config"), &format!("{PLAIN} user_a=canary")),
        (plain("jaas.config"), &format!("{SCRAM} password=canary;")),
        (plain("server.callback.handler.class"), "com.example.Ldap"),
        (plain("login.callback.handler.class"), "com.example.Vault"),
        (plain("login.class"), "com.example.Login"),
        (
            "listener.name.secure.oauthbearer.sasl.server.callback.handler.class".to_owned(),
            "io.strimzi.kafka.oauth.server.JaasServerOauthValidatorCallbackHandler",
        ),
    ] {
        let properties = format!("sasl.enabled.mechanisms=PLAIN,OAUTHBEARER\n{setting}={value}");
        let error = server(&properties, &file).unwrap_err();
        assert_eq!(error.setting, setting, "{error}");
        assert!(!error.reason.contains("canary"), "{error}");
    }
    let default = server("", "").unwrap_err();
    assert_eq!(default.setting, "listener.name.secure.gssapi.sasl.jaas.config");
    let keyless = server("sasl.enabled.mechanisms=OAUTHBEARER", &file).unwrap_err();
    assert_eq!(keyless.setting, "sasl.oauthbearer.jwks.endpoint.url");
}

#[test]
fn a_client_setting_that_cannot_be_honoured_is_named() {
    let valid =
        format!("sasl.mechanism=PLAIN\nsasl.jaas.config={PLAIN} username=a password=canary;");
    assert!(!format!("{:?}", client(&valid).unwrap()).contains("canary"));
    for (setting, value) in [
        ("sasl.mechanism", "plain"),
        ("sasl.jaas.config", &format!("{PLAIN} password=canary;")),
        ("sasl.client.callback.handler.class", "com.example.Handler"),
        ("sasl.login.class", "com.example.Login"),
    ] {
        let error = client(&format!("{valid}\n{setting}={value}")).unwrap_err();
        assert_eq!(error.setting, setting, "{error}");
        assert!(!error.reason.contains("canary"), "{error}");
    }
}
