//! See `integration::fuzz::tls::stores`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| integration::fuzz::tls::stores(data));
