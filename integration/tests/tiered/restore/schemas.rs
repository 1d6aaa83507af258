//! The schema registry after a restore from the bucket.

use anyhow::Result;
use integration::harness::registry::Http;
use integration::harness::{free_port_pair, retry_write};
use serde_json::json;

use super::Single;

#[test]
fn schemas_keep_their_ids_and_new_ones_skip_what_may_be_lost() -> Result<()> {
    let address = format!("127.0.0.1:{}", free_port_pair());
    let mut it = Single::start(&[("kelda.schema.registry.listener", &address)]);
    let body = |name: &str| json!({"schema": format!("\"{name}\"")});
    let register = |name| retry_write(|| Http::new(&address).register(name, &body(name)));
    assert_eq!([register("int")?, register("long")?], [1, 2]);
    it.back_up_and_destroy()?;
    it.restore(&[])?;
    assert!(register("string")? > 1_000_000);
    assert_eq!(Http::new(&address).get("/schemas/ids/2")?["schema"], body("long")["schema"]);
    Ok(())
}
