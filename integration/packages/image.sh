#!/usr/bin/env bash
# Tests the image of `make dist-image` with the commands of "macOS and Windows" in docs/containers.md, and with Testcontainers:
# image.sh DIRECTORY ARCH
# It uses the ports of docker-compose.yml, and a project and a volume of its own. The commands run in
# each shell of IMAGE_TEST_SHELLS, such as "zsh pwsh".
set -Eeuo pipefail
shopt -s inherit_errexit
trap 'echo "image.sh: line $LINENO failed: $BASH_COMMAND" >&2' ERR
if [ $# -ne 2 ] || [ ! -e "$1/$2/SHA256SUMS" ]; then
  echo "usage: image.sh DIRECTORY ARCH, after make dist-portable dist-image" >&2
  exit 2
fi
root=$(realpath "$(dirname "$0")/../..")
name=$(grep -o 'kelda-.*\.tar\.gz$' "$1/$2/SHA256SUMS")
name=${name%.tar.gz}
image=${name/-linux/}
image=${image/-/:}
packaged=$(tar -xOf "$1/$2/$name.tar.gz" "$name/bin/kelda" | sha256sum)
installed=$(docker run --rm --pull never --network none "$image" cat /usr/local/bin/kelda | sha256sum)
[ "$installed" = "$packaged" ]

work=$(mktemp -d -t kelda-image.XXXXXX)
export COMPOSE_PROJECT_NAME=kelda-image-test-$$ COMPOSE_FILE=$root/docker-compose.yml:$work/override.yml
trap 'docker compose down --volumes; rm -rf "$work"' EXIT
# Docker Desktop and recent engines block io_uring, and older engines do not.
cat > "$work/seccomp.json" << END
{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["io_uring_setup"], "action": "SCMP_ACT_ERRNO"}]}
END
cat > "$work/override.yml" << END
services:
  kelda:
    image: $image
    security_opt: ["seccomp=$work/seccomp.json"]
END
mapfile -t commands < <(sed -n '/^## macOS and Windows/,/^```$/p' "$root/docs/containers.md" | sed '1,/^```sh/d; $d')
[ ${#commands[@]} -gt 0 ]

for shell in ${IMAGE_TEST_SHELLS:-sh}; do
  for command in "${commands[@]}"; do "$shell" -c "$command" < /dev/null; done | tee "$work/output"
  grep -qx hello "$work/output"
  # The commands end with `docker compose down`, so this is a new container on the same volume.
  [ -z "$(docker compose ps --all --quiet)" ]
  docker compose up --detach --wait
  docker compose logs kelda | grep 'a seccomp filter blocks io_uring'
  echo again | timeout 60 kcat -b localhost:9092 -P -t greetings -p 0 -X acks=all
  [ "$(timeout 60 kcat -b localhost:9092 -Cqe -t greetings)" = $'hello\nagain' ]
  docker compose down --volumes
done
"$root/integration/packages/testcontainers.sh" "$image"
echo "image.sh: $image passed"
