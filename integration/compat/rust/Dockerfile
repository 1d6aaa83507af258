# The Rust client of the compatibility suite.
FROM rust:1-slim-bookworm
RUN apt-get update -qq && apt-get install -y -qq make pkg-config libssl-dev
COPY . /compat
RUN mkdir /opt/compat && /compat/install /opt/compat
ENTRYPOINT ["/compat/run", "/opt/compat"]
