//! The profile file of each release keeps its meaning.

use std::fs;

use anyhow::Result;
use integration::harness::registry::{PASSWORD, Registry};
use integration::harness::release::{Release, extends};

use super::Shell;

const DIRECTORY: &str = ".config/kelda/profiles";

fn record(release: Release) -> Result<()> {
    let shell = Shell::new();
    let set = "profile set prod -b 127.0.0.1:9093 --schema-registry https://127.0.0.1:8081 \
        -X security.protocol=SASL_SSL -X sasl.username=admin -X kelda.admin.url=127.0.0.1:9404 \
        --secret sasl.password --secret client.id";
    shell.run(set, &format!("{PASSWORD}\n \\é😀#=: \n"), 0);
    let file = shell.home.path().join(DIRECTORY).join("prod.properties");
    fs::copy(file, release.file("profile.properties"))?;
    Ok(fs::write(release.file("profile.json"), shell.ok("profile show prod --json"))?)
}

fn logs_in(release: Release) -> Result<()> {
    if release.is_recording() {
        record(release)?;
    }
    let (registry, shell) = (Registry::start_secured(1, &[])?, Shell::new());
    fs::create_dir_all(shell.home.path().join(DIRECTORY))?;
    let file = fs::read(release.file("profile.properties"))?;
    shell.write(&format!("{DIRECTORY}/prod.properties"), file);
    let shown = shell.json("profile show prod");
    assert!(extends(&shown, &release.json("profile.json")?), "{shown}");
    // Only the addresses and the CA are new. The login comes from the released file.
    let (broker, url, ca) = (registry.sasl_bootstrap(), registry.url(1), registry.file("ca.pem"));
    shell.ok(&format!(
        "profile set prod -b {broker} --schema-registry {url} -X ssl.truststore.location={ca}"
    ));
    shell.ok("topic create t --profile prod");
    shell.run("schema register t-value - --profile prod", r#""int""#, 0);
    Ok(())
}

#[test]
fn a_profile_of_504feda_logs_in() -> Result<()> {
    logs_in(Release("504feda"))
}

#[test]
fn a_profile_of_fba3144_logs_in() -> Result<()> {
    logs_in(Release("fba3144"))
}

#[test]
fn a_profile_of_4f824556_logs_in() -> Result<()> {
    logs_in(Release("4f824556"))
}

#[test]
fn a_profile_of_611f73e0_logs_in() -> Result<()> {
    logs_in(Release("611f73e0"))
}
