//! The public Rust items of each release keep their paths and signatures.
//!
//! The compiler is the test: this file stops compiling when one of them changes. The file of
//! each release has the checks that those of earlier releases lack.

#[rustfmt::skip]
#[allow(warnings, unused_qualifications, clippy::all, reason = "generated, and never called")]
#[path = "generated/released_api.rs"]
mod generated;

#[rustfmt::skip]
#[allow(warnings, unused_qualifications, clippy::all, reason = "generated, and never called")]
#[path = "generated/released_api_26cfba5.rs"]
mod generated_26cfba5;

#[rustfmt::skip]
#[allow(warnings, unused_qualifications, clippy::all, reason = "generated, and never called")]
#[path = "generated/released_api_504feda.rs"]
mod generated_504feda;

#[rustfmt::skip]
#[allow(warnings, unused_qualifications, clippy::all, reason = "generated, and never called")]
#[path = "generated/released_api_fba3144.rs"]
mod generated_fba3144;

#[rustfmt::skip]
#[allow(warnings, unused_qualifications, clippy::all, reason = "generated, and never called")]
#[path = "generated/released_api_4f824556.rs"]
mod generated_4f824556;

#[rustfmt::skip]
#[allow(warnings, unused_qualifications, clippy::all, reason = "generated, and never called")]
#[path = "generated/released_api_611f73e0.rs"]
mod generated_611f73e0;
