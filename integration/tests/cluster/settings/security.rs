//! The settings whose tests need certificates, identity providers or an object store that the
//! rig lacks. Each setting is listed under one test that fails if the setting has no effect.

use std::collections::BTreeMap;
use std::fs;

use integration::harness::repository;

/// For each file, lines of the form `TEST: SETTING...`.
const TESTS: [(&str, &[&str]); 28] = [
("integration/tests/console/actions.rs", &["an_action_needs_the_setting_this_origin_and_the_acls: kelda.console.actions"]),
("integration/tests/tiered/restore/schemas.rs", &["schemas_keep_their_ids_and_new_ones_skip_what_may_be_lost:
            kelda.schema.registry.listener"]),
("integration/tests/console/schemas.rs", &["both_kinds_of_registry_decode_records_and_follow_the_acls:
            kelda.console.schema.registry.url kelda.console.schema.registry.config"]),
("integration/tests/schemas/access.rs", &["passwords_tokens_and_certificates_name_the_same_user:
            kelda.schema.registry.security.protocol"]),
("integration/tests/mirror/access.rs", &["a_wrong_address_password_or_acl_is_named_and_the_mirror_recovers: kelda.mirror.dir"]),
("integration/tests/schemas/api.rs", &["bad_requests_get_an_error_object: kelda.schema.registry.max.bytes"]),
    (
        "broker/objects/src/config/tests.rs",
        &[
            "a_metadata_service_needs_its_setting:
                kelda.remote.storage.environment.credentials",
            "the_plugins_settings_may_have_another_prefix:
                remote.log.storage.manager.impl.prefix",
            "the_cache_has_the_configured_size:
                kelda.remote.cache.bytes",
        ],
    ),
    (
        "integration/tests/tiered/cluster.rs",
        &[
            "an_empty_follower_can_skip_everything_that_is_tiered:
                follower.fetch.last.tiered.offset.enable",
        ],
    ),
    (
        "integration/tests/tiered/log.rs",
        &[
            "a_read_only_broker_reads_the_store_and_never_changes_it:
                kelda.remote.storage.read.only",
            "the_maximum_age_uploads_an_idle_segment_despite_the_copy_lag:
                kelda.remote.upload.max.age.ms",
            "quotas_hold_back_remote_work_but_not_local_records:
                remote.log.manager.copy.max.bytes.per.second
                remote.log.manager.fetch.max.bytes.per.second",
        ],
    ),
    (
        "integration/tests/tiered/operator/s3.rs",
        &[
            "a_silent_store_gets_few_uploads_and_limited_time:
                remote.fetch.max.wait.ms
                remote.list.offsets.request.timeout.ms
                remote.log.manager.copier.thread.pool.size",
        ],
    ),
    (
        "integration/tests/tiered/restore/access.rs",
        &["acls_always_come_back_and_users_unless_they_are_left_out: kelda.backup.include.security"],
    ),
    (
        "integration/tests/tiered/restore/node.rs",
        &[
            "a_restore_keeps_deletions_and_retention_and_reports_what_is_missing:
                kelda.backup.include.all.topics",
            "a_copy_of_many_small_objects_is_replaced_by_a_few_large_ones:
                kelda.backup.interval.ms",
        ],
    ),
    (
        "integration/tests/tiered/restore/states.rs",
        &[
            "the_objects_of_a_deleted_topic_go_once_the_retention_has_passed:
                kelda.backup.retention.ms",
        ],
    ),
    (
        "integration/tests/tiered/takeover.rs",
        &[
            "each_broker_serves_and_deletes_what_the_other_uploaded:
                remote.log.storage.manager.class.name
                remote.log.metadata.manager.class.name",
        ],
    ),
    (
        "broker/sasl/src/oauth/login.rs",
        &["each_refresh_setting_moves_the_time: sasl.login.refresh.window.factor
            sasl.login.refresh.window.jitter sasl.login.refresh.min.period.seconds
            sasl.login.refresh.buffer.seconds"],
    ),
    (
        "broker/sasl/tests/mechanisms/configuration.rs",
        &[
            "the_setting_precedes_the_listeners_section_which_precedes_the_general_one:
                sasl.jaas.config",
            "a_listener_overrides_the_enabled_mechanisms: sasl.enabled.mechanisms",
            "a_client_setting_that_cannot_be_honoured_is_named: sasl.login.class
                sasl.client.callback.handler.class",
        ],
    ),
    (
        "broker/sasl/tests/mechanisms/oauth.rs",
        &[
            "claims_are_checked_with_the_clock_skew: sasl.oauthbearer.clock.skew.seconds
                sasl.oauthbearer.expected.issuer sasl.oauthbearer.expected.audience
                sasl.oauthbearer.sub.claim.name sasl.oauthbearer.scope.claim.name",
            "only_a_signing_key_of_the_set_can_sign: sasl.server.callback.handler.class
                sasl.oauthbearer.jwks.endpoint.url",
            "a_validator_needs_keys_an_issuer_and_an_audience: sasl.oauthbearer.jwt.validator.class
                sasl.oauthbearer.allow.unverified.issuer sasl.oauthbearer.allow.unverified.audience",
            "a_client_reads_its_token_from_a_file: sasl.login.callback.handler.class
                sasl.oauthbearer.token.endpoint.url",
            "a_login_with_a_valid_token_does_not_wait_for_the_provider: sasl.oauthbearer.scope
                sasl.oauthbearer.client.credentials.client.id
                sasl.oauthbearer.client.credentials.client.secret",
            "the_jwt_bearer_grant_sends_a_signed_or_stored_assertion:
                sasl.oauthbearer.jwt.retriever.class sasl.oauthbearer.assertion.file
                sasl.oauthbearer.assertion.private.key.file
                sasl.oauthbearer.assertion.private.key.passphrase
                sasl.oauthbearer.assertion.template.file
                sasl.oauthbearer.assertion.claim.exp.seconds
                sasl.oauthbearer.assertion.claim.nbf.seconds",
            "an_assertion_has_the_configured_algorithm_and_claims:
                sasl.oauthbearer.assertion.algorithm sasl.oauthbearer.assertion.claim.iss
                sasl.oauthbearer.assertion.claim.sub sasl.oauthbearer.assertion.claim.aud
                sasl.oauthbearer.assertion.claim.jti.include",
            "token_requests_are_retried_as_configured: sasl.login.retry.backoff.ms
                sasl.login.retry.backoff.max.ms",
            "key_set_requests_are_retried_as_configured:
                sasl.oauthbearer.jwks.endpoint.retry.backoff.ms
                sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
            "the_key_set_is_refreshed_without_a_login: sasl.oauthbearer.jwks.endpoint.refresh.ms",
            "a_silent_provider_times_out: sasl.login.connect.timeout.ms sasl.login.read.timeout.ms",
        ],
    ),
    (
        "integration/tests/security/authorization/enforcement.rs",
        &[
            "everyone_may_use_only_the_resources_without_acls: allow.everyone.if.no.acl.found",
            "stored_acls_stop_a_node_without_an_authorizer: authorizer.class.name kelda.ignore.acls",
            "a_cluster_serves_only_super_users_until_it_has_acls_and_forwards_the_principal:
                super.users",
            "denials_and_changes_are_logged_without_secrets: kelda.audit.log.file",
        ],
    ),
    (
        "integration/tests/security/listeners/defaults.rs",
        &["only_the_image_serves_other_machines_by_default: kelda.bind.all.interfaces"],
    ),
    (
        "integration/tests/faults/silence.rs",
        &["a_blocked_standard_output_stalls_nothing: kelda.addresses.file"],
    ),
(
        "integration/tests/security/providers/kerberos.rs",
        &[
            "a_keytab_logs_in_once_and_the_rules_name_the_user:
                sasl.kerberos.principal.to.local.rules",
            "replayed_damaged_and_foreign_tickets_are_rejected: sasl.kerberos.service.name",
        ],
    ),
    (
        "integration/tests/security/listeners/admin.rs",
        &["metrics_need_tls_and_a_login_and_probes_need_only_tls: kelda.admin.security.protocol
            kelda.admin.username kelda.admin.password"],
    ),
    (
        "integration/tests/security/listeners/cluster.rs",
        &[
            "nodes_replicate_forward_and_reauthenticate: sasl.mechanism.inter.broker.protocol
                sasl.mechanism.controller.protocol",
            "a_broker_needs_only_cluster_action: security.inter.broker.protocol",
            "only_early_start_listeners_serve_before_the_acls_are_loaded: early.start.listeners",
        ],
    ),
    (
        "integration/tests/security/listeners/sasl.rs",
        &[
            "only_a_complete_login_gets_a_request_served: sasl.server.max.receive.size
                connection.failed.authentication.delay.ms",
            "a_silent_client_is_closed_and_an_authenticated_one_is_not:
                kelda.authentication.timeout.ms",
            "unauthenticated_connections_and_their_large_frames_are_limited:
                kelda.authentication.pending.max",
            "an_expired_session_is_closed: connections.max.reauth.ms",
        ],
    ),
    (
        "integration/tests/security/listeners/tls.rs",
        &[
            "a_client_certificate_names_the_principal_and_failures_name_their_cause:
                ssl.client.auth ssl.principal.mapping.rules",
            "files_are_checked_at_the_configured_interval: kelda.ssl.reload.interval.ms",
            "dynamic_key_stores_are_validated_before_they_are_stored: ssl.keystore.location",
            "a_setting_that_cannot_be_honoured_stops_the_start: principal.builder.class",
        ],
    ),
    (
        "integration/tests/security/apis/state.rs",
        &[
            "a_token_has_the_configured_key_and_lifetimes: delegation.token.secret.key
                delegation.token.expiry.time.ms delegation.token.max.lifetime.ms",
            "the_controller_removes_expired_tokens: delegation.token.expiry.check.interval.ms",
        ],
    ),
    (
        "integration/tests/security/tls/settings.rs",
        &[
            "versions_and_suites_are_negotiated_from_java_names: ssl.protocol
                ssl.enabled.protocols ssl.cipher.suites",
            "a_setting_that_cannot_be_honoured_is_named: ssl.keystore.type ssl.truststore.type
                ssl.engine.factory.class",
            "host_names_are_checked_by_javas_rules: ssl.endpoint.identification.algorithm",
            "dynamic_changes_are_validated: ssl.allow.dn.changes ssl.allow.san.changes",
        ],
    ),
    (
        "integration/tests/security/tls/stores.rs",
        &[
            "stores_from_keytool_load: ssl.keystore.password ssl.key.password
                ssl.truststore.location ssl.truststore.password",
            "inline_pem_and_librdkafka_names_load: ssl.keystore.key
                ssl.keystore.certificate.chain ssl.truststore.certificates",
        ],
    ),
];

/// Each setting with the file and the name of its test.
pub(super) fn tested() -> impl Iterator<Item = (&'static str, &'static str, &'static str)> {
    TESTS.into_iter().flat_map(|(file, lines)| {
        lines.iter().flat_map(move |line| {
            let (test, settings) = line.split_once(':').expect("TEST: SETTING...");
            settings.split_whitespace().map(move |setting| (setting, file, test))
        })
    })
}

/// The text of each private function and constant of a formatted file, by name.
fn items(source: &str) -> BTreeMap<&str, String> {
    let lines: Vec<_> = source.lines().collect();
    let item = |(at, line): (usize, &&str)| {
        let length = if line.starts_with("const ") {
            lines[at..].iter().position(|it| it.ends_with(';'))?
        } else {
            let end =
                format!("{}}}", line.split_once("fn ").filter(|it| it.0.trim().is_empty())?.0);
            lines[at..].iter().position(|it| *it == end)?
        };
        Some((words(lines[at]).nth(1)?, lines[at..=at + length].join("\n")))
    };
    lines.iter().enumerate().filter_map(item).collect()
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|word| !word.is_empty())
}

/// The code of a test, and of the functions and constants of its file that it uses.
fn code_of(source: &str, test: &str) -> String {
    let mut unused = items(source);
    let (mut due, mut code) = (Vec::from_iter(unused.remove(test)), String::new());
    while let Some(text) = due.pop() {
        due.extend(words(&text).filter_map(|word| unused.remove(word)));
        code += &text;
    }
    code
}

#[test]
fn each_listed_test_exists_and_sets_its_settings() {
    let working = Vec::from_iter(kelda_config::reference::working().map(|it| it.name));
    for (setting, file, test) in tested() {
        assert!(working.contains(&setting), "{setting} is not a working setting");
        let source = fs::read_to_string(repository().join(file)).expect(file);
        let before = source.split_once(&format!("fn {test}()")).map(|it| it.0.trim_end());
        assert!(before.is_some_and(|it| it.ends_with("#[test]")), "{file} has no test {test}");
        let code = code_of(&source, test);
        let is_set = ['"', '='].iter().any(|end| code.contains(&format!("{setting}{end}")));
        assert!(is_set, "{test} in {file} does not set {setting}");
    }
}
