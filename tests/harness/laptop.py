"""Lets processes believe that their machine has slept. This needs Linux and a C compiler."""

import subprocess
import sys
from pathlib import Path


class Laptop:
    """The machine of all processes that start with its `environment`."""

    def __init__(self, directory: Path) -> None:
        library = directory / "laptop.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c")], check=True)
        self._slept_s = 0
        self._slept_file = directory / "slept"
        self._slept_file.write_bytes(bytes(8))
        self.environment = {"LD_PRELOAD": str(library), "SLEPT_FILE": str(self._slept_file)}

    def sleep(self, hours: int) -> None:
        """Returns at once, with the clocks as they are after such a sleep."""
        self._slept_s += hours * 3600
        with self._slept_file.open("r+b") as file:
            file.write(self._slept_s.to_bytes(8, sys.byteorder))
