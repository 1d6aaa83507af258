//! Profiles, and the credentials that commands send to a registry.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;
use std::sync::mpsc;

use anyhow::Result;
use integration::harness::free_port_pair;
use integration::harness::registry::{PASSWORD, Registry};

use super::Shell;

#[test]
fn a_profile_reaches_a_secured_cluster_and_its_registry() -> Result<()> {
    let (registry, mut shell) = (Registry::start_secured(1, &[])?, Shell::new());
    registry.add_user("bob", &["--producer -t t"])?;
    shell.write("ca.pem", fs::read(registry.file("ca.pem"))?);
    shell.write("client", "security.protocol=SASL_SSL\r\nssl.truststore.location=ca.pem\r\n");
    let set = format!("profile set prod -b {} --command-config client", registry.sasl_bootstrap());
    shell.run(&format!("{set} -X sasl.username=admin --secret sasl.password"), PASSWORD, 0);
    assert!(
        shell.command("topic create t --profile prod").current_dir("/").output()?.status.success()
    );

    shell.variables = vec![("KELDA_CLIENT_PROFILE", "prod".to_owned())];
    shell.run("schema register t-value -", r#""int""#, 0);
    shell.run("produce t --value-format schema", "7", 0);
    assert_eq!(shell.ok("consume t -e -d"), "7\n");
    let (bob, url) = ("schema list -X sasl.username=bob", registry.url(1));
    shell.says(bob, "", 1, "--schema-registry URL");
    assert_eq!(shell.ok(&format!("{bob} --schema-registry {url}")), "t-value\n");

    // A group does not pass a record whose schema its user may not read yet.
    shell.run("schema register hidden -", r#""long""#, 0);
    shell.run("produce t --value-subject hidden", "8", 0);
    registry.add_user("bob", &["--consumer -t t -g g"])?;
    let consume = format!("consume t -e --group g -X sasl.username=bob --schema-registry {url}");
    shell.says(&consume, "", 1, "Not authorized");
    registry.add_user("bob", &["-o describe -t hidden"])?;
    assert!(shell.ok(&consume).ends_with("8\n"));

    // Under another host name, the registry counts as an external one.
    let external =
        format!("schema list --schema-registry {}", url.replace("127.0.0.1", "localhost"));
    shell.says(&external, "", 1, "schema.registry.");
    let external = format!("{external} -X schema.registry.ssl.truststore.location=ca.pem");
    shell.says(&external, "", 1, "requires a login");
    shell.says(
        &format!("{external} -X basic.auth.user.info=bob:wrong"),
        "",
        1,
        "rejected the login",
    );
    shell.ok(&format!("{external} -X basic.auth.user.info=bob:{PASSWORD}"));
    shell.says(
        &format!("schema list --schema-registry {}", registry.address(1)),
        "",
        1,
        "https://",
    );
    Ok(())
}

#[test]
fn a_profile_is_private_and_fixes_the_cluster() -> Result<()> {
    let mut shell = Shell::new();
    let [own, other] = [(); 2].map(|()| format!("127.0.0.1:{}", free_port_pair()));
    let set = format!("profile set prod -b {own} --schema-registry http://u:hush@{own}");
    let secrets = "--secret basic.auth.user.info --secret client.id -X sasl.pasword=hush";
    shell.run(&format!("{set} {secrets}"), "u:hush\n \\é😀#= \n", 0);
    let file = shell.home.path().join(".config/kelda/profiles/prod.properties");
    assert_eq!(fs::metadata(&file)?.mode() & 0o777, 0o600);
    assert_eq!(shell.json("profile show prod")["client.id"], " \\é😀#= ");
    for (line, code) in
        [("profile show prod", 0), ("profile list --json", 0), ("schema list --profile prod", 5)]
    {
        let output = shell.run(line, "", code).concat();
        assert!(output.contains(&own) && !output.contains("hush"), "{output}");
    }
    shell.says(&format!("topic delete t --profile prodd -b {own}"), "", 3, "nearest: prod");
    shell.says(&format!("profile set ../x -b {own}"), "", 2, "profile name");
    shell.says("profile set prod --unset bootstrap.servers", "", 2, "needs bootstrap servers");
    for line in ["topic delete t -b ", "schema delete s -X bootstrap.servers=", "bench produce -b "]
    {
        shell.says(&format!("{line}{other} --profile prod"), "", 2, "remove one of them");
    }
    shell.ok(&format!("profile set prod -X kelda.admin.url={own}"));
    shell.says("health --profile prod", "", 6, &own);
    for line in ["health --admin", "schema list --schema-registry"] {
        shell.says(&format!("{line} {other} --profile prod"), "", 2, "contradicts");
    }
    shell.variables = vec![("KAFKA_BOOTSTRAP_SERVERS", other.clone())];
    shell.says("topic delete t --profile prod", "", 2, "remove one of them");
    shell.variables =
        vec![("KELDA_CLIENT_PROFILE", "prod".into()), ("KELDA_CLIENT_BOOTSTRAP_SERVERS", other)];
    shell.says("topic delete t", "", 2, "unset one");
    shell.says("topic delete t --profile prod", "", 5, &own);
    shell.ok("profile delete prod");
    assert!(!file.exists());
    Ok(())
}

#[test]
fn the_kafka_login_is_sent_only_where_it_is_safe_or_requested() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let (address, (sender, logins)) = (listener.local_addr()?, mpsc::channel());
    std::thread::spawn(move || -> Result<()> {
        loop {
            let (mut stream, _) = listener.accept()?;
            let head = BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .take_while(|it| !it.is_empty());
            let login = head.filter_map(|it| Some(it.strip_prefix("authorization: ")?.to_owned()));
            sender.send(login.collect::<String>())?;
            stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]")?;
        }
    });
    let shell = Shell::new();
    shell.write("ca.pem", kelda_tls::ca::Authority::new("Test CA")?.certificate_pem());
    for (broker, protocol, property, expected) in [
        ("127.0.0.1", "SASL_PLAINTEXT", "", "Basic dTpw"),
        ("127.0.0.1", "SASL_PLAINTEXT", "sasl.mechanism=PLAIN", "Basic dTpw"),
        ("127.0.0.1", "SASL_SSL", "", ""),
        ("127.0.0.2", "SASL_PLAINTEXT", "", ""),
        ("127.0.0.2", "SASL_SSL", "basic.auth.credentials.source=SASL_INHERIT", "Basic dTpw"),
        ("127.0.0.1", "SASL_PLAINTEXT", "bearer.auth.token=t", "Bearer t"),
        ("127.0.0.1", "SASL_SSL", "schema.registry.basic.auth.user.info=a:b", "Basic YTpi"),
    ] {
        let properties = format!(
            "bootstrap.servers={broker}:{}\nsecurity.protocol={protocol}\nssl.ca.location=ca.pem\n\
             sasl.username=u\nsasl.password=p\nschema.registry.url=http://{address}/\n{property}",
            address.port()
        );
        shell.write("client", &properties);
        shell.ok("schema list --command-config client");
        assert_eq!(logins.try_recv()?, expected, "{properties}");
    }
    Ok(())
}
