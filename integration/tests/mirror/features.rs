//! Mirrors together with TLS, the schema registry and tiered storage.

use anyhow::Result;
use integration::harness::registry::Http;
use integration::harness::{Broker, eventually, free_port_pair, retry_write};
use integration::wire::batch::Batch;
use integration::wire::create_named;
use serde_json::json;

use super::Site;
use crate::security::listeners::node::Pki;
use crate::tiered::tiers::{Bucket, await_local_start, expect, fill};

#[test]
fn a_source_is_copied_over_tls_once_its_authority_is_trusted() -> Result<()> {
    let (pki, other, secured) =
        (Pki::new()?, Pki::new()?, format!("127.0.0.1:{}", free_port_pair()));
    let keystore = pki.issue("source", "CN=source")?;
    let source = Broker::start_by(|port| {
        let listeners = format!("PLAINTEXT://127.0.0.1:{port},SSL://{secured}");
        let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL";
        vec![
            ("listeners", format!("{listeners},CONTROLLER://127.0.0.1:{}", port + 1)),
            ("advertised.listeners", listeners),
            ("listener.security.protocol.map", protocols.to_owned()),
            ("ssl.keystore.type", "PEM".to_owned()),
            ("ssl.keystore.location", keystore),
        ]
    });
    create_named(&mut source.connect(), "orders", 1, &[]);
    let large = "x".repeat(500_000);
    assert_eq!(source.connect().produce("orders", 0, Batch::value(&large).bytes()).error_code, 0);
    let mirror = Site::start(&[]);
    let trust = |pki: &Pki| {
        let store = format!("ssl.truststore.type=PEM\nssl.truststore.location={}", pki.path("ca"));
        mirror.point_at(&secured, &format!("security.protocol=SSL\n{store}\n"));
    };
    trust(&other);
    let said = mirror.fail("mirror check old", 1);
    assert!(said.contains("TLS handshake") && said.contains("ssl.truststore.location"), "{said}");
    trust(&pki);
    mirror.run("mirror create old");
    mirror.await_copy();
    assert_eq!(mirror.client().read_committed("orders", 0), [large]);
    Ok(())
}

#[test]
fn schemas_keep_their_ids_and_can_be_registered_after_a_promotion() -> Result<()> {
    let addresses = [0; 2].map(|_| format!("127.0.0.1:{}", free_port_pair()));
    let [source, mirror] =
        addresses.each_ref().map(|it| Site::start(&[("kelda.schema.registry.listener", it)]));
    let [mut theirs, mut ours] = addresses.each_ref().map(|it| Http::new(it));
    let (string, long) = (json!({"schema": "\"string\""}), json!({"schema": "\"long\""}));
    let id = retry_write(|| theirs.register("a-value", &string))?;
    mirror.point_at(&source.address(), "");
    mirror.run("mirror create old --schemas");
    mirror.await_copy();
    assert_eq!(eventually(|| ours.get(&format!("/schemas/ids/{id}")))?["schema"], string["schema"]);
    assert!(ours.register("b-value", &long).is_err());
    mirror.run("mirror promote old --quiet 0.1s");
    assert!(retry_write(|| ours.register("b-value", &long))? > id);
    Ok(())
}

#[test]
fn a_copy_is_tiered_and_continues_after_a_restart() -> Result<()> {
    let bucket = Bucket::new();
    let (source, mut mirror) = (Site::start(&[]), Site::start(&bucket.settings(&[])));
    create_named(&mut source.client(), "orders", 1, &[("retention.ms", "-1")]);
    fill(&mut source.client(), "orders", 100)?;
    mirror.point_at(&source.address(), "");
    mirror.run(
        "mirror create old -c remote.storage.enable=true -c internal.segment.bytes=1024 \
         -c local.retention.bytes=1500",
    );
    await_local_start(&mut mirror.client(), "orders", 50)?;
    mirror.broker.kill();
    fill(&mut source.client(), "orders", 200)?;
    mirror.broker.start_again();
    mirror.run("mirror promote old --quiet 0.1s");
    await_local_start(&mut mirror.client(), "orders", 150)?;
    expect(&mut mirror.client(), "orders", 0..200)
}
