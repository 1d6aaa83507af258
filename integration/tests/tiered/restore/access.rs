//! A restore gives nobody more access than the cluster did.

use anyhow::Result;

use super::{Single, assert_has, await_backup, kelda, put, refusal, restore};

const AUTHORIZER: [(&str, &str); 2] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
];
const OPEN: &str = "allow.everyone.if.no.acl.found";

#[test]
fn acls_always_come_back_and_users_unless_they_are_left_out() -> Result<()> {
    let mut it = Single::start(&AUTHORIZER);
    kelda(it.node(), "user create reporting --generate")?;
    kelda(it.node(), "acl allow User:reporting --producer --topic events")?;
    it.back_up_and_destroy()?;
    let opening = refusal(it.node(), &["--apply", "--override", &format!("{OPEN}=true")]);
    assert_has(&opening, "denied every resource without an ACL");
    it.node().set("kelda.backup.include.security", "false");
    it.restore(&[])?;
    assert_has(&kelda(it.node(), "user list")?, "reporting");

    it.back_up_and_destroy()?;
    let report = it.restore(&["--add-scram", "SCRAM-SHA-256=[name=operator,password=secret]"])?;
    assert_has(&report, "no users");
    let users = kelda(it.node(), "user list")?;
    assert!(users.contains("operator") && !users.contains("reporting"), "{users}");
    assert_has(&kelda(it.node(), "acl list")?, "User:reporting");
    Ok(())
}

#[test]
fn an_earlier_state_brings_ended_access_back_only_on_request() -> Result<()> {
    let mut it = Single::start(&AUTHORIZER);
    put(&mut it.create("payroll", &[])?, "payroll", "key", Some("salary"))?;
    kelda(it.node(), "user create leaver --generate")?;
    kelda(it.node(), "acl allow leaver -o read -t payroll")?;
    let time = it.state_time()?;
    kelda(it.node(), "user delete leaver")?;
    kelda(it.node(), "acl remove leaver --all")?;
    it.back_up_and_destroy()?;
    let said = refusal(it.node(), &["--apply", "--at", &time]);
    for part in ["user leaver was deleted later", "removed later: ALLOW User:leaver READ"] {
        assert_has(&said, part);
    }
    it.restore(&["--at", &time, "--accept-access"])?;
    assert_has(&kelda(it.node(), "user list")?, "leaver");
    Ok(())
}

#[test]
fn a_topic_is_restored_only_under_acls_that_allow_no_more() -> Result<()> {
    let mut it = Single::start(&[&AUTHORIZER[..], &[(OPEN, "true")]].concat());
    put(&mut it.create("payroll", &[])?, "payroll", "key", Some("salary"))?;
    kelda(it.node(), "acl allow owner -o read -t payroll")?;
    await_backup(&it.cluster)?;
    let address = it.node().address();
    let flags = |name| ["--topic", "payroll", "--apply", "-b", &address, "--as", name];
    assert_has(&refusal(it.node(), &flags("copy")), "allow READ to User:*");
    kelda(it.node(), "acl allow owner -o read -t copy")?;
    restore(it.node(), &flags("copy"))?;

    // A deleted topic's ACLs are often removed too.
    kelda(it.node(), "topic delete payroll")?;
    await_backup(&it.cluster)?;
    kelda(it.node(), "acl remove owner -t payroll")?;
    assert_has(&refusal(it.node(), &flags("payroll")), "allow READ to User:*");
    restore(it.node(), &[&flags("payroll")[..], &["--accept-access"]].concat()).map(drop)
}
