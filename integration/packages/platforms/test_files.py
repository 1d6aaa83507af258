"""The packages say what their binary needs, and the linker has applied the project's options."""

import json
import os
import re
import subprocess
import tarfile
import zipfile

import pytest
from systems import ARCHITECTURES, PACKAGES, REPOSITORY, old_glibc

[ARCHITECTURE] = ARCHITECTURES
DEBIAN, NPM = {"x86_64": ("amd64", "x64"), "aarch64": ("arm64", "arm64")}[ARCHITECTURE]


def output(*command):
    return subprocess.check_output(command, text=True, env={**os.environ, "LC_ALL": "C"})


def package(pattern):
    [path] = (PACKAGES / ARCHITECTURE).glob(pattern)
    return path


@pytest.fixture
def binary(binaries):
    return binaries[ARCHITECTURE]


def test_the_deb(binary, tmp_path):
    deb = package(f"kelda_*_{DEBIAN}.deb")
    fields = output("dpkg-deb", "--field", deb, "Architecture", "Depends").splitlines()
    assert fields == [f"Architecture: {DEBIAN}", "Depends: libc6 (>= 2.17), passwd"]
    assert output("ar", "t", deb).split() == ["debian-binary", "control.tar.gz", "data.tar.xz"]
    output("dpkg-deb", "--extract", deb, tmp_path)
    assert (tmp_path / "usr/bin/kelda").read_bytes() == binary.read_bytes()


def test_the_wheel(binary):
    with zipfile.ZipFile(package(f"*-py3-none-manylinux_2_17_{ARCHITECTURE}.whl")) as wheel:
        assert wheel.read("kelda_testing/kelda") == binary.read_bytes()


def test_the_npm_package(binary):
    with tarfile.open(package("kelda-testing-*.tgz")) as archive:
        assert json.load(archive.extractfile("package/package.json"))["cpu"] == [NPM]
        assert archive.extractfile("package/kelda").read() == binary.read_bytes()


def test_the_link_options(binary):
    elf = output("readelf", "--wide", "--sections", "--segments", "--dynamic", binary)
    for part in ["GNU_RELRO", "BIND_NOW", "PIE", "(PREINIT_ARRAY)"]:
        assert part in elf
    assert re.search(r"GNU_STACK .* RW ", elf)
    largest_page = {"x86_64": 4096, "aarch64": 65536}[ARCHITECTURE]
    assert {int(it, 16) for it in re.findall(r"(?m)^ +LOAD .* (\w+)$", elf)} == {largest_page}


def test_the_hot_functions_are_together(binary):
    size = re.search(r"\.text\.hot +PROGBITS +\w+ \w+ (\w+)", output("readelf", "--wide", "--sections", binary))
    # The few functions that the compiler itself marks as hot would not fill this.
    assert size and int(size[1], 16) > 100_000


def test_a_binary_that_needs_a_newer_glibc_is_refused(binary, tmp_path):
    result = subprocess.run(
        [REPOSITORY / "broker/dist/build.sh", "--glibc", "2.16", binary, tmp_path],
        capture_output=True, text=True, env={**os.environ, "QEMU_LD_PREFIX": old_glibc(ARCHITECTURE)},
    )
    assert result.returncode == 2 and "needs glibc 2.17, but the limit is 2.16" in result.stderr
    assert list(tmp_path.iterdir()) == []
