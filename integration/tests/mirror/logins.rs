//! The client files of hosted services, in a mirror and in the commands.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::{fs, thread};

use anyhow::{Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use integration::harness::{Broker, eventually, free_port_pair};
use kelda_tls::ca::Authority;

use super::gateway::Gateway;
use super::{Site, text};

const PLAIN: &str =
    "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username=u\nsasl.password=p\n";
const OAUTH: &str = "security.protocol=sasl_plaintext\nsasl.mechanisms=OAUTHBEARER\n";

/// Accepts [`PLAIN`], and responds with data as Tencent's service does.
fn plain_gateway() -> Gateway {
    Gateway::start(|mechanism, message| {
        ensure!((mechanism, message) == ("PLAIN", b"\0u\0p"), "wrong password");
        Ok(b"ok".to_vec())
    })
}

/// Issues the token `good` for the client `app` with the scope `kafka`, and `wide` with an audience.
fn issue_token(stream: &TcpStream) -> Result<()> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        ensure!(reader.read_line(&mut head)? > 0);
    }
    let lower = head.to_lowercase();
    let length = lower.lines().find_map(|it| it.strip_prefix("content-length: ")).unwrap_or("0");
    let mut form = String::new();
    reader.take(length.parse()?).read_to_string(&mut form)?;
    let token = match form.strip_prefix("grant_type=client_credentials&scope=kafka") {
        _ if !head.contains(&format!("Basic {}", BASE64_STANDARD.encode("app:s"))) => "bad",
        Some("") => "good",
        Some("&audience=all") => "wide",
        _ => "bad",
    };
    let body = format!(r#"{{"access_token":"{token}","expires_in":3600}}"#);
    Ok(write!(&*stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len())?)
}

fn strimzi(options: &str) -> String {
    format!(
        "{OAUTH}sasl.login.callback.handler.class=io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler
        sasl.jaas.config=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required {options};"
    )
}

#[test]
fn the_oauth_files_of_librdkafka_and_strimzi_log_in() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let provider = listener.local_addr().expect("bound");
    thread::spawn(move || listener.incoming().flatten().for_each(|it| drop(issue_token(&it))));
    let gateway = Gateway::start(|_, message| {
        let accepted: [&[u8]; 3] = [
            b"n,,\x01auth=Bearer good\x01identityPoolId=pool-1\x01logicalCluster=lkc-1\x01\x01",
            b"n,,\x01auth=Bearer wide\x01tenant=a\x01\x01",
            b"n,,\x01auth=Bearer stored\x01\x01",
        ];
        ensure!(accepted.contains(&message), "wrong token");
        Ok(Vec::new())
    });
    let site = Site::start(&[]);
    let stored = site.files.path().join("token");
    fs::write(&stored, "stored\n").expect("a file");
    let oidc = |url: &str| {
        format!(
            "{OAUTH}sasl.oauthbearer.method=oidc
            sasl.oauthbearer.token.endpoint.url={url}
            sasl.oauthbearer.client.id=app
            sasl.oauthbearer.client.secret=s
            sasl.oauthbearer.scope=kafka
            sasl.oauthbearer.extensions=logicalCluster=lkc-1,identityPoolId=pool-1\n"
        )
    };
    let url = format!("http://{provider}/token");
    let client = format!(
        "oauth.token.endpoint.uri=\"{url}\" oauth.client.id=app oauth.client.secret=s \
         oauth.scope=kafka oauth.audience=all oauth.sasl.extension.tenant=a oauth.read.timeout.seconds=60"
    );
    let of_file = strimzi(&format!("oauth.access.token.location=\"{}\"", stored.display()));
    for file in [oidc(&url), oidc(&provider.to_string()), strimzi(&client), of_file] {
        let output = gateway.run("topic list", &file, &[]);
        assert!(text(&output).contains("orders") && output.stderr.is_empty(), "{}", text(&output));
        site.point_at(&gateway.address, &file);
        let said = site.run("mirror check old --acls=false");
        assert!(said.contains("1 topic") && !said.contains("ignored"), "{said}");
    }
    let google = "sasl.login.callback.handler.class=com.google.cloud.hosted.kafka.auth.GcpLoginCallbackHandler";
    for (file, remedy) in [
        (format!("{OAUTH}{google}"), "run Google's local token server"),
        (strimzi(""), "needs the option oauth.token.endpoint.uri"),
        (
            strimzi(&format!("{client} oauth.refresh.token=r")),
            "oauth.refresh.token is not supported",
        ),
        (
            oidc(&url) + "sasl.oauthbearer.extensions=auth=x",
            "extensions: must be a list of NAME=VALUE",
        ),
        (oidc(&url) + "sasl.oauthbearer.grant.type=password", "must be client_credentials or"),
        (oidc(&url) + "sasl.oauthbearer.client.secret=other", "wrong token"),
    ] {
        site.point_at(&gateway.address, &file);
        for said in [site.fail("mirror check old", 1), text(&gateway.run("topic list", &file, &[]))]
        {
            assert!(said.contains(remedy), "{remedy}: {said}");
        }
    }
}

