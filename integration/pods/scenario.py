"""What every scenario gets."""

from dataclasses import dataclass
from pathlib import Path

from load import Client
from namespace import Namespace
from release import Image, Release


@dataclass(frozen=True)
class Scenario:
    namespace: Namespace
    # A temporary directory.
    scratch: Path
    image: Image
    client_image: str
    old_image: Image | None
    minio_image: str | None
    values_file: Path | None

    def release(self, name: str = "kelda") -> Release:
        return Release(self.namespace, name, self.values_file)

    def client(self, release: Release) -> Client:
        """Returns a plaintext client in the pod network."""
        return Client(self.namespace, self.client_image, {"bootstrap.servers": f"{release.host}:9092"})
