"""The routine operations of docs/kubernetes.md, one after another under load."""

from collections.abc import Callable
from pathlib import Path

from load import TOPIC, Load, create_topic
from namespace import CommandFailure, Failure, require, run, until
from release import CHART, Image, Release
from scenario import Scenario

OLD_COMMIT = "4f824556"
SETTING = "log.retention.hours"
DEFAULT, CHANGED, INVALID = "168", "72", "7d"
VOTERS = ("kelda-0", "kelda-1", "kelda-2")


def old_chart(scratch: Path) -> Path:
    archive = scratch / "chart.tar"
    run("git", "-C", CHART.parents[2], "archive", f"--output={archive}", OLD_COMMIT, "docker/helm/kelda")
    run("tar", "-xf", archive, "-C", scratch)
    return scratch / "docker/helm/kelda"


def require_image(release: Release, image: Image) -> None:
    images = {pod["spec"]["containers"][0]["image"] for pod in release.pods().values()}
    require(images == {str(image)}, f"the pods run {images} instead of {image}")


def require_setting(release: Release, value: str) -> None:
    values = release.settings(SETTING)
    require(values == {value}, f"the brokers have {SETTING}={values} instead of {value}")


def require_refusal(release: Release, change: Callable[[], None], reason: str) -> None:
    """Requires that the chart's check stops a change, gives the reason, and leaves the StatefulSet alone."""
    before = release.namespace.get("statefulset", release.name)["spec"]
    with release.keeping_pods():
        try:
            change()
        except CommandFailure as error:
            helm_error = error
        else:
            raise Failure("helm accepted the change")
    log = release.namespace.kubectl("logs", f"job/{release.name}-check", "--all-containers")
    require(reason in log, f"the check does not mention {reason!r}: {log}\n{helm_error}")
    require(release.namespace.get("statefulset", release.name)["spec"] == before, "the StatefulSet has changed")


def holders(release: Release) -> set[int]:
    return {broker for it in release.partitions(TOPIC) for broker in it["replicas"]}


def evict_each_pod_twice(release: Release) -> None:
    evicted = set()
    refusals = 0
    for pod in VOTERS * 2:
        evicted.add(release.uids()[pod])
        refusals += release.evict(pod)
    release.await_healthy(gone=frozenset(evicted))
    require(len(evicted) == 2 * len(VOTERS), "a pod was not replaced between its evictions")
    require(refusals, "the disruption budget never refused an eviction")


def scale_up(release: Release) -> None:
    with release.keeping_pods(*VOTERS):
        release.upgrade({"replicas": 5, "decommissioned": []}, "--wait")
        release.kelda("cluster", "rebalance", "--execute")
        release.await_healthy(5)
    require(holders(release) == set(range(5)), "the rebalance left a broker without replicas")


def scale_down(release: Release) -> None:
    with release.keeping_pods(*VOTERS):
        release.kelda("broker", "decommission", "3", "4", "--execute")
        release.upgrade({"replicas": 3, "decommissioned": [3, 4]})
        release.namespace.kubectl("wait", "--for=delete", "pod/kelda-3", "pod/kelda-4", "--timeout=5m")
        release.kelda("broker", "decommission", "3", "4", "--execute")
        release.namespace.kubectl("delete", "pvc", "data-kelda-3", "data-kelda-4")
        release.await_healthy(3)
    require(holders(release) == set(range(3)), "a removed broker still has replicas")


def lose_volume(release: Release) -> None:
    namespace = release.namespace
    volume, pod = namespace.get("pvc", "data-kelda-1")["spec"]["volumeName"], release.uids()["kelda-1"]
    with release.keeping_pods("kelda-0", "kelda-2"):
        namespace.kubectl("delete", "pvc", "data-kelda-1", "--wait=false")
        namespace.kubectl("delete", "pod", "kelda-1")
        release.await_healthy(gone=frozenset([pod]))
    require(namespace.get("pvc", "data-kelda-1")["spec"]["volumeName"] != volume, "the pod has its old volume")
    # The final check then reads from the new volume too.
    release.kelda("cluster", "rebalance", "--execute")
    until("broker 1 to lead", lambda: any(it["leader"] == 1 for it in release.partitions(TOPIC)))


def operations(scenario: Scenario) -> None:
    assert scenario.old_image
    release = scenario.release()
    release.install(scenario.old_image.values(), old_chart(scenario.scratch))
    release.await_healthy()
    require_image(release, scenario.old_image)
    create_topic(release)
    load = Load(scenario.client(release))
    # The old chart's pods are ready before their names resolve, which can delay the first write.
    load.ignore_earlier_waits()

    with load.step(f"upgrade from {OLD_COMMIT}"):
        with release.replacing_all_pods():
            release.upgrade({**scenario.image.values(), "minReadySeconds": 0})
        require_image(release, scenario.image)
    upgraded = release.revision()

    with load.step("config change"):
        with release.replacing_all_pods():
            release.upgrade({"config": {SETTING: CHANGED}})
        require_setting(release, CHANGED)

    with load.step("bad setting"):
        require_refusal(release, lambda: release.upgrade({"config": {SETTING: INVALID}}), SETTING)
        require_setting(release, CHANGED)

    with load.step("rollback"):
        with release.replacing_all_pods():
            release.roll_back(upgraded)
        require_setting(release, DEFAULT)
    with_three = release.revision()

    with load.step("six evictions"):
        evict_each_pod_twice(release)

    with load.step("scale from 3 to 5"):
        scale_up(release)
    with_five = release.revision()

    with load.step("rollback past the scale-up"), release.keeping_pods():
        require_refusal(release, lambda: release.roll_back(with_three), "decommission")
        # Helm leaves a refused rollback pending, which blocks upgrades until this command.
        release.roll_back(with_five)
        release.await_healthy(5)

    with load.step("scale from 5 to 3"):
        scale_down(release)

    with load.step("lost volume"):
        lose_volume(release)

    load.finish()