#[test]
fn every_request_has_the_files_client_id_and_plain_may_return_data() {
    let (gateway, site) = (plain_gateway(), Site::start(&[]));
    let ids = || std::mem::take(&mut gateway.seen().client_ids);
    let named = format!("{PLAIN}client.id=app,ws_az=east-1a");
    assert!(gateway.run("topic list", &named, &[]).status.success());
    assert_eq!(ids(), BTreeSet::from(["app,ws_az=east-1a".to_owned()]));
    for (file, id) in [(&*named, "app,ws_az=east-1a"), (PLAIN, "kelda-mirror")] {
        site.point_at(&gateway.address, file);
        site.run("mirror check old --acls=false");
        assert_eq!(ids(), BTreeSet::from([id.to_owned()]));
    }
    site.point_at(&gateway.address, &format!("{PLAIN}client.id={}", "a".repeat(40_000)));
    assert!(site.fail("mirror check old", 1).contains("client.id is longer than"));
    site.point_at(&gateway.address, &PLAIN.replace("=p", "=q"));
    assert!(site.fail("mirror check old", 1).contains("wrong password"));
}

#[test]
fn what_needs_a_login_at_the_source_is_served_without_one_only_by_choice() {
    let (gateway, site) = (plain_gateway(), Site::start(&[]));
    site.point_at(&gateway.address, PLAIN);
    assert!(site.fail("mirror create old", 1).contains("needs no login"));
    site.run("mirror create old --acls=false");
    site.await_copy();
}

#[test]
fn a_listener_without_a_login_is_noticed_when_it_is_added_at_run_time() -> Result<()> {
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required \
        username=u password=p user_u=p;";
    let protocols = "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT,OPEN:PLAINTEXT";
    let settings = [
        ("listener.security.protocol.map", protocols),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
        ("listener.name.plaintext.plain.sasl.jaas.config", users),
    ];
    let (gateway, mut site) = (plain_gateway(), Site::new(Broker::configured, &settings));
    site.point_at(&gateway.address, PLAIN);
    site.broker.spawn();
    let login = site.files.path().join("login");
    fs::write(&login, PLAIN)?;
    let run = |line: &str, code| {
        let line = format!("{line} --command-config {}", login.display());
        let output = super::kelda(&site.address(), &line);
        ensure!(output.status.code() == Some(code), "{line}: {}", text(&output));
        Ok(text(&output))
    };
    eventually(|| run("mirror check old", 0))?;
    run("mirror create old", 0)?;
    run("mirror status old --wait", 0)?;

    let address: SocketAddr = site.address().parse()?;
    let (controller, open) = (address.port() + 1, free_port_pair());
    let all = format!(
        "PLAINTEXT://{address},CONTROLLER://127.0.0.1:{controller},OPEN://127.0.0.1:{open}"
    );
    run(&format!("config set --broker 1 listeners={all}"), 0)?;
    let wanted = "listener OPEN here needs no login";
    assert!(eventually(|| run("mirror check old", 1))?.contains(wanted));
    assert!(run("mirror status old --wait", 6)?.contains(wanted));
    assert!(run("mirror promote old --quiet 0.1s", 1)?.contains(wanted));
    Ok(())
}

