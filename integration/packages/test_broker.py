"""Tests of the installed wheel, npm package and jar. manual.sh runs them outside the checkout."""

import json
import os
import select
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient
from kelda_testing import EXECUTABLE, Broker

pytest_plugins = ["pytester"]

LIMIT_S = 120
# Each starts COUNT brokers at once, and prints their addresses. A line of input ends it, and calls
# `stop` first if it says so.
PROGRAMS = {
    "python": [sys.executable, "-c", """
import json, sys
from concurrent.futures import ThreadPoolExecutor
from kelda_testing import Broker
count, settings = int(sys.argv[1]), json.loads(sys.argv[2])
brokers = list(ThreadPoolExecutor(count).map(Broker, [settings] * count))
print(json.dumps([[it.bootstrap_servers, it.schema_registry_url] for it in brokers]), flush=True)
if input() == "stop":
    for broker in brokers * 2:
        broker.stop()
"""],
    "node": ["node", "-e", """
const { startBroker } = require("kelda-testing");
const [length, settings] = process.argv.slice(1).map((it) => JSON.parse(it));
Promise.all(Array.from({ length }, () => startBroker(settings))).then((brokers) => {
  console.log(JSON.stringify(brokers.map((it) => [it.bootstrapServers, it.schemaRegistryUrl])));
  process.stdin.once("data", async (line) => {
    process.stdin.destroy();
    if (`${line}` === "stop\\n") for (const it of [...brokers, ...brokers]) await it.stop();
  });
});
"""],
    "java": ["java", "-cp", f"{Path('libs').absolute()}:{Path('libs').absolute()}/*", "StartBrokers"],
}


@pytest.fixture(params=PROGRAMS)
def start(request, tmp_path):
    """Starts a test process whose brokers have their data in tmp_path."""
    with ExitStack() as stack:

        def start(count=1, settings=None, **env):
            process = subprocess.Popen(
                [*PROGRAMS[request.param], str(count), json.dumps(settings or {})],
                env={**os.environ, "TMPDIR": str(tmp_path), **env},
                stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE,
                text=True, start_new_session=True,
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            return process

        yield start


def children(pid):
    found = []
    for path in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):
            if f"\nPPid:\t{pid}\n" in path.read_text():
                found.append(int(path.parent.name))
    return found


def use(addresses):
    """Only a broker that nobody else uses returns offset 0 and version 1."""
    server, url = addresses
    producer, results = Producer({"bootstrap.servers": server}), []
    producer.produce("t", b"v", on_delivery=lambda error, it: results.append((error, it.offset())))
    producer.flush(LIMIT_S)
    assert results == [(None, 0)]
    registry = SchemaRegistryClient({"url": url, "timeout": LIMIT_S})
    schema = Schema(json.dumps({"type": "string", "doc": server}), "AVRO")
    registry.register_schema("t-value", schema)
    assert registry.get_versions("t-value") == [1]


def is_refused(server):
    host, port = server.split(":")
    with socket.socket() as connection:
        return connection.connect_ex((host, int(port))) != 0


def test_fifty_brokers_run_at_once(start, tmp_path):
    process = start(50)
    brokers = json.loads(process.stdout.readline())
    assert len({server for server, _ in brokers}) == 50
    list(ThreadPoolExecutor(10).map(use, brokers))
    process.communicate("stop\n", LIMIT_S)
    assert (process.returncode, list(tmp_path.iterdir())) == (0, [])
    assert all(is_refused(server) for server, _ in brokers)


@pytest.mark.parametrize("end", ["exit", "kill", "kill the group", "terminate the group"])
def test_nothing_outlives_the_test_process(start, tmp_path, end):
    process = start()
    [[server, _]] = json.loads(process.stdout.readline())
    [supervisor] = map(os.pidfd_open, children(process.pid))
    assert len(list(tmp_path.iterdir())) == 1 and not is_refused(server)
    if end == "exit":
        process.communicate("\n", LIMIT_S)
    elif end == "kill":
        process.kill()
    else:
        os.killpg(process.pid, signal.SIGKILL if end == "kill the group" else signal.SIGTERM)
    assert select.select([supervisor], [], [], LIMIT_S)[0]
    assert list(tmp_path.iterdir()) == [] and is_refused(server)


@pytest.mark.parametrize("name, value", [("num.partitions", "many"), ("kelda.log.format", "json")])
def test_an_invalid_setting_is_named(start, tmp_path, name, value):
    process = start(settings={name: value})
    _, errors = process.communicate(timeout=LIMIT_S)
    assert process.returncode == 1 and name in errors.split("Kelda did not start:")[-1]
    assert list(tmp_path.iterdir()) == []


def test_an_unknown_setting_is_reported_and_the_environment_is_not_read(start):
    settings = {"my.plugin.size": 3, "auto.create.topics.enable": False, "kelda.cores": 2}
    process = start(settings=settings, KAFKA_NUM_PARTITIONS="many")
    output, errors = process.communicate("stop\n", LIMIT_S)
    assert process.returncode == 0 and output and "my.plugin.size" in errors


def test_settings_arrive_unchanged_and_are_in_no_command_line(start, tmp_path):
    rack = "a b=c:\\u0041 #'\"$(x)\u00e9\U0001f600\nnum.partitions=many"
    process = start(settings={"broker.rack": rack, "ssl.key.password": "hunter2"})
    [[server, _]] = json.loads(process.stdout.readline())
    [supervisor] = children(process.pid)
    shown = b"".join(
        Path(f"/proc/{pid}/{name}").read_bytes()
        for pid in [supervisor, *children(supervisor)] for name in ("cmdline", "environ")
    )
    assert b"serve" in shown and b"hunter2" not in shown
    [file] = tmp_path.glob("*/server.properties")
    assert file.stat().st_mode & 0o777 == 0o600
    admin = AdminClient({"bootstrap.servers": server})
    assert [it.rack for it in admin.describe_cluster().result(LIMIT_S).nodes] == [rack]


def test_stop_does_not_wait_for_a_forked_child():
    broker = Broker({"kelda.cores": 2})
    assert "cores=2" in broker.log()
    if (child := os.fork()) == 0:
        signal.pause()
    broker.stop()
    os.kill(child, signal.SIGKILL)
    os.waitpid(child, 0)
    assert is_refused(broker.bootstrap_servers)


def test_the_fixture_merges_markers_and_shows_the_log_of_a_failure(pytester):
    pytester.makepyfile("""
        import pytest
        pytestmark = pytest.mark.kelda({"kelda.cores": 2, "node.id": 7})

        @pytest.mark.kelda({"kelda.cores": 3})
        def test_fails(kelda):
            assert False

        def test_stops(kelda):
            kelda.stop()
    """)
    result = pytester.runpytest_subprocess("--strict-markers")
    result.assert_outcomes(passed=1, failed=1)
    result.stdout.fnmatch_lines(["*kelda log*", "*node_id=7*", "*cores=3*"])


def test_the_command_reaches_the_broker(kelda):
    command = [EXECUTABLE, "topic", "create", "-b", kelda.bootstrap_servers, "orders"]
    assert "orders" in subprocess.check_output(command, text=True)
