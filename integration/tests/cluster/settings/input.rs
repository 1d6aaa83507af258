//! Configuration files, variables and data directories as users prepare them.

use std::fs;
use std::net::TcpStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Result, ensure};
use integration::harness::{build_kelda, run, spawn_bound};
use integration::wire::Client;
use integration::wire::requests::text;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;

use super::case;
use super::rig::{GROUP, Rig, TIMEOUT, equal, record, until};

/// UTF-8 and UTF-16 with a byte order mark, and ISO-8859-1, each with CRLF and no leading comment.
fn encodings(text: &str) -> [Vec<u8>; 4] {
    let text = format!("\u{feff}{}# März\n", text.trim_start_matches("#\n")).replace('\n', "\r\n");
    [
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        text.chars().flat_map(u8::try_from).collect(),
        text.into_bytes(),
    ]
}

fn unstarted(settings: &str) -> Result<Rig> {
    Rig::new(&case(settings, |_| Ok(())), None)
}

#[test]
fn a_node_keeps_its_data_when_its_files_change_encoding() -> Result<()> {
    let mut rig = unstarted("")?;
    rig.start()?;
    rig.write([record(1)])?;
    let node = rig.cluster.node(1);
    let meta = node.data().join("meta.properties");
    let settings = fs::read_to_string(node.settings())?.replace("broker.rack", "#");
    let settings = encodings(&format!("broker.rack=Zürich\n{settings}"));
    for (settings, identity) in settings.iter().zip(encodings(&fs::read_to_string(&meta)?)) {
        node.stop();
        fs::write(node.settings(), settings)?;
        fs::write(&meta, &identity)?;
        node.start_again();
        let mut client = node.connect();
        equal(client.metadata(12, &[], false).brokers[0].rack.as_deref(), Some("Zürich"))?;
        until(|| client.try_offset("t", 0, -1).is_ok_and(|end| end == 1))?;
        ensure!(fs::read(&meta)? == identity, "meta.properties was treated as damaged");
    }
    Ok(())
}

#[test]
fn data_in_the_default_directory_is_not_abandoned_after_an_upgrade() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let format = |bytes: &[u8]| {
        fs::write(directory.path().join("p"), bytes)?;
        let mut command = Command::new(build_kelda());
        command.arg0("kafka-storage").current_dir(&directory);
        command
            .args(["format", "-g", "-c", "p", "-t", "5L6g3nShT-eMCtK--X86sw", "--standalone"])
            .output()
    };
    ensure!(format(b"")?.status.success());
    let [utf16, _, _, bom] = encodings("log.dirs=data\n");
    for bytes in [&utf16, &bom] {
        let error = String::from_utf8(format(bytes)?.stderr)?;
        ensure!(error.contains("./kelda-data holds data"), "{error}");
    }
    fs::rename(directory.path().join("kelda-data"), directory.path().join("data"))?;
    ensure!(format(&bom)?.status.success());
    Ok(())
}

#[test]
fn tools_read_a_command_config_in_any_encoding() -> Result<()> {
    let mut rig = unstarted("")?;
    rig.start()?;
    let [tool, file] =
        ["kafka-topics", "client.properties"].map(|it| rig.node().data().with_file_name(it));
    std::os::unix::fs::symlink(build_kelda(), &tool)?;
    for (index, bytes) in encodings("client.id=from-the-file\n").iter().enumerate() {
        fs::write(&file, bytes)?;
        let mut command = Command::new(&tool);
        command.args(["--bootstrap-server", &rig.node().address(), "--command-config"]).arg(&file);
        run(command.args(["--create", "--topic", &format!("t{index}")]), TIMEOUT)?;
    }
    until(|| rig.node().log().matches("from-the-file").count() == 4)
}

#[test]
fn placeholders_do_not_prevent_formatting_but_data_does() -> Result<()> {
    let mut rig = unstarted("")?;
    let data = rig.node().data();
    let files = [".gitkeep", ".keep", ".gitignore", ".DS_Store", "Thumbs.db", "README.md"];
    files.iter().try_for_each(|name| fs::write(data.join(name), ""))?;
    [".snapshot", "lost+found", ".topic-0"]
        .iter()
        .try_for_each(|name| fs::create_dir(data.join(name)))?;
    let node = rig.cluster.node(1);
    node.spawn();
    ensure!(!node.wait().success() && node.has_logged(".topic-0"));
    fs::remove_dir(data.join(".topic-0"))?;
    rig.start()?;
    ensure!(files.iter().all(|name| data.join(name).exists()));
    rig.write([record(1)])
}

#[test]
fn variables_apply_to_static_settings_only_and_secrets_stay_hidden() -> Result<()> {
    let rig = unstarted(
        "config.providers=env log.dirs=${env:DATA_DIR} ssl.key.password=${env:SECRET}
         config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider
         custom.token=${env:SECRET}",
    )?;
    let data = rig.node().data();
    let mut command = Command::new(build_kelda());
    command.arg("serve").arg(rig.node().settings()).env("SECRET", "hunter2").env_remove("DATA_DIR");
    let error = run(&command, TIMEOUT).expect_err("an unresolved reference").to_string();
    ensure!(error.contains("environment variable DATA_DIR is not set"), "{error}");

    command.env("DATA_DIR", &data).env("KELDA_TEST_LOG", data.with_file_name("broker.log"));
    command.envs([("KELDA_ADMIN_LISTENER", ""), ("KAFKA_LOG_DIRS", ""), ("KELDA_LOG", "trace")]);
    let mut child = spawn_bound(&command)?;
    until(|| Client::connect(&rig.node().address()).is_ok_and(|mut it| it.metadata_has_brokers()))?;
    ensure!(data.join("meta.properties").exists());
    ensure!(TcpStream::connect(rig.cluster.pages(1)).is_err(), "the admin port is open");
    for (resource, name) in [
        ((4, "1"), "errors.deadletterqueue.topic.name.prefix"),
        (GROUP, "streams.rack.aware.assignment.tags"),
    ] {
        equal(rig.alter(resource, name, "${env:SECRET}"), 0)?;
        let resource = DescribeConfigsResource::default()
            .with_resource_type(resource.0)
            .with_resource_name(text(resource.1));
        let request = DescribeConfigsRequest::default()
            .with_resources(vec![resource])
            .with_include_synonyms(true);
        let response = format!("{:?}", rig.call(4, &request));
        ensure!(response.contains("${env:SECRET}") && !response.contains("hunter2"));
    }
    child.kill()?;
    child.wait()?;
    ensure!(!rig.node().has_logged("hunter2"));
    Ok(())
}
