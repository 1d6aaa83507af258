//! See `fuzz::check_schemas`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzz::check_schemas(kelda_serdes::Format::Json, data));
