//! The SASL state machine with a real PLAIN mechanism and a simulated clock.

use kelda_config::Settings;
use proptest::prelude::*;

use super::*;
use crate::security::listener::Sources;

const METADATA: i16 = 3;
const ALICE: &[u8] = b"\0alice\0secret";

fn login(max_reauth_ms: u32) -> Login {
    let overrides = [
        "sasl.enabled.mechanisms=PLAIN".to_owned(),
        format!("listener.name.l.plain.connections.max.reauth.ms={max_reauth_ms}"),
        "listener.name.l.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.\
         PlainLoginModule required user_alice=\"secret\" user_bob=\"other\";"
            .to_owned(),
    ];
    let settings = Arc::new(Settings::load(None, [], &overrides).expect("valid"));
    let sasl = Sasl::build("L", Sources::new(&settings, None)).expect("valid");
    Login::new(Arc::new(sasl))
}

fn request(key: i16, version: i16, body: &[u8]) -> Bytes {
    [&key.to_be_bytes()[..], &version.to_be_bytes(), &[0, 0, 0, 7, 0, 0], body].concat().into()
}

fn handshake(version: i16) -> Bytes {
    request(SASL_HANDSHAKE, version, b"\0\x05PLAIN")
}

fn authenticate(token: &[u8]) -> Bytes {
    let size = u32::try_from(token.len()).expect("short");
    request(SASL_AUTHENTICATE, 1, &[&size.to_be_bytes(), token].concat())
}

fn step(login: &mut Login, frame: Bytes, now: Instant) -> Action {
    match login.receive(frame, now) {
        Action::Evaluate(token) => login.evaluated(token.evaluate(&(), 0), now, 0),
        action => action,
    }
}

fn log_in(login: &mut Login, token: &[u8], now: Instant) -> Action {
    assert!(matches!(step(login, handshake(1), now), Action::Respond(_)));
    step(login, authenticate(token), now)
}

#[test]
fn a_session_ends_at_its_lifetime_unless_it_is_renewed() {
    let start = Instant::now();
    let at = |ms| start + Duration::from_millis(ms);
    let mut login = login(5_000);
    assert!(matches!(log_in(&mut login, ALICE, at(0)), Action::Authenticated { .. }));
    assert!(matches!(step(&mut login, request(METADATA, 0, &[]), at(4_999)), Action::Serve(_)));
    // An idle client may renew a session that has already expired.
    assert!(matches!(log_in(&mut login, ALICE, at(6_000)), Action::Authenticated { .. }));
    assert!(matches!(step(&mut login, handshake(1), at(6_999)), Action::Serve(_)), "too early");
    assert!(matches!(step(&mut login, request(METADATA, 0, &[]), at(10_999)), Action::Serve(_)));
    assert!(matches!(step(&mut login, request(METADATA, 0, &[]), at(11_000)), Action::Expire));
}

#[test]
fn a_session_of_the_unframed_exchange_expires_too() {
    let (mut login, start) = (login(1_000), Instant::now());
    assert!(matches!(step(&mut login, handshake(0), start), Action::Respond(_)));
    assert!(matches!(step(&mut login, ALICE.into(), start), Action::Authenticated { .. }));
    let late = start + Duration::from_secs(1);
    assert!(matches!(step(&mut login, request(METADATA, 0, &[]), late), Action::Expire));
}

#[test]
fn no_request_is_served_in_the_middle_of_a_reauthentication() {
    let (mut login, now) = (login(5_000), Instant::now());
    log_in(&mut login, ALICE, now);
    step(&mut login, handshake(1), now);
    assert!(matches!(step(&mut login, request(METADATA, 0, &[]), now), Action::Fail { .. }));
}

fn any_frame() -> impl Strategy<Value = Bytes> {
    let bytes = || proptest::collection::vec(any::<u8>(), 0..40);
    let key =
        prop_oneof![Just(API_VERSIONS), Just(SASL_HANDSHAKE), Just(SASL_AUTHENTICATE), 0..99_i16];
    prop_oneof![
        (0..3_i16).prop_map(handshake),
        bytes().prop_map(Bytes::from),
        bytes().prop_map(|token| authenticate(&token)),
        Just(authenticate(b"\0alice\0other")),
        (key, -1..4_i16, bytes()).prop_map(|(key, version, body)| request(key, version, &body)),
    ]
}

proptest! {
    #[test]
    fn without_a_password_only_api_versions_is_served(
        frames in proptest::collection::vec(any_frame(), 1..8)
    ) {
        let (mut login, now) = (login(0), Instant::now());
        for frame in frames {
            prop_assert!(!login.passes(&frame, || now));
            match step(&mut login, frame, now) {
                Action::Serve(frame) => prop_assert!(frame.starts_with(&API_VERSIONS.to_be_bytes())),
                Action::Respond(_) | Action::Fail { .. } => {}
                _ => prop_assert!(false, "authenticated without a password"),
            }
        }
    }
}
