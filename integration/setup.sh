#!/usr/bin/env bash
# Installs what the make targets need, unless it is already installed:
# setup.sh [--system | --downloads] GROUP...
#
# A group has system packages, downloads into $KELDA_CACHE (default: ~/.cache/kelda), or both. An
# option installs only one kind.
#
#   lint       shellcheck and cargo-deny for `make verify`
#   advisories cargo-deny, from source if necessary
#   runner     what test.sh needs to start jobs and brokers
#   faults     what injects disk, network and clock faults
#   java       a JDK and Maven
#   kafka      java, and the jars of Apache Kafka
#   releases   kafka, its earlier releases, and the plugins for metrics and tiered storage
#   apps       kafka, and the Java programs in apps/
#   stock      the stock clients in compat/, and their compilers
#   kcat, openssl
#   kdc        MIT Kerberos
#   oidc       the OpenID Connect provider
#   samples    the programs that load the shipped samples, such as Prometheus
#   clients    the system packages of the groups from java to samples
#   downloads  the downloads of those groups
#   gssapi     the system package that kcat needs for Kerberos
#   packages   what builds and tests the tarball, the .deb and the Helm chart
#   kubernetes helm, etcd and the Kubernetes servers, from conda-forge
#   minio      the S3 server of the tiered storage tests, from conda-forge
#   azurite    the emulator of Azure Blob Storage, from npm
#   seaweedfs  a second S3 server, in the same way
#   browser    Chromium and its driver, for the tests of the web console
#   clickhouse, debezium, quix
#              system packages for apps/run.sh with that application
set -euo pipefail
cd "$(dirname "$0")"
PATH=$PATH:/usr/sbin:/sbin

missing=() is_updated=false
need() { command -v "$1" > /dev/null || missing+=("$2"); }

