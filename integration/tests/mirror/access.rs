//! Logins and ACLs at the source, and what the status says when they are wrong.

use std::process::Command;

use integration::harness::{Broker, free_port_pair, wait_for};
use integration::wire::batch::Batch;
use integration::wire::create_named;

use super::clients::AUTHORIZER;
use super::{LIMIT, Site, succeed, text};

const PASSWORD: &str = "never-stored-anywhere";

fn login(password: &str) -> String {
    format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\nsasl.username=mirror\nsasl.password={password}\n"
    )
}

#[test]
fn a_wrong_address_password_or_acl_is_named_and_the_mirror_recovers() {
    let secured = format!("127.0.0.1:{}", free_port_pair());
    let source = Broker::start_by(|port| {
        let listeners = format!("PLAINTEXT://127.0.0.1:{port},SASL_PLAINTEXT://{secured}");
        let own = [
            ("listeners", format!("{listeners},CONTROLLER://127.0.0.1:{}", port + 1)),
            ("advertised.listeners", listeners),
            (
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT".to_owned(),
            ),
            ("sasl.enabled.mechanisms", "SCRAM-SHA-512".to_owned()),
            ("connections.max.reauth.ms", "2000".to_owned()),
        ];
        own.into_iter().chain(AUTHORIZER.map(|(name, value)| (name, value.to_owned()))).collect()
    });
    let (mirror, at_source) =
        (Site::start(&AUTHORIZER), |line: &str| succeed(&source.address(), line));
    create_named(&mut source.connect(), "orders", 1, &[]);
    assert_eq!(source.connect().produce("orders", 0, Batch::value("a").bytes()).error_code, 0);
    let password = mirror.files.path().join("password");
    std::fs::write(&password, PASSWORD).expect("a file");
    at_source(&format!("user create mirror --password-file {}", password.display()));
    at_source("acl allow mirror -o describe -t orders");

    let without = Broker::start(&[("kelda.mirror.dir", "")]);
    let said = text(&super::kelda(&without.address(), "mirror check old"));
    assert!(said.contains("kelda.mirror.dir is not set"), "{said}");
    assert!(mirror.fail("mirror create old", 1).contains("old.properties"));
    mirror.fail("mirror check ../old", 2);
    mirror.point_at(&format!("127.0.0.1:{}", free_port_pair()), "");
    assert!(mirror.fail("mirror check old", 1).contains("refused"));
    mirror.point_at(&mirror.address(), "");
    assert!(mirror.fail("mirror check old", 1).contains("the id of this cluster"));
    mirror.point_at(&secured, &login("wrong"));
    assert!(mirror.fail("mirror check old", 1).contains("credentials in the mirror's file"));
    mirror.point_at(&secured, &login(PASSWORD).replace("security.protocol", "security.protocl"));
    let said = mirror.fail("mirror check old", 1);
    assert!(said.contains("did you mean security.protocol?"), "{said}");
    assert!(said.contains("ignored sasl.username"), "{said}");
    // Kubernetes mounts the entries of a Secret as symbolic links.
    mirror.link("target", &secured, &login(PASSWORD));
    let entry = mirror.files.path().join("old.properties");
    std::fs::remove_file(&entry).expect("removed");
    std::os::unix::fs::symlink("target.properties", entry).expect("a link");
    assert!(mirror.fail("mirror check old", 1).contains("needs READ on the topic"));

    at_source("acl allow mirror -o read -o describe-configs -t orders");
    at_source("acl allow mirror -o describe --cluster");
    at_source("acl allow app -o write -t *");
    assert!(mirror.run("mirror create old --acls").contains("User:app"));
    mirror.await_copy();
    let has_acl = || {
        mirror.run("acl list").lines().any(|it| it.contains("User:app") && it.contains("orders"))
    };
    assert!(wait_for(LIMIT, || has_acl().then_some(())).is_some());
    assert!(
        !mirror.run("acl list").lines().any(|it| it.contains("User:app") && !it.contains("orders"))
    );

    at_source("acl deny mirror -o read -t orders");
    at_source("acl deny app -o write -t *");
    assert_eq!(source.connect().produce("orders", 0, Batch::value("b").bytes()).error_code, 0);
    mirror.await_status("needs READ on the topic");
    mirror.point_at(&secured, &login("wrong"));
    mirror.await_status("the login to");
    mirror.point_at(&source.address(), "");
    mirror.await_copy();
    assert_eq!(mirror.client().read_committed("orders", 0), ["a", "b"]);

    let found = Command::new("grep")
        .args(["-rl", PASSWORD])
        .arg(mirror.broker.data())
        .output()
        .expect("grep");
    assert_eq!((text(&found), mirror.broker.has_logged(PASSWORD)), (String::new(), false));
}
