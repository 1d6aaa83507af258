# shellcheck shell=bash
# Runs a throwaway cluster on loopback for the scripts that profile $kelda, which source this file.

kelda=$(realpath "${kelda:?}") port=${port:?} nodes=()
# The journal needs a disk, and /tmp may be in memory.
work=$(mktemp -d -p /var/tmp)
trap 'kill -KILL $(jobs -p) 2> /dev/null || true; wait 2> /dev/null; rm -rf "$work"' EXIT
# The caller's own settings must not reach these brokers, or lead the clients to another cluster.
unset "${!KELDA_@}" "${!KAFKA_@}"
export KAFKA_BOOTSTRAP_SERVERS=127.0.0.1:$port XDG_CONFIG_HOME=$work

# Starts nodes on two ports each, from $port on: start_nodes COUNT [SETTING...]
start_nodes() {
  local id deadline=$((SECONDS + 120)) voters=
  for ((id = 0; id < $1; id++)); do voters+=,$id@127.0.0.1:$((port + 2 * id + 1)); done
  for ((id = 0; id < $1; id++)); do
    printf '%s\n' "node.id=$id" "controller.quorum.voters=${voters#,}" controller.listener.names=CONTROLLER \
      "listeners=PLAINTEXT://127.0.0.1:$((port + 2 * id)),CONTROLLER://127.0.0.1:$((port + 2 * id + 1))" \
      "log.dirs=$work/data/$id" "default.replication.factor=$1" kelda.admin.listener= "${@:2}" > "$work/$id.properties"
    : > "$work/$id.log"
    "$kelda" serve "$work/$id.properties" >> "$work/$id.log" 2>&1 &
    nodes+=($!)
  done
  until [ "$(cat "$work"/*.log | grep -c '] started')" -ge "$1" ]; do
    for id in "${!nodes[@]}"; do
      if ((SECONDS < deadline)) && kill -0 "${nodes[id]}" 2> /dev/null; then continue; fi
      echo "node $id did not start:" | cat - "$work/$id.log" >&2
      exit 1
    done
    sleep 0.1
  done
}

# Stops the nodes cleanly, and deletes their data.
stop_nodes() {
  local node
  for node in "${nodes[@]}"; do kill "$node"; done
  for node in "${nodes[@]}"; do wait "$node"; done
  nodes=()
  rm -rf "$work/data" "$work"/*.log
}