#[test]
fn each_ignored_setting_of_a_mirrors_file_gets_a_warning() {
    let (gateway, site) = (plain_gateway(), Site::start(&[]));
    let more = "client.rack=east\nsession.timeout.ms=45000\nacks=all\nssl.truststore.type=PEM
        sasl.kerberos.service.name=kafka\nsasl.usrname=u\nsasl.username=u\nhunter2\nbasic.auth.user.info=a:b";
    site.point_at(&format!("kafka+ssl://{}", gateway.address), &format!("{PLAIN}{more}"));
    let warnings = |line: &str| {
        let said = text(&super::kelda(&site.address(), line));
        let lines = said.lines().filter_map(|it| it.split_once("old.properties: ignored "));
        Vec::from_iter(lines.map(|it| it.1.split([':', ';']).next().unwrap_or_default().to_owned()))
    };
    let expected = [
        "acks",
        "basic.auth.user.info",
        "client.rack",
        "line 13",
        "line 4",
        "sasl.kerberos.service.name",
        "session.timeout.ms",
        "ssl.truststore.type",
        "the scheme in bootstrap.servers",
        "the unknown client property sasl.usrname",
    ];
    assert_eq!(warnings("mirror check old --schemas=false"), expected);
    assert_eq!(warnings("mirror check old"), [&expected[..1], &expected[2..]].concat());
}

#[test]
fn librdkafkas_switch_accepts_another_host_name_but_no_other_ca() {
    let [ca, other] = ["own", "other"].map(|name| Authority::new(name).expect("a CA"));
    let identity = ca.issue("CN=broker", &["elsewhere.invalid"]).expect("a certificate");
    let (site, secured) = (Site::start(&[]), format!("127.0.0.1:{}", free_port_pair()));
    let keys = site.files.path().join("keys.pem");
    fs::write(&keys, identity.keystore_pem()).expect("a file");
    let _source = Broker::start_by(|port| {
        let listeners = format!("PLAINTEXT://127.0.0.1:{port},SSL://{secured}");
        vec![
            ("listeners", format!("{listeners},CONTROLLER://127.0.0.1:{}", port + 1)),
            ("advertised.listeners", listeners),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL".to_owned(),
            ),
            ("ssl.keystore.type", "PEM".to_owned()),
            ("ssl.keystore.location", keys.display().to_string()),
        ]
    });
    let point = |ca: &Authority, verifies: bool| {
        let pem = ca.certificate_pem().replace('\n', "\\n");
        let file = format!(
            "security.protocol=ssl\nssl.protocol=TLSv1\nssl.ca.pem={pem}\nenable.ssl.certificate.verification={verifies}"
        );
        site.point_at(&format!("kafka+ssl://{secured}"), &file);
    };
    point(&ca, true);
    assert!(site.fail("mirror check old", 1).contains("elsewhere.invalid"));
    point(&ca, false);
    let said = site.run("mirror check old");
    assert!(said.contains("turns off only the check of the host name"), "{said}");
    assert!(said.contains("TLSv1 is obsolete and was ignored"), "{said}");
    point(&other, false);
    assert!(site.fail("mirror check old", 1).contains("not from a trusted CA"));
}

#[test]
fn a_service_without_log_directories_has_no_hung_disk() {
    let gateway = plain_gateway();
    for (line, code, wanted) in
        [("cluster status", 1, "Unchecked   the disks"), ("doctor", 4, "not checked")]
    {
        let output = gateway.run(line, PLAIN, &[]);
        let said = text(&output);
        assert!(
            said.contains(&format!("{wanted}: the cluster does not offer DescribeLogDirs")),
            "{said}"
        );
        assert!(!said.contains("hung disk") && !said.contains("DESCRIBE"), "{said}");
        assert_eq!(output.status.code(), Some(code), "{said}");
    }
}
