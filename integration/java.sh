#!/usr/bin/env bash
# Runs a Java program from apps/FOLDER: java.sh FOLDER CLASS [ARGUMENTS...]
#
# The jars that FOLDER/pom.xml names are fetched, and FOLDER/*.java compiled, once for each version of the folder, into the cache folder that
# kafka.sh uses (KELDA_CACHE, else $XDG_CACHE_HOME/kelda or ~/.cache/kelda). The process becomes the JVM.
set -euo pipefail
shopt -s nullglob
cd "$(dirname "${BASH_SOURCE[0]}")/apps/$1"
libs=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}/$1-$(cat ./* | sha256sum | cut -c 1-12)
class=$2; shift 2

if [ ! -e "$libs/.complete" ]; then
  mkdir -p "$libs"
  exec 8> "$libs/.lock"; flock 8
  if [ ! -e "$libs/.complete" ]; then
    mvn -q -B dependency:copy-dependencies "-DoutputDirectory=$libs" >&2
    sources=(*.java)
    [ ${#sources[@]} -eq 0 ] || javac -nowarn -Xlint:none -cp "$libs/*" -d "$libs" "${sources[@]}" >&2
    touch "$libs/.complete"
  fi
  exec 8>&-
fi
cd "$OLDPWD"
# Spark starts with no smaller heap.
exec java -Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 "-Dorg.slf4j.simpleLogger.defaultLogLevel=${LOG_LEVEL:-warn}" \
  -XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote -XX:-UsePerfData -cp "$libs:$libs/*" "$class" "$@"
