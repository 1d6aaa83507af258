#!/usr/bin/env bash
# Cargo's RUSTC_WRAPPER for build.sh: passes $PGO_FLAG to the libraries and programs of $PGO_PACKAGES.
# RUSTFLAGS would compile every dependency twice, and would replace the flags of .cargo/config.toml.
if [[ " $PGO_PACKAGES " == *" ${CARGO_PKG_NAME:-none} "* && ${CARGO_CRATE_NAME:-} != build_script_* ]]; then
  exec "$@" "$PGO_FLAG"
fi
exec "$@"
