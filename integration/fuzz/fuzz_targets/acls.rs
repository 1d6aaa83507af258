//! See `integration::fuzz::acls`.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| integration::fuzz::acls(data));
