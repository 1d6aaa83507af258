#!/usr/bin/env bash
# Installs what the make targets need, unless it is already installed:
# setup.sh [--system | --downloads | --missing] GROUP...
#
# A group has system packages, downloads into $KELDA_CACHE (default: ~/.cache/kelda), or both. An
# option installs only one kind. `--missing` installs nothing: it prints "GROUP REMEDY" for each group
# that lacks a system package, or a program that this script does not install.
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
#   librdkafka one of them, which needs no system package
#   javaclient java, and the Java clients of compat/
#   kcat, openssl, protoc, ss
#   kdc        MIT Kerberos
#   oidc       the OpenID Connect provider
#   kfake      franz-go's implementation of a broker, and Go
#   examples   java, Go, and the dependencies of the manual's example projects
#   samples    the programs that load the shipped samples, such as Prometheus
#   clients    the system packages of the groups from java to samples
#   downloads  the downloads of those groups
#   gssapi     the system package that kcat needs for Kerberos
#   packages   what builds and tests the tarball, the .deb and the Helm chart
#   platforms  packages, qemu-user, debootstrap, three stock clients, and glibc 2.17 from conda-forge
#   kubernetes helm, etcd and the Kubernetes servers, from conda-forge
#   minio      the S3 server of the tiered storage tests, from conda-forge
#   azurite    the emulator of Azure Blob Storage, from npm
#   seaweedfs  a second S3 server, in the same way
#   browser    Chromium and its driver, for the tests of the web console
#   clickhouse, debezium, iceberg, quix
#              system packages for apps/run.sh with that application
set -euo pipefail
cd "$(dirname "$0")"
PATH=$PATH:/usr/sbin:/sbin

cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
# The programs of each group that comes from conda-forge, and their packages.
declare -A conda_programs=([minio]=minio [seaweedfs]=weed [kubernetes]="helm etcd kube-apiserver kube-controller-manager")
declare -A conda_packages=([minio]=minio-server=2025.01.20 [seaweedfs]=seaweedfs=4.18
  [kubernetes]="kubernetes-server=1.34.3 etcd=3.4.16 kubernetes-helm=4.2.0")

need() { command -v "$1" > /dev/null || missing+=("$2"); }

