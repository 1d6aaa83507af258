//! See `integration::fuzz::tls::certificates`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| integration::fuzz::tls::certificates(data));
