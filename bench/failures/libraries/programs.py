"""Installs the libraries, and builds the client programs."""
import shutil
import sys
from pathlib import Path

import installers
import maven
from packages import provide

from failures import redis_clients

HERE = Path(__file__).absolute().parent
VERSIONS = {"ioredis": "6.2.0", "node-redis": "6.4.0", "go-redis": "9.24.1", "Jedis": "8.0.2", "Lettuce": "7.9.0",
            "redis-py": redis_clients.VERSION}
CLIENTS = [f"{library}/{mode}" for library in VERSIONS for mode in ("plain", "Sentinel", "cluster")]


def build_go(source: Path) -> str:
    home = Path(installers.DIRECTORY, f"go-redis-{VERSIONS['go-redis']}-{maven.digest(source.read_text())}").absolute()
    if not (home / "clients").exists():
        home.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, home)
        (home / "go.mod").write_text("module clients\n")
        installers.run(["go", "-C", str(home), "get", f"github.com/redis/go-redis/v9@v{VERSIONS['go-redis']}"])
        installers.run(["go", "-C", str(home), "build", "-buildvcs=false"])
    return str(home / "clients")


def install() -> dict[str, list[str]]:
    """Returns the command of each language's program."""
    provide({"haproxy": "haproxy", "node": "nodejs", "npm": "npm", "go": "golang-go", **maven.PROGRAMS})
    packages = installers.provide_python_package(f"redis=={VERSIONS['redis-py']}")
    modules = installers.provide_npm_packages([f"ioredis@{VERSIONS['ioredis']}", f"redis@{VERSIONS['node-redis']}"])
    jars = maven.provide_jars("libraries", [f"redis.clients:jedis:{VERSIONS['Jedis']}",
                                            f"io.lettuce:lettuce-core:{VERSIONS['Lettuce']}.RELEASE"])
    classes = maven.compile_sources([HERE / "Clients.java"], jars)
    return {"java": ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classes, "Clients"],
            "node": ["env", f"NODE_PATH={modules}", "node", str(HERE / "clients.js")],
            "python": ["env", f"PYTHONPATH={packages}", sys.executable, str(HERE / "python_clients.py")],
            "go": [build_go(HERE / "clients.go")]}
