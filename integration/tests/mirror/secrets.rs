//! However a client's file is damaged, no message shows one of its secrets.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;

use integration::harness::build_kelda;
use kelda_client::connect::Connect;
use kelda_client::properties::{self, Properties};
use kelda_client::registry::Http;

use super::{LIMIT, Site, kelda, text};

/// Every secret has this word.
const WORD: &str = "hunter2";
const JOINERS: [&str; 8] = [" ", "", ",", ";", "\t", "\\\n", "\\n", "&"];

/// The lines of some files. None names a server but the one at `address`.
fn files(address: &str, secret: &str) -> Vec<Vec<String>> {
    let kafka = "org.apache.kafka.common.security";
    let files = [
        "security.protocol=SASL_PLAINTEXT|sasl.mechanism=PLAIN|client.id=app|sasl.username=u|sasl.password=#".to_owned(),
        format!(
            "security.protocol=SASL_PLAINTEXT|sasl.mechanism=SCRAM-SHA-256|\
             sasl.jaas.config={kafka}.scram.ScramLoginModule required username=\"u\" password=\"#\";"
        ),
        "security.protocol=SSL|ssl.protocol=TLSv1.3|ssl.cipher.suites=TLS_AES_256_GCM_SHA384|ssl.keystore.type=PKCS12|\
         ssl.keystore.location=/absent/keys.p12|ssl.keystore.password=#|ssl.key.password=#"
            .to_owned(),
        format!(
            "security.protocol=SASL_PLAINTEXT|sasl.mechanism=OAUTHBEARER|sasl.oauthbearer.method=oidc|\
             sasl.oauthbearer.token.endpoint.url=file:/absent/token|sasl.login.retry.backoff.ms=1|\
             sasl.oauthbearer.client.secret=#|schema.registry.url=http://{address}|basic.auth.user.info=u:#"
        ),
        format!(
            "security.protocol=SASL_PLAINTEXT|sasl.mechanism=OAUTHBEARER|\
             sasl.login.callback.handler.class=io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler|\
             sasl.jaas.config={kafka}.oauthbearer.OAuthBearerLoginModule required oauth.client.secret=\"#\" oauth.access.token=\"#\";"
        ),
        "config.providers=env|config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider|\
         sasl.username=${env:KELDA_TEST_UNSET}|sasl.password=#}".to_owned(
        ),
    ];
    let lines = |file: &String| {
        let file = format!("bootstrap.servers={address}|{file}").replace('#', secret);
        file.split('|').map(str::to_owned).collect()
    };
    files.iter().map(lines).collect()
}

/// The whole file on one line, as JSON, and with the secrets on lines of their own.
fn reshaped(lines: &[String], secret: &str) -> Vec<String> {
    let mut all = Vec::from_iter(JOINERS.map(|it| lines.join(it)));
    let pairs = Vec::from_iter(lines.iter().filter_map(|it| it.split_once('=')));
    all.push(serde_json::Value::from_iter(pairs).to_string());
    all.push(lines.join("\n").replace(secret, &format!("\n{secret}")));
    all
}

fn manglings(lines: &[String], secret: &str) -> BTreeSet<String> {
    let mut all = BTreeSet::new();
    for separator in ["=", ": ", " "] {
        let lines = Vec::from_iter(lines.iter().map(|it| it.replacen('=', separator, 1)));
        all.extend(reshaped(&lines, secret));
        // Each line runs on into each line with a secret.
        for (index, line) in lines.iter().enumerate() {
            for (other, joiner) in
                lines.iter().filter(|it| it.contains(WORD)).flat_map(|it| JOINERS.map(|j| (it, j)))
            {
                let mut lines = lines.clone();
                lines[index] = format!("{line}{joiner}{other}");
                all.insert(lines.join("\n"));
            }
        }
    }
    let whole = lines.join("\n");
    for (at, _) in whole.match_indices(|c: char| !c.is_ascii_alphanumeric() && c != '.') {
        let (before, after) = whole.split_at(at);
        all.extend(["", "\n", "\\", " ", "\""].map(|it| format!("{before}{it}{}", &after[1..])));
    }
    // The secret stands under the wrong name.
    for line in
        lines.iter().filter(|it| !it.starts_with("bootstrap") && !it.starts_with("client.id"))
    {
        let name = line.split('=').next().unwrap_or_default();
        all.extend((!name.ends_with(".url")).then(|| format!("{whole}\n{name}={secret}")));
    }
    all.insert(format!("{whole}\nbootstrap.servers=u:{secret}@host:9092"));
    all.insert(format!("{whole}\nbootstrap.servers=Endpoint=sb://host/;SharedAccessKey={secret}"));
    all
}

/// All that the readers of a file say about it, or send as a name. This opens no connection.
fn messages(file: &str) -> Vec<String> {
    let Ok(entries) = kelda_config::properties::parse(file.as_bytes()) else { return Vec::new() };
    let raw = Properties::from_iter(entries.iter().map(|it| (it.name.clone(), it.value.clone())));
    let mut said = properties::warnings(&raw);
    said.extend(properties::ignored_by_mirror(&entries, &BTreeSet::new(), false));
    let all =
        kelda_config::expand_client_properties(&raw, &Properties::new()).unwrap_or_else(|error| {
            said.push(error);
            raw
        });
    said.push(match Connect::new(None, &all) {
        Ok(connect) => format!("{connect:?}"),
        Err(error) => error.to_string(),
    });
    let registry = all.get("schema.registry.url").map(|url| Http::new(url, &all, LIMIT));
    said.extend(registry.and_then(Result::err).map(|it| it.to_string()));
    said
}

#[test]
fn no_parser_repeats_a_secret() {
    let mut count = 0;
    for secret in [WORD, "hunter2=Hunter2 hunter2=="] {
        for file in files("127.0.0.1:1", secret).iter().flat_map(|it| manglings(it, secret)) {
            let said = messages(&file).join("\n");
            assert!(!said.to_lowercase().contains(WORD), "{file}\n\n{said}");
            count += 1;
        }
    }
    assert!(count > 2_000, "{count}");
}

#[test]
fn no_command_status_or_log_shows_a_secret() {
    let (source, site) = (Site::start(&[]), Site::start(&[]));
    let (address, path) = (source.address(), site.files.path().join("damaged.properties"));
    let run = |line: &str| {
        let mut command = Command::new(build_kelda());
        command.args(line.split(' ')).env_clear().env("HOME", site.files.path());
        text(&command.output().expect("kelda runs"))
    };
    for file in files(&address, WORD)[..3].iter().flat_map(|it| reshaped(it, WORD)) {
        fs::write(&path, &file).expect("a file");
        let config = format!("-b {address} --command-config {}", path.display());
        let said = [
            site.fail("mirror check damaged", 1),
            run(&format!("topic list {config}")),
            run(&format!("profile set p {config}")),
            run("profile show p"),
            run("profile delete p"),
        ];
        assert!(!said.concat().contains(WORD), "{file}\n\n{said:#?}");
    }

    site.point_at(&address, "");
    site.run("mirror create old");
    site.await_copy();
    site.point_at(&address, &files(&address, WORD)[0][1..].join(" "));
    site.await_status("the value of security.protocol runs on into another property");
    for line in ["mirror status old", "mirror status old --json", "doctor"] {
        let said = text(&kelda(&site.address(), line));
        assert!(said.contains("old.properties") && !said.contains(WORD), "{said}");
    }
    assert!(!site.broker.has_logged(WORD));
}
