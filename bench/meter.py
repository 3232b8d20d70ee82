"""What servers use: CPU time, resident memory, disk."""
import os
import time

from servers import Server

HERTZ = os.sysconf("SC_CLK_TCK")
PAGE = os.sysconf("SC_PAGE_SIZE")
# A store is quiet when it has used less than this part of a core for one interval.
QUIET_PART, QUIET_INTERVAL_S, QUIET_INTERVALS_MAX = 0.2, 0.05, 100
# The owners of a group finish its last vote within this time after the write.
LAST_VOTE_S = 0.25


def cpu_s(server: Server) -> float:
    """Reads the CPU clocks of the store's processes, which are finer than the ticks in /proc."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in server.pids())


def await_quiet(server: Server) -> None:
    for _ in range(QUIET_INTERVALS_MAX):
        before = cpu_s(server)
        time.sleep(QUIET_INTERVAL_S)
        if cpu_s(server) - before < QUIET_PART * QUIET_INTERVAL_S:
            return


def cpu_us(pids):
    """User and system time of these processes so far, in microseconds, children that have ended included."""
    user = system = 0
    for pid in pids:
        with open(f"/proc/{pid}/stat") as stat:
            fields = stat.read().rsplit(")", 1)[1].split()
        user += int(fields[11]) + int(fields[13])
        system += int(fields[12]) + int(fields[14])
    return user * 1e6 / HERTZ, system * 1e6 / HERTZ


def resident_bytes(pids):
    total = 0
    for pid in pids:
        with open(f"/proc/{pid}/statm") as statm:
            total += int(statm.read().split()[1]) * PAGE
    return total


def transferred_bytes(pids: list[int]) -> tuple[int, int]:
    """What these processes have read from disks so far, and sent to them, as the kernel counts it: in whole blocks."""
    read = written = 0
    for pid in pids:
        with open(f"/proc/{pid}/io") as lines:
            counters = dict(line.split(":") for line in lines)
        read += int(counters["read_bytes"])
        written += int(counters["write_bytes"])
    return read, written


def disk_bytes(directory):
    """What the files below occupy. Room reserved beyond a file's end and holes in it do not count, nor does what is
    removed meanwhile."""
    total = 0
    for path, _, names in os.walk(directory):
        for name in names:
            try:
                file = os.lstat(os.path.join(path, name))
                total += min(file.st_size, file.st_blocks * 512)
            except FileNotFoundError:
                pass
    return total
