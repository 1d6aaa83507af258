//! The registry's clients, which compare every response with all earlier ones.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use kelda_schema::Request;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::spawn_local;
use tokio::time::sleep;

use crate::net::principal::Principal;
use crate::schema_registry::Service;
use crate::sim::checks::eventually;
use crate::sim::client::{Outcome, ensure};
use crate::sim::cluster::Cluster;
use crate::sim::node::Node;
use crate::sim::random;

/// Nobody deletes versions of these subjects.
const KEPT: [&str; 2] = ["orders", "payments"];
const DELETED: &str = "scratch";

/// The id of each acknowledged version of the subjects in [`KEPT`].
pub(super) type Promises = BTreeMap<(&'static str, i64), i64>;

pub(super) struct Clients {
    cluster: Rc<Cluster>,
    /// The text of every id that any response has named. A restore does not change it.
    texts: RefCell<BTreeMap<i64, Value>>,
    promises: RefCell<Promises>,
    schemas: Cell<u64>,
}

/// Each of these schemas can read the data of the others.
fn schema(number: u64) -> Value {
    let field = json!({"name": format!("f{number}"), "type": "int", "default": 0});
    json!({"schema": json!({"type": "record", "name": "R", "fields": [field]}).to_string()})
}

/// Starts the reader of `_schemas` in each process of a node, as its HTTP listener does.
async fn serve(node: Rc<Node>) {
    let mut served = BTreeSet::new();
    loop {
        if let Some((process, shared)) = node.process().zip(node.running())
            && served.insert(shared.incarnation)
        {
            process.spawn(Service::of(&shared).expect("a registry").follow_topic());
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// The status and the body of the response.
async fn call(node: &Node, method: &str, target: &str, body: &Value) -> Outcome<(u16, Value)> {
    let (process, shared) = node.process().zip(node.running()).ok_or("the node is down")?;
    let service = Service::of(&shared).ok_or("no registry")?;
    let request = Request::new(method, target, body.to_string().into_bytes());
    let (client, (sender, response)) =
        (SocketAddr::from((Ipv4Addr::LOCALHOST, 1)), oneshot::channel());
    process.spawn(async move {
        drop(sender.send(service.respond(Principal::anonymous(), client, request).await));
    });
    let response = tokio::select! {
        biased;
        () = process.ended() => None,
        response = response => response.ok(),
    };
    let response = response.ok_or("the node has stopped")?;
    let body: Value = serde_json::from_slice(&response.body).expect("JSON");
    assert!([200, 404, 503].contains(&response.status), "{method} {target}: {body}");
    ensure!(response.status != 503, "{body}");
    Ok((response.status, body))
}

impl Clients {
    pub(super) fn start(cluster: &Rc<Cluster>) -> Rc<Self> {
        let (texts, promises, schemas) = Default::default();
        let clients = Rc::new(Self { cluster: Rc::clone(cluster), texts, promises, schemas });
        for node in &cluster.nodes {
            spawn_local(serve(Rc::clone(node)));
            spawn_local(Rc::clone(&clients).run(Rc::clone(node)));
        }
        clients
    }

    pub(super) fn issued_count(&self) -> usize {
        self.texts.borrow().len()
    }

    pub(super) fn promises(&self) -> Promises {
        self.promises.borrow().clone()
    }

    pub(super) fn rewind(&self, promises: Promises) {
        self.promises.replace(promises);
    }

    async fn run(self: Rc<Self>, node: Rc<Node>) {
        loop {
            random::pause(0..300).await;
            let _ = match random::within(0..8) {
                0..3 => self.register(&node, random::pick(&KEPT)).await,
                3 => self.register(&node, DELETED).await,
                4 => self.erase(&node).await,
                5 => self.check_newest_promise(&node).await,
                _ => self.look_up(&node).await,
            };
        }
    }

    fn observe(&self, id: i64, text: &Value) {
        let mut texts = self.texts.borrow_mut();
        let known = texts.entry(id).or_insert_with(|| text.clone());
        assert!(known == text, "id {id} has two schemas: {known} and {text}");
    }

    async fn register(&self, node: &Node, subject: &'static str) -> Outcome {
        let newest = self.schemas.replace(self.schemas.get() + 1);
        let number =
            if random::one_in(3) { newest.saturating_sub(random::within(0..5)) } else { newest };
        let (status, body) =
            call(node, "POST", &format!("/subjects/{subject}/versions"), &schema(number)).await?;
        assert!(status == 200, "a registration fails: {body}");
        let [id, version] = ["id", "version"].map(|name| body[name].as_i64().expect("a number"));
        let text = body["schema"].as_str().expect("a text");
        assert!(text.contains(&format!("\"f{number}\"")), "id {id} has two schemas: {text}");
        self.observe(id, &body["schema"]);
        if subject != DELETED {
            let known = *self.promises.borrow_mut().entry((subject, version)).or_insert(id);
            assert!(known == id, "version {version} of {subject} has the ids {known} and {id}");
        }
        Ok(())
    }

    async fn erase(&self, node: &Node) -> Outcome {
        for query in ["", "?permanent=true"] {
            call(node, "DELETE", &format!("/subjects/{DELETED}{query}"), &Value::Null).await?;
        }
        Ok(())
    }

    async fn look_up(&self, node: &Node) -> Outcome {
        let ids = Vec::from_iter(self.texts.borrow().keys().copied());
        ensure!(!ids.is_empty(), "no id");
        let id = random::pick(&ids);
        if let (200, body) = call(node, "GET", &format!("/schemas/ids/{id}"), &Value::Null).await? {
            self.observe(id, &body["schema"]);
        }
        Ok(())
    }

    /// No node may deny an id once any node has acknowledged it.
    async fn check_newest_promise(&self, node: &Node) -> Outcome {
        let id = self.promises.borrow().values().copied().max().ok_or("no id")?;
        let (status, _) = call(node, "GET", &format!("/schemas/ids/{id}"), &Value::Null).await?;
        assert!(status == 200, "node {} denies the acknowledged id {id}", node.id);
        Ok(())
    }

    pub(super) async fn await_registration(&self) {
        let before = self.promises.borrow().len();
        eventually("the registry accepts no schema", async || {
            ensure!(self.promises.borrow().len() > before, "{before} versions");
            Ok(())
        })
        .await;
    }

    /// Every node lists every acknowledged version.
    pub(super) async fn check_promises(&self) {
        let promises = self.promises();
        for node in &self.cluster.nodes {
            eventually("an acknowledged schema is lost", async || {
                let (_, all) = call(node, "GET", "/schemas", &Value::Null).await?;
                let mut missing = promises.clone();
                for it in all.as_array().expect("a list") {
                    let id = it["id"].as_i64().expect("an id");
                    self.observe(id, &it["schema"]);
                    let subject = KEPT.into_iter().find(|name| it["subject"] == *name);
                    let promised =
                        subject.zip(it["version"].as_i64()).and_then(|it| missing.remove(&it));
                    assert!(promised.is_none_or(|it| it == id), "a version has a new id: {it}");
                }
                ensure!(missing.is_empty(), "node {} lacks {missing:?}", node.id);
                Ok(())
            })
            .await;
        }
    }
}
