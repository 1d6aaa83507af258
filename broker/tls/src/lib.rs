//! TLS settings, key stores and principals for brokers and clients.
