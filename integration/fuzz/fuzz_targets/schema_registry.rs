//! Each line is a record of `_schemas` (`R KEY [VALUE]`) or a request (`METHOD TARGET [BODY]`).
//! The registry must be able to apply every record that it writes, and to serve every id that it
//! returns.
#![no_main]

use kelda_schema::{Environment, Request, State};

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let mut state = State::default();
    let environment = Environment::new("id", (data.len() as u32 % 2, 0), 1 << 20, &|_, _| true);
    for line in String::from_utf8_lossy(data).lines() {
        let mut parts = line.splitn(3, ' ');
        let (Some(method), Some(target), body) = (parts.next(), parts.next(), parts.next()) else {
            continue;
        };
        if method == "R" {
            drop(state.apply(0, target.as_bytes(), body.map(str::as_bytes)));
            continue;
        }
        let request = Request::new(method, target, body.unwrap_or_default().into());
        let response = request.decide(&state, &environment);
        assert!(
            response.status == 200 || response.status / 100 == 4 && response.records.is_empty()
        );
        for (key, value) in &response.records {
            state.apply(0, key, value.as_deref()).expect("a valid record");
        }
        let change = &response.change;
        if let Some((subject, id)) = change["subject"].as_str().zip(change["id"].as_i64()) {
            assert!(state.has_id(subject, id as i32));
        }
    }
});
