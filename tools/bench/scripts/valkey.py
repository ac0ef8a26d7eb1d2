"""Valkey or Redis with a token bucket in Lua, as rate-limiting libraries use them."""

import re
from contextlib import ExitStack
from pathlib import Path
from tempfile import mkdtemp

from harness import Server, accepts, free_port, run
from install import find, from_conda_forge

APPEND_ONLY = ("--appendonly", "yes")
FSYNC = (*APPEND_ONLY, "--appendfsync", "always", "--save", "")

TOKEN_BUCKET = """
local capacity, per_second = tonumber(ARGV[1]), tonumber(ARGV[2])
local clock = redis.call('TIME')
local now = clock[1] + clock[2] / 1e6
local bucket = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local tokens = math.min(capacity, (bucket[1] or capacity) + math.max(0, now - (bucket[2] or now)) * per_second)
if tokens < 1 then return 0 end
redis.call('HSET', KEYS[1], 'tokens', tokens - 1, 'at', now)
return 1
"""


class Valkey(Server):
    """One server on loopback, which keeps its port and files when it is started again."""

    def __init__(self, directory: Path, *settings: object, product: str = "valkey") -> None:
        package = {"valkey": "valkey-server=9.1", "redis": "redis-server"}[product]
        program = find(f"{product}-server", from_conda_forge(package))
        self.port = free_port()
        self._cli = program.with_name(f"{product}-cli")
        self._benchmark = program.with_name(f"{product}-benchmark")
        log = Path(mkdtemp(dir=directory)) / f"{product}.log"
        super().__init__(log, program, "--bind", "127.0.0.1", "--port", self.port, *settings)

    def wait_until_ready(self) -> None:
        """Waits until the server has loaded its data, from disk or from its primary."""
        self.wait_until(lambda: accepts(f"127.0.0.1:{self.port}") and self.call("PING") == "PONG")
        self.wait_until(lambda: "master_link_status:down" not in self.call("INFO", "replication"))

    def call(self, *command: object) -> str:
        return run(self._cli, "-p", self.port, *command).strip()

    def version(self) -> str:
        return run(self.command[0], "--version").split("v=")[1].split()[0]

    def benchmark(self, connections: int, commands: int, *arguments: object) -> float:
        """Sends this many commands, and returns the seconds that they took."""
        # WAITAOF would wait for ever if the replicas had gone.
        output = run("timeout", 60, self._benchmark, "-p", self.port, "-c", connections, "-n", commands, "--csv", *arguments)
        return commands / float(output.splitlines()[-1].split(",")[1].strip('"'))

    def grants(self) -> int:
        """The script calls HSET only for a grant."""
        found = re.search(r"cmdstat_hset:calls=(\d+)", self.call("INFO", "commandstats"))
        return int(found[1]) if found else 0


def start_with_replicas(stack: ExitStack, directory: Path) -> list[Valkey]:
    """A primary and two replicas, which sync every write."""
    primary = stack.enter_context(Valkey(directory, *FSYNC, "--repl-diskless-sync-delay", 0))
    replicas = [stack.enter_context(Valkey(directory, *FSYNC, "--replicaof", "127.0.0.1", primary.port)) for _ in range(2)]
    return [primary, *replicas]
