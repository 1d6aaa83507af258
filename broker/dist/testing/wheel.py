"""Packs a directory as the wheel of kelda_testing, and prints the file's name.

Usage: wheel.py PACKAGE_DIRECTORY VERSION PLATFORM OUTPUT_DIRECTORY
"""

import base64
import hashlib
import os
import stat
import sys
import time
import zipfile
from pathlib import Path

NAME = "kelda_testing"
# The zip format has no earlier time.
YEAR_1980 = 315_532_800


def metadata(version: str, tag: str) -> dict[str, str]:
    return {
        "METADATA": (
            f"Metadata-Version: 2.1\nName: kelda-testing\nVersion: {version}\n"
            "Summary: A Kafka-compatible broker and schema registry for tests\n"
            "License: Apache-2.0\nClassifier: Framework :: Pytest\nRequires-Python: >=3.9\n"
        ),
        "WHEEL": f"Wheel-Version: 1.0\nGenerator: kelda\nRoot-Is-Purelib: false\nTag: {tag}\n",
        "entry_points.txt": f"[pytest11]\nkelda = {NAME}.pytest_plugin\n",
    }


def record_line(path: str, content: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(content).digest()).rstrip(b"=").decode()
    return f"{path},sha256={digest},{len(content)}\n"


def pack(package: Path, version: str, platform: str, output: Path) -> str:
    tag, info = f"py3-none-{platform}", f"{NAME}-{version}.dist-info"
    files = {f"{NAME}/{it.name}": it.read_bytes() for it in sorted(package.iterdir())}
    files |= {f"{info}/{name}": text.encode() for name, text in metadata(version, tag).items()}
    record = "".join(record_line(path, content) for path, content in files.items())
    files[f"{info}/RECORD"] = f"{record}{info}/RECORD,,\n".encode()

    name = f"{NAME}-{version}-{tag}.whl"
    modified = time.gmtime(max(int(os.environ["SOURCE_DATE_EPOCH"]), YEAR_1980))
    with zipfile.ZipFile(output / name, "w") as wheel:
        for path, content in files.items():
            entry = zipfile.ZipInfo(path, modified[:6])
            mode = 0o755 if path == f"{NAME}/kelda" else 0o644
            entry.external_attr = (stat.S_IFREG | mode) << 16
            wheel.writestr(entry, content, zipfile.ZIP_DEFLATED)
    return name


if __name__ == "__main__":
    print(pack(Path(sys.argv[1]), sys.argv[2], sys.argv[3], Path(sys.argv[4])))
