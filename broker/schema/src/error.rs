//! The errors of the REST API. The first three digits of a code are its HTTP status.

pub(crate) const BAD_REQUEST: u32 = 400;
pub(crate) const DENIED: u32 = 40_301;
pub(crate) const NO_ROUTE: u32 = 404;
pub(crate) const NO_SUBJECT: u32 = 40_401;
pub(crate) const NO_VERSION: u32 = 40_402;
pub(crate) const NO_SCHEMA: u32 = 40_403;
pub(crate) const SUBJECT_SOFT_DELETED: u32 = 40_404;
pub(crate) const SUBJECT_NOT_SOFT_DELETED: u32 = 40_405;
pub(crate) const VERSION_SOFT_DELETED: u32 = 40_406;
pub(crate) const VERSION_NOT_SOFT_DELETED: u32 = 40_407;
pub(crate) const NO_CONFIG: u32 = 40_408;
pub(crate) const NO_MODE: u32 = 40_409;
pub(crate) const WRONG_METHOD: u32 = 405;
pub(crate) const INCOMPATIBLE: u32 = 40_901;
pub(crate) const INVALID_SCHEMA: u32 = 42_201;
pub(crate) const INVALID_VERSION: u32 = 42_202;
pub(crate) const INVALID_CONFIG: u32 = 42_203;
pub(crate) const INVALID_MODE: u32 = 42_204;
pub(crate) const NOT_PERMITTED: u32 = 42_205;
pub(crate) const REFERENCED: u32 = 42_206;
pub(crate) const INVALID_SUBJECT: u32 = 42_208;
pub(crate) const TOO_LARGE: u32 = 42_209;
pub(crate) const INVALID_CONTRACT: u32 = 42_210;
pub(crate) const TIMED_OUT: u32 = 50_002;
pub(crate) const EARLY: u32 = 50_302;

#[derive(Debug)]
pub(crate) struct Error {
    pub(crate) code: u32,
    pub(crate) message: String,
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Builds an [`Error`] from the name of a code and a format string.
macro_rules! failure {
    ($code:ident, $($message:tt)+) => {
        $crate::error::Error { code: $crate::error::$code, message: format!($($message)+) }
    };
}
pub(crate) use failure;
