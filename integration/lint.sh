#!/usr/bin/env bash
# Lints the test programs that are not Rust or shell. Add each new file here.
set -euo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

tools=$(packages/python-tools.sh)/bin
"$tools/ruff" check --quiet --no-cache compat/python/{load,registry_cases,registry_sequences,security,serializers}.py failover/probe.py packages/*.py packages/platforms

"$tools/ruff" check --quiet --no-cache ../broker/dist/testing
"$tools/mypy" --strict --cache-dir "$work/mypy" ../broker/dist/testing/{python,wheel.py}

"$tools/ruff" check --quiet --no-cache pods
"$tools/mypy" --strict --cache-dir "$work/mypy" --exclude /test_ pods
"$tools/python" -B -m pytest --quiet -p no:cacheprovider pods

(cd ../broker/dist/testing/node && npx --yes oxlint@1.0.0 --deny-warnings index.js index.d.ts)
npx --yes --package typescript@5.9.3 tsc --noEmit --strict --lib es2022 ../broker/dist/testing/node/index.d.ts
npx --yes oxlint@1.0.0 --deny-warnings oidc/server.js compat/node/{load,serializers}.js
(cd ../broker/console && npx --yes oxlint@1.0.0 --deny-warnings assets/console.js)
npx --yes --package typescript@5.9.3 tsc --noEmit --strict --allowJs --target es2022 --lib es2022,dom,dom.iterable ../broker/console/assets/console.js

javac -Xlint:all,-path -Werror -proc:none -cp "$(kafka/kafka.sh fetch)/*" -d "$work" tests/security/tls/Reference.java apps/streams/EndToEnd.java apps/probe/Probe.java
javac -Xlint:all,-path,-serial -Werror -proc:none -cp "$(kafka/kafka.sh fetch)/*" -d "$work" compat/java/{Api,Load}.java
javac -Xlint:all -Werror -XDignore.symbol.file --add-exports java.base/sun.security.util=ALL-UNNAMED \
  -d "$work" tests/security/tls/Chains.java
./java.sh avro com.sun.tools.javac.Main -Xlint:all,-path -Werror -proc:none -d "$work" apps/avro/Reference.java
packages/examples.sh lint
./java.sh checkstyle com.puppycrawl.tools.checkstyle.Main -c apps/checkstyle/checks.xml -x '/target$' \
  ../docs/examples ../broker/dist/testing/java/src packages tests/security/tls/{Chains,Reference}.java \
  apps/{avro/Reference,probe/Probe,streams/EndToEnd}.java compat/java/Load.java

"$tools/ruff" check --quiet --no-cache apps/*.py apps/*/*.py ../docs/examples/iceberg
"$tools/mypy" --strict --ignore-missing-imports --cache-dir "$work/mypy" apps/support.py apps/iceberg ../docs/examples/iceberg
(cd .. && git ls-files -z '*.md' | xargs -0 python3 integration/packages/links.py)

(cd kfake && gofmt -d . | diff /dev/null - && go vet -gcflags='all=-N -l -dwarf=false' .)

# go vet takes whole packages, so only its findings in these files count.
cd compat/go
gofmt -d load.go security.go registry.go registry_formats.go | diff /dev/null -
# With the flags of `install`, go finds the compiled packages in its cache.
go vet -gcflags='all=-N -l -dwarf=false' -json . 2> "$work/vet" >&2 || { cat "$work/vet" >&2; exit 1; }
if grep -EA1 '(load|security|registry.*)\.go:' "$work/vet"; then exit 1; fi
