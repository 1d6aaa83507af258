#!/usr/bin/env bash
# Installs what the make targets need, unless it is already installed: setup.sh GROUP...
#
#   lint       system packages and cargo-deny for `make verify`
#   advisories cargo-deny, from source if necessary
#   runner     system packages for test.sh
#   faults     system packages to start brokers and to inject disk, network and clock faults
#   clients    system packages for the stock clients, Apache Kafka and the KDC
#   gssapi     the system package that kcat needs for Kerberos
#   packages   system packages to build and test the tarball, the .deb and the Helm chart
#   kubernetes helm, etcd and the Kubernetes servers, from conda-forge into $KELDA_CACHE
#   minio      the S3 server of the tiered storage tests, from conda-forge into $KELDA_CACHE
#   seaweedfs  a second S3 server, in the same way
#   browser    Chromium and its driver, for the tests of the web console
#   clickhouse, debezium, quix
#              system packages for apps/run.sh with that application
#   downloads  the stock clients, jars and OIDC provider, into $KELDA_CACHE (default: ~/.cache/kelda)
set -euo pipefail
cd "$(dirname "$0")"
PATH=$PATH:/usr/sbin:/sbin

missing=()
need() { command -v "$1" > /dev/null || missing+=("$2"); }

install_missing() {
  [ ${#missing[@]} -gt 0 ] || return 0
  local apt=(env DEBIAN_FRONTEND=noninteractive apt-get -qq)
  [ "$EUID" -eq 0 ] || apt=(sudo "${apt[@]}")
  if command -v apt-get > /dev/null && command -v "${apt[0]}" > /dev/null; then
    echo "setup.sh: installing ${missing[*]}" >&2
    if "${apt[@]}" update && "${apt[@]}" install -y "$@" "${missing[@]}" > /dev/null; then return; fi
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
  kafka/kafka.sh fetch
  kafka/kafka.sh agent
  kafka/kafka.sh classes || echo "setup.sh: no class archive, so Kafka will start slowly" >&2
  for version in 3.9.1 4.0.0; do KAFKA_VERSION=$version kafka/kafka.sh fetch; done
  KAFKA_VERSION=3.9.1 kafka/kafka.sh classes || true
  kafka/tiered.sh fetch
  kafka/tiered.sh plugin
  for folder in java tools; do compat/compat.sh --installed "$folder"; done
  # `make test` does not run the applications that have a check.py.
  for folder in apps/*/; do
    [ -e "$folder/check.py" ] || ./java.sh "$(basename "$folder")" --version
  done
}

download() {
  local jars folder status=0
  download_jars &
  jars=$!
  for folder in python node kcat go rust; do
    compat/compat.sh --installed "$folder" || status=1
  done
  oidc/oidc.sh || status=1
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

downloads=false
for group in "$@"; do
  case $group in
    lint) need shellcheck shellcheck; install_cargo_deny ;;
    advisories) CI=true install_cargo_deny ;;
    runner) need jq jq ;;
    faults)
      need setpriv util-linux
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
      ;;
    clients)
      need kcat kcat
      need javac default-jdk-headless
      need mvn maven
      need go golang-go
      need node nodejs
      need npm npm
      need g++ g++
      pkg-config --exists openssl 2> /dev/null || missing+=(pkg-config libssl-dev)
      need openssl openssl
      python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv)
      install_sample_tools
      install_kdc
      ;;
    gssapi)
      compgen -G '/usr/lib*/*/sasl2/libgssapiv2.so*' > /dev/null || missing+=(libsasl2-modules-gssapi-mit)
      ;;
    packages)
      need kcat kcat
      need ip iproute2
      need strip binutils
      need openssl openssl
      need python3 python3
      need systemd-analyze systemd
      ;;
    kubernetes) install_kubernetes ;;
    minio) install_s3_server minio minio minio-server=2025.01.20 ;;
    seaweedfs) install_s3_server seaweedfs weed seaweedfs=4.18 ;;
    browser) install_browser ;;
    clickhouse | debezium | quix)
      need kcat kcat
      need ip iproute2
      python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv)
      if [ "$group" = debezium ]; then
        need javac default-jdk-headless
        need mvn maven
        compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || need initdb postgresql
      fi
      ;;
    downloads) downloads=true ;;
    *) echo "setup.sh: unknown group $group" >&2; exit 2 ;;
  esac
done
install_missing
if $downloads; then download > /dev/null; fi
