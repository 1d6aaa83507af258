"""The systems on which the packaged binaries run. platforms.sh sets the variables."""

import os
import platform
from dataclasses import dataclass
from pathlib import Path

REPOSITORY = Path(__file__).parents[3]
PACKAGES = Path(os.environ["PLATFORM_PACKAGES"])
ARCHITECTURES = os.environ["PLATFORM_ARCHITECTURES"].split()
# The oldest CPUs that the binaries support: without SSE4.2, and ARMv8.0.
CPUS = {"x86_64": "qemu64", "aarch64": "cortex-a53"}
LIMIT_S = 600


def old_glibc(architecture):
    return Path(os.environ["PLATFORM_GLIBC"], f"{architecture}-conda-linux-gnu/sysroot")


@dataclass(frozen=True)
class System:
    """A glibc on this machine's CPU, or else under qemu-user."""

    architecture: str
    page_bytes: int | None = None

    def __str__(self):
        return self.architecture + (f"-pages-{self.page_bytes}" if self.page_bytes else "")

    def launcher(self):
        root = old_glibc(self.architecture)
        qemu = [f"qemu-{self.architecture}", "-cpu", CPUS[self.architecture]]
        if self.page_bytes:
            # With emulated large pages, even the programs of glibc 2.17 crash. This is the distribution's glibc.
            return [*qemu, "-L", f"/usr/{self.architecture}-linux-gnu", "-p", str(self.page_bytes)]
        if self.architecture == platform.machine():
            return [root / "lib64/ld-2.17.so", "--library-path", root / "lib64"]
        return [*qemu, "-L", root]


X86, ARM, ARM_64K = System("x86_64"), System("aarch64"), System("aarch64", 65536)
SYSTEMS = [it for it in (X86, ARM, ARM_64K) if it.architecture in ARCHITECTURES]