install_missing() {
  [ ${#missing[@]} -gt 0 ] || return 0
  local apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qq)
  [ "$EUID" -eq 0 ] || apt=(sudo "${apt[@]}")
  if command -v apt-get > /dev/null && command -v "${apt[0]}" > /dev/null; then
    echo "setup.sh: installing ${missing[*]}" >&2
    if $is_updated || "${apt[@]}" update; then is_updated=true; fi
    if "${apt[@]}" install -y "$@" "${missing[@]}" > /dev/null; then return; fi
  fi
  echo "setup.sh: cannot install system packages. Run this as root (or install your" >&2
  echo "distribution's equivalents), then retry: apt-get install ${missing[*]}" >&2
  exit 1
}

# The programs that load the shipped samples. Their recommended packages would start daemons.
install_sample_tools() {
  local missing=() root=(env)
  need prometheus prometheus
  need systemd-analyze systemd
  need script bsdutils
  docker compose version &> /dev/null || need docker-compose docker-compose
  install_missing --no-install-recommends
  # The package starts a service. The tests run their own server.
  if [ "${missing[0]:-}" = prometheus ]; then
    [ "$EUID" -eq 0 ] || root=(sudo)
    "${root[@]}" update-rc.d prometheus disable
    "${root[@]}" invoke-rc.d prometheus stop
  fi
  # Newer distributions package promtool separately.
  missing=()
  need promtool promtool
  install_missing --no-install-recommends
}

# MIT Kerberos. The packages' services do not run without a realm; the tests start their own KDC.
install_kdc() {
  local missing=()
  need krb5kdc krb5-kdc
  need kadmin.local krb5-admin-server
  need kinit krb5-user
  install_missing --no-install-recommends
}

install_browser() {
  local missing=()
  need chromium chromium
  need chromedriver chromium-driver
  install_missing --no-install-recommends
}

# Sequential, because Maven's local repository does not support concurrent writers.
download_jars() {
  local version folder
  # Maven ends before the JVM's optimising compiler pays off.
  export MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC}
  if wants kafka releases apps downloads; then
    kafka/kafka.sh fetch
    kafka/kafka.sh classes || echo "setup.sh: no class archive, so Kafka will start slowly" >&2
  fi
  if wants releases downloads; then
    kafka/kafka.sh agent
    for version in 3.9.1 4.0.0; do KAFKA_VERSION=$version kafka/kafka.sh fetch; done
    KAFKA_VERSION=3.9.1 kafka/kafka.sh classes || true
    kafka/zookeeper.sh fetch 2.8.2
    kafka/tiered.sh fetch
    kafka/tiered.sh plugin
  fi
  if wants stock downloads; then
    for folder in java tools; do compat/compat.sh --installed "$folder"; done
  fi
  if wants apps downloads; then
    # `make test` does not run the applications that have a check.py.
    for folder in apps/*/; do
      [ -e "$folder/check.py" ] || ./java.sh "$(basename "$folder")" --version
    done
  fi
}

download_clients() {
  local jars folder status=0
  download_jars &
  jars=$!
  if wants stock downloads; then
    for folder in python node kcat go rust; do
      compat/compat.sh --installed "$folder" || status=1
    done
  fi
  if wants stock downloads; then packages/python-tools.sh || status=1; fi
  if wants oidc downloads; then oidc/oidc.sh || status=1; fi
  wait "$jars"
  return "$status"
}

# conda-forge has a binary. Building from source takes minutes, so only CI falls back to that.
install_cargo_deny() {
  local prefix=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}/cargo-deny version=0.19.0
  if command -v cargo-deny > /dev/null || [ -x "$prefix/bin/cargo-deny" ]; then return; fi
  if command -v micromamba > /dev/null \
    && micromamba create -qy -p "$prefix" -c conda-forge "cargo-deny=$version"; then return; fi
  [ -z "${CI:-}" ] || cargo install --locked --debug --root "$prefix" "cargo-deny@$version"
}

install_kubernetes() {
  local prefix=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}/kubernetes
  local programs=(helm etcd kube-apiserver kube-controller-manager)
  if PATH=$prefix/bin:$PATH hash "${programs[@]}" 2> /dev/null; then return; fi
  if ! command -v micromamba > /dev/null; then
    echo "setup.sh: install micromamba, or put these on PATH: ${programs[*]}" >&2
    exit 1
  fi
  micromamba create -qy -p "$prefix" -c conda-forge \
    kubernetes-server=1.34.3 etcd=3.4.16 kubernetes-helm=4.2.0
}

# install_s3_server DIRECTORY PROGRAM PACKAGE
install_s3_server() (
  cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
  mkdir -p "$cache"
  # Test processes run this concurrently.
  exec 9> "$cache/$1.lock"
  flock 9
  if PATH=$cache/$1/bin:$PATH hash "$2" 2> /dev/null; then return; fi
  if ! command -v micromamba > /dev/null; then
    echo "setup.sh: install micromamba, or put this on PATH: $2" >&2
    exit 1
  fi
  micromamba create -qy -p "$cache/$1" -c conda-forge "$3"
)

install_system_packages() {
  if wants lint; then need shellcheck shellcheck; fi
  if wants runner; then
    need jq jq
    need ss iproute2
  fi
  if wants runner faults; then need setpriv util-linux; fi
  if wants faults; then
    compgen -G '/usr/lib*/faketime/libfaketimeMT.so.1' > /dev/null \
      || compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' > /dev/null || missing+=(libfaketime)
    # Only root can use these; the tests that need them are skipped for other users.
    if [ "$EUID" -eq 0 ]; then
      need mkfs.ext4 e2fsprogs
      need mkfs.xfs xfsprogs
      need losetup mount
      need ip iproute2
      need iptables iptables
    fi
  fi
  if wants java kafka releases apps stock clients debezium; then
    need javac default-jdk-headless
    need mvn maven
  fi
  if wants oidc azurite stock clients; then
    need node nodejs
    need npm npm
  fi
  if wants stock clients; then
    need go golang-go
    need g++ g++
    pkg-config --exists openssl 2> /dev/null || missing+=(pkg-config libssl-dev)
  fi
  if wants stock clients clickhouse debezium quix; then
    python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv)
  fi
  if wants kcat stock clients packages clickhouse debezium quix; then need kcat kcat; fi
  if wants openssl clients packages; then need openssl openssl; fi
  if wants packages clickhouse debezium quix; then need ip iproute2; fi
  if wants packages; then
    need strip binutils
    need python3 python3
    need systemd-analyze systemd
  fi
  if wants gssapi; then
    compgen -G '/usr/lib*/*/sasl2/libgssapiv2.so*' > /dev/null || missing+=(libsasl2-modules-gssapi-mit)
  fi
  if wants debezium; then
    compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || need initdb postgresql
  fi
  install_missing
  if wants samples clients; then install_sample_tools; fi
  if wants kdc clients; then install_kdc; fi
  if wants browser; then install_browser; fi
}

download() {
  download_clients > /dev/null
  if wants lint; then install_cargo_deny; fi
  if wants advisories; then CI=true install_cargo_deny; fi
  if wants minio; then install_s3_server minio minio minio-server=2025.01.20; fi
  if wants azurite; then azurite/azurite.sh; fi
  if wants seaweedfs; then install_s3_server seaweedfs weed seaweedfs=4.18; fi
  if wants kubernetes; then install_kubernetes; fi
}

# Whether any of these groups was named.
wants() {
  local group
  for group in "$@"; do [[ $wanted != *" $group "* ]] || return 0; done
  return 1
}

only=
case ${1:-} in --system | --downloads) only=$1; shift ;; esac
wanted=" $* "
known=" lint advisories runner faults java kafka releases apps stock kcat openssl kdc oidc samples clients"
known+=" downloads gssapi packages kubernetes minio azurite seaweedfs browser clickhouse debezium quix "
for group in "$@"; do
  [[ $known = *" $group "* ]] || { echo "setup.sh: unknown group $group" >&2; exit 2; }
done
[ "$only" = --downloads ] || install_system_packages
[ "$only" = --system ] || download
