//! TLS settings and stores, with files that OpenSSL and keytool generate and with Java as the
//! reference, and `kelda security init`.

mod chains;
mod init;
mod java;
mod settings;
mod stores;
mod support;
