//! `kelda cluster status`.

use anyhow::{Result, ensure};
use integration::harness::{Broker, Cluster, eventually, free_port_pair};
use integration::wire::create_named;
use serde_json::{Value, json};

use super::kelda;

/// The JSON of the status, once the command has this exit code and the status passes `test`.
fn await_status(bootstrap: &str, code: i32, test: impl Fn(&Value) -> bool) -> Result<Value> {
    eventually(|| {
        let run = kelda(&format!("cluster status --json --wait 1 -b {bootstrap}"))?;
        let status = run.json()?;
        ensure!(run.code == code && test(&status), "{run:?}");
        Ok(status)
    })
}

#[test]
fn a_single_broker_is_healthy() -> Result<()> {
    let broker = Broker::start(&[]);
    create_named(&mut broker.connect(), "t", 2, &[]);
    let status = await_status(&broker.address(), 0, |it| it["partitions"] == 2)?;
    assert_eq!((&status["health"], &status["problems"]), (&json!("healthy"), &json!([])));
    assert_eq!(status["quorum"]["leader"], 1);
    let own = &status["brokers"][0];
    assert_eq!((&own["address"], &own["leaders"]), (&json!(broker.address()), &json!(2)));
    let directory = &own["log_dirs"][0];
    assert_eq!(directory["path"], json!(broker.data()));
    assert!(directory["usable_bytes"].as_u64() > Some(0), "{directory}");

    let text = kelda(&format!("cluster status --wait 60 -b {}", broker.address()))?.out;
    assert!(text.contains("2 in 1 topic: 0 offline") && text.contains("LOG DIRECTORY"), "{text}");
    Ok(())
}

#[test]
fn no_broker_is_exit_code_5() -> Result<()> {
    assert_eq!(kelda(&format!("cluster status -b 127.0.0.1:{}", free_port_pair()))?.code, 5);
    Ok(())
}

#[test]
fn a_cluster_degrades_and_loses_its_quorum() -> Result<()> {
    let mut cluster = Cluster::start(&[]);
    cluster.create("safe", 1, &[("min.insync.replicas", "2")]);
    let [first, third] = [1, 3].map(|id| cluster.node(id).address());
    await_status(&first, 0, |it| it["partitions"] == 1)?;

    // A frozen broker accepts connections and never responds. It must not block the command.
    cluster.node(3).freeze();
    let status = await_status(&format!("{third},{first}"), 6, |it| {
        it["health"] == "degraded"
            && it["brokers"][2]["state"] == "fenced"
            && it["quorum"]["voters"][2]["fetching"] == false
    })?;
    assert_eq!(status["under_replicated"][0]["topic"], "safe");
    assert_eq!((&status["offline"], &status["under_min_isr"]), (&json!([]), &json!([])));
    cluster.node(3).thaw();
    await_status(&first, 0, |it| it["health"] == "healthy")?;

    cluster.create("strict", 1, &[("min.insync.replicas", "3")]);
    let created = kelda(&format!("topic create single -p 3 --replication-factor 1 -b {first}"))?;
    assert_eq!(created.code, 0, "{created:?}");
    await_status(&first, 0, |it| it["partitions"] == 5)?;
    cluster.node(3).kill();
    let status = await_status(&first, 6, |it| {
        it["quorum"]["state"] == "active" && it["offline"][0]["replicas"] == json!([3])
    })?;
    assert_eq!(status["health"], "unavailable");
    assert_eq!(status["under_min_isr"].as_array().map(Vec::len), Some(1));
    assert_eq!(status["under_min_isr"][0]["topic"], "strict");

    cluster.node(2).freeze();
    // From then on, the broker closes its connections every second.
    eventually(|| {
        ensure!(cluster.node(1).has_logged("cut off from the cluster"));
        Ok(())
    })?;
    // If this node is the active controller, it keeps that role for a further moment.
    let run = eventually(|| {
        let run = kelda(&format!("cluster status --json --wait 5 -b {first}"))?;
        ensure!(run.code == 6 && run.json()?["quorum"]["state"] == "lost", "{run:?}");
        Ok(run)
    })?;
    let status = run.json()?;
    assert!(!run.out.contains("NOT_CONTROLLER"), "the command waited for the broker's timeout");
    assert_eq!(status["problems"][0]["area"], "quorum");
    assert_eq!(status["brokers"][0]["state"], "active");
    Ok(())
}
