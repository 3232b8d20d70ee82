"""Three Sentinel clients with the settings of docs/failover.md, each in a program of its own.

A program gets the Sentinels' addresses as arguments, and the variables PASSWORD and AUTHORITY. Each line of its input is
a request in JSON, with an `id`, a `database` of 0 or 1, and `commands`. Several commands form a transaction. The program
runs the requests concurrently. For each one it prints the `id`, the `seconds` including all retries, and the `reply` or an
`error`.
"""
import sys
from pathlib import Path

import installers
from failures.libraries.programs import VERSIONS, build_go
from packages import provide

HERE = Path(__file__).absolute().parent


def install() -> dict[str, list[str]]:
    """Returns the command of each program, by the name and version of its library."""
    provide({"node": "nodejs", "npm": "npm", "go": "golang-go"})
    packages = installers.provide_python_package(f"redis=={VERSIONS['redis-py']}")
    modules = installers.provide_npm_packages([f"ioredis@{VERSIONS['ioredis']}"])
    commands = {"redis-py": ["env", f"PYTHONPATH={packages}", sys.executable, str(HERE / "relay.py")],
                "ioredis": ["env", f"NODE_PATH={modules}", "node", str(HERE / "relay.js")],
                "go-redis": [build_go(HERE / "relay.go")]}
    return {f"{name} {VERSIONS[name]}": command for name, command in commands.items()}
