"""Installs what Debian does not have below the build directory: servers from conda-forge, and PyPI and npm packages."""
import os
import shutil
import subprocess
import sys

from processes import Trouble

# Marks a package of conda-forge in a server's `programs`.
CONDA_FORGE = "conda-forge::"
CONDA_VERSIONS = {"kvrocks": "2.14.0", "valkey-server": "9.1.0"}
ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
DIRECTORY = os.path.join(os.environ.get("CARGO_TARGET_DIR") or os.path.join(ROOT, "target"), "bench")


def run(command: list[str]) -> None:
    print(f"bench: {' '.join(command)}", file=sys.stderr)
    ended = subprocess.run(command, stdout=subprocess.DEVNULL, check=False)
    if ended.returncode:
        raise Trouble(f"{' '.join(command)} failed with exit code {ended.returncode}")


def provide_from_conda_forge(wanted: dict[str, str]) -> None:
    """Puts these programs on the PATH. `wanted` maps each program to its package."""
    for program, package in wanted.items():
        name = package.removeprefix(CONDA_FORGE)
        prefix = os.path.join(DIRECTORY, name)
        os.environ["PATH"] += os.pathsep + os.path.join(prefix, "bin")
        if shutil.which(program):
            continue
        if not shutil.which("micromamba"):
            raise Trouble(f"{program} is missing. Put it on the PATH, or install micromamba so that it can be fetched from "
                          "conda-forge, or leave it out with --without valkey,kvrocks.")
        run(["micromamba", "create", "--yes", "--prefix", prefix, "--channel", "conda-forge", f"{name}={CONDA_VERSIONS[name]}"])


def provide_npm_packages(packages: list[str]) -> str:
    """Installs these packages, each with its version, and returns their `node_modules` directory."""
    prefix = os.path.join(DIRECTORY, "-".join(packages))
    stamp = os.path.join(prefix, "installed")
    if not os.path.exists(stamp):
        run(["npm", "install", "--no-fund", "--no-audit", "--prefix", prefix, *packages])
        open(stamp, "w").close()
    return os.path.join(prefix, "node_modules")


def provide_python_package(requirement: str) -> str:
    """Makes exactly this version of a PyPI package importable, and returns its directory."""
    directory = os.path.join(DIRECTORY, f"python-{sys.version_info.major}.{sys.version_info.minor}-{requirement}")
    stamp = os.path.join(directory, "installed")
    if not os.path.exists(stamp):
        run([sys.executable, "-m", "pip", "install", "--disable-pip-version-check", "--upgrade", "--target", directory,
             requirement])
        open(stamp, "w").close()
    if directory not in sys.path:
        sys.path.insert(0, directory)
    return directory
