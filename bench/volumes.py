"""Makes the machine's disk behave like a production volume: with a journal, and with slow syncs."""
import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import installers
import machine
from packages import provide
from processes import Trouble

SYNC_MS = 2
# A sync takes almost no time here, so the machine's own disk does not add to `SYNC_MS`.
IN_MEMORY = "/dev/shm"
# The image is sparse. Below 16 GiB, the storage engine would choose smaller tables.
IMAGE_BYTES = 32 << 30


def slow_syncs() -> list[str]:
    """Returns the prefix of a command whose syncs take `SYNC_MS` longer."""
    source = Path(__file__).with_name("slow_syncs.c")
    program = Path(installers.DIRECTORY, f"slow-syncs-{machine.fingerprint(source)}").absolute()
    if not program.exists():
        provide({"gcc": "gcc"})
        program.parent.mkdir(parents=True, exist_ok=True)
        installers.run(["gcc", "-O2", "-Wall", "-pthread", "-o", str(program), str(source)])
    return [str(program), str(1000 * SYNC_MS)]


@contextlib.contextmanager
def with_journal(directory: str) -> Iterator[str]:
    """Yields the directory if its file system has a journal, and otherwise a new ext4 in an image there."""
    if not os.path.isdir(directory):
        raise Trouble(f"--directory: {directory} is not a directory; create it first")
    if machine.disk(directory).endswith(("with a journal", " xfs")):
        yield directory
        return
    if os.geteuid():
        raise Trouble(f"{directory} has no journal; run this as root, so that it can mount a file system there")
    provide({"mkfs.ext4": "e2fsprogs"})
    with (tempfile.NamedTemporaryFile(prefix="moim-bench-", dir=directory) as image,
          tempfile.TemporaryDirectory(prefix="moim-bench-", dir=directory) as mounted):
        image.truncate(IMAGE_BYTES)
        installers.run(["mkfs.ext4", "-q", "-T", "largefile", "-E", "lazy_itable_init=0", image.name])
        installers.run(["mount", "-o", "loop,discard", image.name, mounted])
        try:
            yield mounted
        finally:
            subprocess.run(["umount", "--lazy", mounted], check=True)
