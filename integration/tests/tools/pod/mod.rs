//! `kelda pod`, against a scripted Kubernetes API server and real brokers.

mod api_server;
mod removal;

use std::fs;

use anyhow::Result;
use kelda_tls::ca::Authority;
use serde_json::{Value, json};

use self::api_server::{ApiServer, HANG_UP, Outcome, Reply, error};

const GET_SET: &str = "GET /apis/apps/v1/namespaces/space/statefulsets/k";
const LIST_PODS: &str = "GET /api/v1/namespaces/space/pods?labelSelector=app%3Dk";

fn run(words: &str, replies: Vec<Reply>) -> Result<Outcome> {
    ApiServer::start(replies)?.run(words)
}

fn lines(outcome: &Outcome) -> Vec<&str> {
    outcome.requests.iter().map(|it| &*it.line).collect()
}

fn node() -> Reply {
    let labels = json!({"topology.kubernetes.io/zone": "a", "rack": "r"});
    let addresses = json!([
        {"type": "InternalIP", "address": "192.0.2.1"},
        {"type": "ExternalIP", "address": "192.0.2.2"},
    ]);
    (200, json!({"metadata": {"name": "n", "labels": labels}, "status": {"addresses": addresses}}))
}

fn service(load_balancer: Value) -> Reply {
    let spec = json!({"type": "LoadBalancer", "ports": [{"port": 9094, "nodePort": 30094}]});
    (
        200,
        json!({"metadata": {"name": "s"}, "spec": spec, "status": {"loadBalancer": load_balancer}}),
    )
}

/// A StatefulSet of generation 2.
fn stateful_set(replicas: i32, strategy: &str, observed: i64, revision: &str) -> Reply {
    let object = json!({
        "metadata": {"name": "k", "uid": "set", "generation": 2},
        "spec": {
            "replicas": replicas,
            "selector": {"matchLabels": {"app": "k"}},
            "updateStrategy": {"type": strategy},
        },
        "status": {"observedGeneration": observed, "updateRevision": revision},
    });
    (200, object)
}

/// Pods from ordinal 0 on, each with its revision and the status of its Ready condition.
fn pods(states: &[(&str, &str)]) -> Reply {
    let pod = |(ordinal, (revision, ready))| {
        json!({
            "metadata": {
                "name": format!("k-{ordinal}"),
                "uid": format!("uid-{ordinal}"),
                "resourceVersion": "7",
                "labels": {"controller-revision-hash": revision},
                "ownerReferences": [{"uid": "set"}],
            },
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        })
    };
    (200, json!({"items": states.iter().copied().enumerate().map(pod).collect::<Value>()}))
}

#[test]
fn lookups_print_one_value() -> Result<()> {
    let (of_node, of_service) = ("GET /api/v1/nodes/n", "GET /api/v1/namespaces/space/services/s");
    let balanced = service(json!({"ingress": [{"hostname": "lb.example.com"}]}));
    for (words, reply, request, expected) in [
        ("zone --node n", node(), of_node, "a\n"),
        ("zone --node n --label rack", node(), of_node, "r\n"),
        ("address --node n", node(), of_node, "192.0.2.2\n"),
        ("address --node n --type InternalIP", node(), of_node, "192.0.2.1\n"),
        ("address --service s", balanced.clone(), of_service, "lb.example.com\n"),
        ("node-port --service s", balanced, of_service, "30094\n"),
    ] {
        let outcome = run(words, vec![reply])?;
        assert_eq!((outcome.code, &*outcome.output), (Some(0), expected), "{outcome:?}");
        assert_eq!(lines(&outcome), [request]);
    }
    Ok(())
}

#[test]
fn a_command_outlasts_outages_and_rereads_its_token() -> Result<()> {
    let ready = service(json!({"ingress": [{"ip": "192.0.2.3"}]}));
    let replies = vec![(HANG_UP, Value::Null), error(503, "starting"), service(json!({})), ready];
    let outcome = run("address --service s", replies)?;
    assert_eq!((outcome.code, &*outcome.output), (Some(0), "192.0.2.3\n"), "{outcome:?}");
    let tokens: Vec<_> = outcome.requests.iter().map(|it| it.authorization.clone()).collect();
    assert_eq!(tokens, [0, 1, 2, 3].map(|number| format!("Bearer token-{number}")));
    Ok(())
}

#[test]
fn failures_name_their_cause_and_print_no_value() -> Result<()> {
    for (words, reply, code, text) in [
        ("zone --node n", error(403, "forbidden"), 1, "ClusterRole that allows get on nodes"),
        ("zone --node n", error(404, "not found"), 3, "cannot get Node n: not found"),
        ("zone --node n", (200, json!([])), 1, "response is invalid"),
        ("zone --node n --label other", node(), 1, "no value for the label other"),
        ("zone --node ../secrets", node(), 2, "a Kubernetes name"),
        ("address --service s --type Hostname", node(), 2, "cannot be used with"),
        ("address --service s --timeout 1", service(json!({})), 5, "timed out"),
    ] {
        let outcome = run(words, vec![reply])?;
        assert_eq!((outcome.code, &*outcome.output), (Some(code), ""), "{outcome:?}");
        assert!(outcome.errors.contains(text), "{outcome:?}");
    }
    Ok(())
}

