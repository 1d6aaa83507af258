#!/usr/bin/env bash
# The cases of systemd.sh. They run in its container, in this order, and change the whole system.
set -Eeuo pipefail
shopt -s inherit_errexit
if [ "$0" != /test/systemd-cases.sh ]; then
  echo "systemd-cases.sh: run systemd.sh instead" >&2
  exit 2
fi
trap 'echo "line $LINENO failed: $BASH_COMMAND"; journalctl --no-pager -u kelda -n 40' ERR

settings=/etc/kelda/server.properties
dropins=/etc/systemd/system/kelda.service.d

property() { systemctl show --value -p "$1" kelda; }
is() { [ "$(property "$1")" = "$2" ]; }
shows() { [[ $(property StatusText) == *"$1"* ]]; }
logged() { journalctl -u kelda -o cat | grep -F -- "$1" > /dev/null; }
fails() { ! "$@"; }
serves() { [ "$(kelda consume greetings -e -o beginning)" = hello ]; }
has_restarted() { fails is MainPID "$1" && is ActiveState active; }

eventually() {
  local deadline=$((SECONDS + 120))
  until "$@"; do
    ((SECONDS < deadline)) || return 1
    sleep 0.2
  done
}

# configure [NAME=VALUE...] replaces the earlier additions to the packaged settings.
configure() {
  { cat /test/server.properties; printf '%s\n' "$@"; } > "$settings"
}

# override [LINE...] replaces the unit's drop-in.
override() {
  mkdir -p "$dropins"
  printf '%s\n' '[Service]' "$@" > "$dropins/override.conf"
  systemctl daemon-reload
}

# The cases start the unit more often than systemd's rate limit allows.
restart() {
  systemctl reset-failed kelda
  systemctl restart kelda
}

# doctor_reports LEVEL TEXT
doctor_reports() {
  { runuser -u kelda -- kelda doctor "$settings" 2>&1 || true; } | tee /test/doctor | grep -E "^$1 +sandbox .*$2" > /dev/null ||
    { cat /test/doctor; return 1; }
}

an_upgrade_leaves_the_node_running() {
  local pid
  dpkg --install /test/older.deb > /dev/null
  is ActiveState inactive
  systemctl enable --quiet --now kelda
  eventually kelda health &> /dev/null
  kelda topic create greetings > /dev/null
  echo hello | kelda produce greetings 2> /dev/null
  pid=$(property MainPID)
  dpkg --install /test/kelda.deb > /dev/null
  cp "$settings" /test
  # A version without a reload refuses it, and must not be killed by it.
  systemctl reload kelda 2> /dev/null || eventually logged 'cannot reload'
  serves
  is MainPID "$pid"
}

a_start_returns_when_the_node_serves() {
  restart
  kelda health > /dev/null
  is StatusText serving
  serves
}

invalid_settings_fail_the_start_for_good() {
  local setting
  for setting in log.retention.hours=7d 'listeners=SSL://:9092,CONTROLLER://localhost:9093'; do
    configure "$setting"
    fails restart 2> /dev/null
    # A unit that is to restart would be activating.
    is ActiveState failed
    is ExecMainStatus 78
    shows invalid
  done
  rm "$settings"
  fails restart 2> /dev/null
  is ActiveState failed
  configure
  restart
}

a_reload_names_what_needs_a_restart() {
  local pid
  pid=$(property MainPID)
  configure num.partitions=2
  systemctl reload kelda
  eventually shows 'need a restart: num.partitions'
  configure num.partitions=many
  fails systemctl reload kelda 2> /dev/null
  eventually logged num.partitions=many
  configure
  systemctl reload kelda
  eventually is StatusText serving
  is MainPID "$pid"
}

sighup_does_not_end_the_node() {
  local pid
  pid=$(property MainPID)
  configure num.partitions=some
  kill -HUP "$pid"
  eventually shows 'reload failed'
  configure
  serves
  is MainPID "$pid"
  eventually is ActiveState active
}

a_killed_node_is_restarted() {
  local pid
  pid=$(property MainPID)
  kill -KILL "$pid"
  eventually has_restarted "$pid"
  serves
}

a_second_disk_needs_no_drop_in_and_may_be_missing() {
  install -d /mnt/disk
  install -d -o kelda -g kelda /mnt/disk/kelda
  configure log.dirs=/var/lib/kelda,/mnt/disk/kelda
  doctor_reports ok ''
  restart
  [ -f /mnt/disk/kelda/meta.properties ]
  systemctl stop kelda
  is Result success
  mv /mnt/disk /mnt/away
  systemctl start kelda
  serves
  systemctl stop kelda
  override ReadWritePaths=/mnt/disk/kelda
  doctor_reports FAIL 'is missing'
  mv /mnt/away /mnt/disk
}

a_directory_that_the_sandbox_protects_is_reported() {
  override ProtectSystem=strict
  install -d -o kelda -g kelda /srv/kelda
  configure log.dirs=/var/lib/kelda,/srv/kelda
  doctor_reports FAIL 'write-protects /srv/kelda'
  fails restart 2> /dev/null
  eventually logged ReadWritePaths=-DIRECTORY
  override ProtectSystem=strict ReadWritePaths=-/srv/kelda
  doctor_reports ok ''
  restart
  override
}

the_first_node_of_a_cluster_does_not_block() {
  configure log.dirs=/var/lib/kelda/member kelda.cluster.id=4L6g3nShT-eMCtK--X86sw \
    controller.quorum.voters=1@localhost:9093,2@localhost:9193,3@localhost:9293
  restart
  shows 'waiting for the metadata quorum'
  systemctl reload kelda
  systemctl stop kelda
  is Result success
  rm -r /var/lib/kelda/member
}

a_removal_stops_the_node_and_keeps_the_data() {
  configure
  restart
  dpkg --remove kelda &> /dev/null
  is ActiveState inactive
  [ ! -L /etc/systemd/system/multi-user.target.wants/kelda.service ]
  dpkg --purge kelda > /dev/null
  dpkg --install /test/kelda.deb > /dev/null
  systemctl start kelda
  serves
  configure log.retention.hours=7d
  fails restart 2> /dev/null
  dpkg --purge kelda > /dev/null
  is ActiveState inactive
}

run() {
  "$1"
  echo "ok: ${1//_/ }"
}

systemctl --version | sed -n 1p
run an_upgrade_leaves_the_node_running
run a_start_returns_when_the_node_serves
run invalid_settings_fail_the_start_for_good
run a_reload_names_what_needs_a_restart
run sighup_does_not_end_the_node
run a_killed_node_is_restarted
run a_second_disk_needs_no_drop_in_and_may_be_missing
run a_directory_that_the_sandbox_protects_is_reported
run the_first_node_of_a_cluster_does_not_block
run a_removal_stops_the_node_and_keeps_the_data
