"""Tests the Helm chart in real pods. `make pods-test` runs this program; see docs/testing.md."""

import argparse
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from external import load_balancer, node_port
from logs import saved_logs
from mirror import mirror
from namespace import Failure, run, temporary_namespace
from operations import operations
from release import Image
from scenario import Scenario
from tiered import tiered

SCENARIOS: dict[str, Callable[[Scenario], None]] = {
    "operations": operations,
    "node-port": node_port,
    "load-balancer": load_balancer,
    "tiered": tiered,
    "mirror": mirror,
}


def parse_image(text: str) -> Image:
    repository, _, tag = text.rpartition(":")
    if not repository or not tag or "/" in tag or "@" in text:
        raise argparse.ArgumentTypeError(f"{text!r} is not REPOSITORY:TAG")
    return Image(repository, tag)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kubeconfig", type=Path, required=True)
    parser.add_argument("--context", required=True)
    parser.add_argument("--image", type=parse_image, required=True, metavar="REPOSITORY:TAG")
    parser.add_argument("--client-image", required=True)
    parser.add_argument("--old-image", type=parse_image, metavar="REPOSITORY:TAG")
    parser.add_argument("--minio-image")
    parser.add_argument("--values", type=Path)
    parser.add_argument("--logs", type=Path, required=True)
    parser.add_argument("scenarios", nargs="+", choices=SCENARIOS)
    arguments = parser.parse_args()
    for program in ("kubectl", "helm", "openssl", "git"):
        if not shutil.which(program):
            parser.error(f"{program} is not on PATH")
    for file in (arguments.kubeconfig, arguments.values):
        if file and not file.is_file():
            parser.error(f"{file} is not a file")
    # kubectl and helm would take an empty name for the current context.
    contexts = run("kubectl", f"--kubeconfig={arguments.kubeconfig}", "config", "get-contexts", "-o", "name")
    if not arguments.context or arguments.context not in contexts.splitlines():
        parser.error(f"{arguments.kubeconfig} has no context {arguments.context!r}")
    if "operations" in arguments.scenarios and arguments.old_image in (None, arguments.image):
        parser.error("the scenario operations needs an OLD_IMAGE that differs from IMAGE")
    if "tiered" in arguments.scenarios and not arguments.minio_image:
        parser.error("the scenario tiered needs MINIO_IMAGE")
    return arguments


def run_scenario(name: str, arguments: argparse.Namespace) -> None:
    with temporary_namespace(arguments.kubeconfig, arguments.context) as namespace, tempfile.TemporaryDirectory() as scratch:
        logs = arguments.logs / f"{name}-{namespace.name}"
        logs.mkdir(parents=True)
        print(f"{name}: namespace {namespace.name}, logs in {logs}")
        scenario = Scenario(
            namespace=namespace,
            scratch=Path(scratch),
            image=arguments.image,
            client_image=arguments.client_image,
            old_image=arguments.old_image,
            minio_image=arguments.minio_image,
            values_file=arguments.values,
        )
        with saved_logs(namespace, logs):
            SCENARIOS[name](scenario)


def main() -> int:
    arguments = parse_arguments()
    # The exception deletes the namespace on its way out.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    failed = False
    for name in arguments.scenarios:
        began = time.monotonic()
        try:
            run_scenario(name, arguments)
            print(f"{name}: passed in {time.monotonic() - began:.0f} s")
        except Failure as error:
            # A failed cleanup must not hide the scenario's own failure.
            if isinstance(error.__context__, Failure):
                print(f"{name}: FAILED: {error.__context__}")
            print(f"{name}: FAILED: {error}")
            failed = True
    return int(failed)


if __name__ == "__main__":
    try:
        sys.exit(main())
    except Failure as failure:
        sys.exit(str(failure))
