"""Where and with what it was measured."""
import glob, hashlib, os, platform, re, subprocess

from processes import Trouble

PROFILES = ("dist", "tune", "dev-release", "release", "debug")


def facts(options, programs):
    # The facts are saved for all later runs, so they must not lack the disk.
    if options.directory and not os.path.isdir(options.directory):
        raise Trouble(f"--directory: {options.directory} is not a directory; create it first")
    return {
        "program": program(options.binary),
        "date": said("date", "-u", "+%Y-%m-%d"),
        "commit": commit(),
        "processor": f"{os.cpu_count()} x {processor()}",
        "memory": f"{os.sysconf('SC_PHYS_PAGES') * os.sysconf('SC_PAGE_SIZE') / 2**30:.0f} GiB",
        "system": f"{system()}, Linux {platform.release()}",
        "disk": disk(options.directory or "/tmp"),
        "peers": ", ".join(filter(None, map(version, sorted(programs)))) or "none",
        "rounds": f"{options.rounds} of {options.seconds:g} s, medians",
    }


def disk(directory: str) -> str:
    """Returns the device and its file system. For ext4 it says whether there is a journal, which changes the cost of a sync."""
    device, kind = said("df", "--output=source,fstype", directory).split()[-2:]
    if kind != "ext4":
        return f"{device} {kind}"
    # The kernel names a journal after its own name of the device, such as dm-0-8.
    number = os.stat(directory).st_dev
    name = os.path.basename(os.path.realpath(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}"))
    has_journal = bool(glob.glob(f"/proc/fs/jbd2/{name}-*"))
    return f"{device} ext4 {'with' if has_journal else 'without'} a journal"


def program(binary: str) -> str:
    """Returns the version and the Cargo profile. The profile is the name of the directory, or the end of the file's name."""
    path = os.path.realpath(binary)
    profile = next((name for name in PROFILES if os.path.dirname(path).endswith(f"/{name}") or path.endswith(f"-{name}")), "unknown")
    return f"{said(path, '--version')}, build profile {profile}"


def fingerprint(path):
    """Figures are of one binary: this names it."""
    with open(path, "rb") as binary:
        return hashlib.sha256(binary.read()).hexdigest()[:10]


def commit():
    changed = "" if not said("git", "status", "--porcelain", "--untracked-files=no") else " and changes"
    return said("git", "rev-parse", "--short", "HEAD") + changed


def version(program):
    found = re.search(r"v=(\S+)|[Vv]ersion:? (\S+)", said(program, "--version"))
    return f"{program} {found[1] or found[2]}" if found else None


def processor():
    with open("/proc/cpuinfo") as lines:
        names = [line.split(":", 1)[1].strip() for line in lines if line.startswith(("model name", "Model"))]
    return names[0] if names else platform.machine()


def system():
    try:
        return platform.freedesktop_os_release()["PRETTY_NAME"]
    except OSError:
        return platform.system()


def said(*command):
    try:
        return subprocess.run(command, capture_output=True, text=True, cwd=os.path.dirname(__file__)).stdout.strip()
    except OSError:
        return ""
