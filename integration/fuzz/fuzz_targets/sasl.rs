//! See `integration::fuzz::sasl`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| integration::fuzz::sasl(data));