#[test]
fn nothing_is_sent_without_valid_credentials() -> Result<()> {
    for (file, content, text) in [
        ("ca.crt", Authority::new("other")?.certificate_pem(), "TLS with the API server"),
        ("ca.crt", "text".to_owned(), "ca.crt is invalid"),
        ("token", String::new(), "the file is empty"),
        ("token", "two\nlines".to_owned(), "does not hold a token"),
        ("namespace", "a/b".to_owned(), "namespace is invalid"),
    ] {
        let server = ApiServer::start(vec![node()])?;
        fs::write(server.credentials.path().join(file), content)?;
        let outcome = server.run("zone --node n")?;
        assert!(outcome.code == Some(1) && outcome.errors.contains(text), "{outcome:?}");
        assert!(outcome.requests.is_empty(), "{outcome:?}");
    }
    Ok(())
}

#[test]
fn stuck_pods_are_deleted_once_the_controller_has_seen_the_spec() -> Result<()> {
    let replies = vec![
        stateful_set(4, "RollingUpdate", 1, "bad"),
        stateful_set(4, "RollingUpdate", 2, "good"),
        pods(&[("bad", "True"), ("good", "False"), ("bad", "False"), ("bad", "False")]),
        error(404, "already deleted"),
        (200, json!({})),
    ];
    let outcome = run("replace-stuck --statefulset k", replies)?;
    let expected = "Deleted pod k-3, which was outdated and not ready.\n";
    assert_eq!((outcome.code, &*outcome.output), (Some(0), expected), "{outcome:?}");
    let [second, third] = [2, 3].map(|it| format!("DELETE /api/v1/namespaces/space/pods/k-{it}"));
    assert_eq!(lines(&outcome), [GET_SET, GET_SET, LIST_PODS, &second, &third]);
    let preconditions = json!({"preconditions": {"uid": "uid-3", "resourceVersion": "7"}});
    assert_eq!(outcome.requests[4].body, preconditions);
    Ok(())
}

#[test]
fn a_pod_that_becomes_ready_before_its_deletion_stays() -> Result<()> {
    let set = stateful_set(1, "RollingUpdate", 2, "new");
    let (before, after) = (pods(&[("old", "False")]), pods(&[("old", "True")]));
    let replies = vec![set.clone(), before, error(409, "precondition failed"), set, after];
    let outcome = run("replace-stuck --statefulset k", replies)?;
    assert!(outcome.code == Some(0) && outcome.output.starts_with("No pod"), "{outcome:?}");
    assert_eq!(lines(&outcome)[3..], [GET_SET, LIST_PODS]);
    Ok(())
}

#[test]
fn the_strategy_on_delete_leaves_all_pods_alone() -> Result<()> {
    let replies = vec![stateful_set(1, "OnDelete", 2, "new"), pods(&[("old", "False")])];
    let outcome = run("replace-stuck --statefulset k", replies)?;
    assert_eq!((outcome.code, lines(&outcome)), (Some(0), vec![GET_SET]), "{outcome:?}");
    Ok(())
}

#[test]
fn a_dry_run_lets_the_api_server_check_the_deletion_only() -> Result<()> {
    for (reply, code, text) in
        [((200, json!({})), 0, "Would delete pod k-0"), (error(403, "forbidden"), 1, "")]
    {
        let replies =
            vec![stateful_set(1, "RollingUpdate", 2, "new"), pods(&[("old", "False")]), reply];
        let outcome = run("replace-stuck --statefulset k --dry-run", replies)?;
        assert!(outcome.code == Some(code) && outcome.output.contains(text), "{outcome:?}");
        let deletions = Vec::from_iter(outcome.requests[2..].iter().map(|it| &it.body["dryRun"]));
        assert_eq!(deletions, [&json!(["All"])]);
    }
    Ok(())
}

#[test]
fn a_terminal_deletes_only_the_pods_that_it_has_confirmed() -> Result<()> {
    let set = stateful_set(2, "RollingUpdate", 2, "new");
    let (one, both) = (pods(&[("old", "False"), ("old", "True")]), pods(&[("old", "False"); 2]));
    for (answer, lists, code, deleted) in [
        ("n", vec![&one], 1, vec![]),
        ("y", vec![&one, &both], 1, vec![]),
        ("y", vec![&one, &one, &both], 0, vec!["DELETE /api/v1/namespaces/space/pods/k-0"]),
    ] {
        let replies = lists.into_iter().flat_map(|list| [set.clone(), list.clone()]);
        let server = ApiServer::start(replies.chain([(200, json!({}))]).collect())?;
        let outcome = server.answer("replace-stuck --statefulset k", answer)?;
        let mut requests = lines(&outcome);
        requests.retain(|it| it.starts_with("DELETE"));
        assert_eq!((outcome.code, requests), (Some(code), deleted), "{outcome:?}");
        assert!(outcome.output.contains("This deletes pod k-0"), "{outcome:?}");
    }
    Ok(())
}