# Installs the missing packages that apt has. Their recommended packages would start daemons.
install_missing() {
  local root=(env) apt package available=()
  [ "$EUID" -eq 0 ] || root=(sudo)
  # On a fresh machine, automatic updates often hold the lock.
  apt=("${root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=300)
  command -v apt-get > /dev/null && command -v "${root[0]}" > /dev/null || return 1
  echo "setup.sh: installing ${missing[*]}" >&2
  "${root[@]}" true || return 1
  "${apt[@]}" update || true
  for package in "${missing[@]}"; do
    if "${apt[@]}" install --simulate "$package" &> /dev/null; then available+=("$package"); fi
  done
  "${apt[@]}" install -y --no-install-recommends "${available[@]}" > /dev/null || return 1
  # The package starts a service. The tests run their own server.
  if [[ " ${available[*]} " = *" prometheus "* ]]; then
    "${root[@]}" update-rc.d prometheus disable
    "${root[@]}" invoke-rc.d prometheus stop
  fi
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
  if wants javaclient stock downloads platforms; then compat/compat.sh --installed java; fi
  if wants stock downloads; then compat/compat.sh --installed tools; fi
  if wants examples downloads; then packages/examples.sh install; fi
  if wants apps downloads; then
    # `make test-all` does not run the applications that have a check.py.
    for folder in apps/*/; do
      [ -e "$folder/check.py" ] || [ ! -e "$folder/pom.xml" ] || ./java.sh "$(basename "$folder")" --version
    done
  fi
}

download_clients() {
  local jars folder status=0
  download_jars &
  jars=$!
  if wants stock downloads; then
    for folder in python node kcat go; do
      compat/compat.sh --installed "$folder" || status=1
    done
  fi
  if wants platforms; then
    for folder in python node kcat; do
      compat/compat.sh --installed "$folder" || status=1
    done
  fi
  if wants librdkafka stock downloads; then compat/compat.sh --installed rust || status=1; fi
  if wants stock downloads platforms; then packages/python-tools.sh || status=1; fi
  if wants oidc downloads; then oidc/oidc.sh || status=1; fi
  if wants kfake downloads; then kfake/kfake.sh || status=1; fi
  wait "$jars"
  return "$status"
}

# conda-forge has a binary. Building from source takes minutes, so only CI falls back to that.
install_cargo_deny() {
  local prefix=$cache/cargo-deny version=0.19.0
  if command -v cargo-deny > /dev/null || [ -x "$prefix/bin/cargo-deny" ]; then return; fi
  if command -v micromamba > /dev/null \
    && micromamba create -qy -p "$prefix" -c conda-forge "cargo-deny=$version"; then return; fi
  [ -z "${CI:-}" ] || cargo install --locked --debug --root "$prefix" "cargo-deny@$version"
}

# Whether a group from conda-forge is installed, or its programs are on PATH: has_conda_group GROUP
has_conda_group() {
  local programs
  read -ra programs <<< "${conda_programs[$1]}"
  PATH=$cache/$1/bin:$PATH hash "${programs[@]}" 2> /dev/null
}

# Prints the remedy if a group from conda-forge cannot be installed: conda_remedy GROUP
conda_remedy() {
  has_conda_group "$1" || command -v micromamba > /dev/null \
    || echo "needs ${conda_programs[$1]} on PATH, or micromamba (https://mamba.readthedocs.io), with which the next run installs that"
}

install_conda_group() (
  mkdir -p "$cache"
  # Test processes run this concurrently.
  exec 9> "$cache/$1.lock"
  flock 9
  if has_conda_group "$1"; then return; fi
  remedy=$(conda_remedy "$1")
  [ -z "$remedy" ] || { echo "setup.sh: $remedy" >&2; exit 1; }
  read -ra packages <<< "${conda_packages[$1]}"
  micromamba create -qy -p "$cache/$1" -c conda-forge "${packages[@]}"
)

# Only the files are needed, so the package of the other architecture installs too.
install_old_glibc() {
  [ ! -e "$cache/glibc-2.17/complete" ] || return 0
  command -v micromamba > /dev/null || { echo "setup.sh: needs micromamba (https://mamba.readthedocs.io)" >&2; exit 1; }
  micromamba create -qy --no-deps -p "$cache/glibc-2.17" -c conda-forge sysroot_linux-{64,aarch64}=2.17
  touch "$cache/glibc-2.17/complete"
}

# Sets missing to the Debian packages that the wanted groups lack.
find_missing() {
  missing=()
  if wants lint; then need shellcheck shellcheck; fi
  if wants ss clients; then need ss iproute2; fi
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
  if wants java javaclient examples kafka releases apps stock clients platforms debezium iceberg; then
    need javac default-jdk-headless
    need mvn maven
  fi
  if wants oidc azurite stock clients platforms; then
    need node nodejs
    need npm npm
  fi
  if wants kfake examples stock clients; then need go golang-go; fi
  if wants stock clients; then
    pkg-config --exists openssl 2> /dev/null || missing+=(pkg-config libssl-dev)
  fi
  if wants stock clients platforms clickhouse debezium iceberg quix; then
    python3 -c 'import ensurepip' 2> /dev/null || missing+=(python3-venv)
  fi
  if wants kcat stock clients packages platforms clickhouse debezium quix; then need kcat kcat; fi
  if wants protoc clients; then
    need protoc protobuf-compiler
    # Debian has the standard imports in another package.
    protoc -o /dev/null google/protobuf/descriptor.proto &> /dev/null || missing+=(libprotobuf-dev)
  fi
  if wants openssl clients packages platforms; then need openssl openssl; fi
  if wants packages platforms clickhouse debezium iceberg quix; then need ip iproute2; fi
  if wants iceberg; then need curl curl; fi
  if wants platforms; then
    need qemu-aarch64 qemu-user
    [ "$(uname -m)" = aarch64 ] || [ -e /usr/aarch64-linux-gnu/lib/libc.so.6 ] || missing+=(libc6-arm64-cross)
    need debootstrap debootstrap
    [ -e /usr/share/keyrings/debian-archive-keyring.gpg ] || missing+=(debian-archive-keyring)
  fi
  if wants packages platforms; then
    need strip binutils
    need python3 python3
    need systemd-analyze systemd
  fi
  if wants gssapi platforms; then
    compgen -G '/usr/lib*/*/sasl2/libgssapiv2.so*' > /dev/null || missing+=(libsasl2-modules-gssapi-mit)
  fi
  if wants debezium; then
    compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null || need initdb postgresql
  fi
  if wants samples clients; then
    need prometheus prometheus
    # Newer distributions package promtool separately.
    ! command -v prometheus > /dev/null || need promtool promtool
    need systemd-analyze systemd
    need script bsdutils
    docker compose version &> /dev/null || need docker-compose docker-compose
  fi
  # These services do not run without a realm; the tests start their own KDC.
  if wants kdc clients platforms; then
    need krb5kdc krb5-kdc
    need kadmin.local krb5-admin-server
    need kinit krb5-user
  fi
  if wants browser; then
    need chromium chromium
    need chromedriver chromium-driver
  fi
  [ ${#missing[@]} -eq 0 ] || mapfile -t missing < <(printf '%s\n' "${missing[@]}" | sort -u)
}

package_remedy() { echo "needs system packages; on Debian, as root: apt-get install ${missing[*]}"; }

install_system_packages() {
  local tried=
  find_missing
  # One package can show the need for another.
  while [ ${#missing[@]} -gt 0 ] && [ "${missing[*]}" != "$tried" ] && install_missing; do
    tried=${missing[*]}
    find_missing
  done
  [ ${#missing[@]} -eq 0 ] || { echo "setup.sh: $(package_remedy)" >&2; exit 1; }
}

# Prints what the user must do before a group can be used, if anything: remedy GROUP
remedy() {
  local wanted=" $1 " version
  find_missing
  if [ ${#missing[@]} -gt 0 ]; then
    package_remedy
  elif [ -n "${conda_programs[$1]:-}" ]; then
    conda_remedy "$1"
  elif wants stock kfake examples; then
    # From 1.21 on, go downloads the version that go.mod names. Debian 12 has 1.19.
    version=$(GOTOOLCHAIN=local go version | cut -d ' ' -f 3)
    printf '%s\n' go1.21 "$version" | sort -CV || echo "needs Go 1.21 or later on PATH, instead of $version"
  fi
}

download() {
  download_clients > /dev/null
  if wants lint; then install_cargo_deny; fi
  if wants advisories; then CI=true install_cargo_deny; fi
  if wants platforms; then install_old_glibc; fi
  if wants azurite; then azurite/azurite.sh; fi
  for group in "${!conda_programs[@]}"; do
    if wants "$group"; then install_conda_group "$group"; fi
  done
}

# Whether any of these groups was named.
wants() {
  local group
  for group in "$@"; do [[ $wanted != *" $group "* ]] || return 0; done
  return 1
}

only=
case ${1:-} in --system | --downloads | --missing) only=$1; shift ;; esac
wanted=" $* "
known=" lint advisories runner faults java kafka releases apps stock kcat openssl protoc kdc oidc kfake samples clients"
known+=" librdkafka javaclient examples ss downloads gssapi packages platforms kubernetes minio azurite seaweedfs browser clickhouse debezium iceberg quix "
for group in "$@"; do
  [[ $known = *" $group "* ]] || { echo "setup.sh: unknown group $group" >&2; exit 2; }
done
if [ "$only" = --missing ]; then
  for group in "$@"; do remedy "$group" | sed "s/^/$group /"; done
  exit
fi
[ "$only" = --downloads ] || install_system_packages
[ "$only" = --system ] || download
