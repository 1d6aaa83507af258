//! See `integration::fuzz::tls::settings`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| integration::fuzz::tls::settings(data));
