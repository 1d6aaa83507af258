"""Debezium captures a PostgreSQL table exactly once, across restarts of Connect and the broker."""

import atexit
import json
import os
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

from support import BOOTSTRAP, Broker, assert_equal, consume, run, start, wait_until

TOPIC = "shop.public.orders"
REST = "http://127.0.0.1:8083"
NOBODY = 65534
WORKER = f"""
bootstrap.servers={BOOTSTRAP}
listeners={REST}
group.id=debezium
exactly.once.source.support=enabled
scheduled.rebalance.max.delay.ms=0
plugin.discovery=service_load
key.converter=org.apache.kafka.connect.json.JsonConverter
key.converter.schemas.enable=false
value.converter=org.apache.kafka.connect.json.JsonConverter
value.converter.schemas.enable=false
""" + "".join(
    f"{kind}.storage.topic=connect-{kind}\n{kind}.storage.replication.factor=1\n"
    for kind in ("config", "offset", "status")
)
CONNECTOR = {
    "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
    "exactly.once.support": "required",
    "plugin.name": "pgoutput",
    "database.hostname": "127.0.0.1",
    "database.user": "postgres",
    "database.dbname": "postgres",
    "topic.prefix": "shop",
}


def start_postgres() -> None:
    # Debian keeps the server's programs off PATH.
    for initdb in Path("/usr/lib/postgresql").glob("*/bin/initdb"):
        os.environ["PATH"] += f":{initdb.parent}"
    # PostgreSQL must not run as root. In a user namespace, it runs as the caller again.
    os.mkdir("postgres")
    _, caller, mapped = Path("/proc/self/uid_map").read_text().split()[:3]
    if mapped == "1":
        user = ["unshare", f"--map-user={caller}"]
    else:
        user = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        os.chmod(".", 0o711)
        os.chown("postgres", NOBODY, NOBODY)
    run(*user, "initdb", "--no-sync", "-A", "trust", "-E", "UTF8", "-U", "postgres", "postgres")
    options = "-h 127.0.0.1 -k '' -c wal_level=logical"
    run(*user, "pg_ctl", "start", "-D", "postgres", "-l", "postgres/log", "-o", options)
    # A killed server would leave its shared memory behind.
    atexit.register(run, *user, "pg_ctl", "stop", "-D", "postgres", "-m", "immediate")


def sql(statement: str) -> None:
    run("psql", "-h", "127.0.0.1", "-U", "postgres", "-c", statement)


def start_worker() -> subprocess.Popen[bytes]:
    Path("worker.properties").write_text(WORKER)
    java = str(Path(__file__).parents[2] / "java.sh")
    main_class = "org.apache.kafka.connect.cli.ConnectDistributed"
    worker = start("connect", java, "debezium", main_class, "worker.properties")

    def is_ready() -> bool:
        assert worker.poll() is None, "the Connect worker exited"
        try:
            urllib.request.urlopen(f"{REST}/health", timeout=30).close()
        except OSError:
            return False
        return True

    wait_until("the Connect worker", is_ready)
    return worker


def expect(changes: list[tuple[int, Any]]) -> None:
    """Checks the whole topic. A change is an id with its operation and new row, or with None."""
    wait_until(f"{len(changes)} changes", lambda: len(consume(TOPIC)) >= len(changes))
    found = [
        (json.loads(key)["id"], value and (value["op"], value["after"]))
        for key, value in consume(TOPIC)
    ]
    # The sort is stable, so it keeps the order of each row's changes.
    assert_equal(sorted(found, key=lambda it: it[0]), sorted(changes, key=lambda it: it[0]))


def main() -> None:
    broker = Broker({TOPIC: 3})
    start_postgres()
    sql("CREATE TABLE orders (id int PRIMARY KEY, amount int)")
    sql("INSERT INTO orders SELECT n, n FROM generate_series(0, 499) n")
    worker = start_worker()
    body = json.dumps({"name": "orders", "config": CONNECTOR}).encode()
    headers = {"Content-Type": "application/json"}
    urllib.request.urlopen(urllib.request.Request(f"{REST}/connectors", body, headers)).close()
    changes: list[tuple[int, Any]] = [(n, ("r", {"id": n, "amount": n})) for n in range(500)]
    expect(changes)

    sql("INSERT INTO orders SELECT n, n FROM generate_series(500, 999) n")
    changes += [(n, ("c", {"id": n, "amount": n})) for n in range(500, 1000)]
    expect(changes)

    # The next worker must find the connector and its offsets in the broker.
    worker.terminate()
    worker.wait()
    broker.kill_and_restart()
    sql("UPDATE orders SET amount = -id WHERE id % 2 = 0")
    changes += [(n, ("u", {"id": n, "amount": -n})) for n in range(0, 1000, 2)]
    sql("DELETE FROM orders WHERE id % 10 = 0")
    changes += [(n, value) for n in range(0, 1000, 10) for value in (("d", None), None)]
    start_worker()
    expect(changes)


if __name__ == "__main__":
    main()
