//! SASL mechanisms and JAAS configuration for brokers and clients.
