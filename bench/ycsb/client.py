"""Installs YCSB, and controls the Java program that runs its workloads."""
import contextlib
import dataclasses
import json
import math
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import maven
from processes import Trouble

YCSB, JEDIS, DRIVER = "0.17.0", "7.5.3", "4.19.4"
VERSIONS = f"YCSB {YCSB}, Jedis {JEDIS} and Cassandra's Java driver {DRIVER}"
ARTIFACTS = [f"site.ycsb:core:{YCSB}", f"org.apache.cassandra:java-driver-core:{DRIVER}", f"redis.clients:jedis:{JEDIS}",
             "org.slf4j:slf4j-nop:2.0.17", "org.slf4j:slf4j-api:2.0.17", "org.hdrhistogram:HdrHistogram:2.1.12"]
THREADS = 48
FIELDS = 10
# The shares of reads, of updates, and of reads that are followed by an update.
WORKLOADS = {"A": (0.5, 0.5, 0.0), "B": (0.95, 0.05, 0.0), "C": (1.0, 0.0, 0.0), "F": (0.5, 0.0, 0.5)}


@dataclasses.dataclass(frozen=True)
class Data:
    table: str
    records: int
    field_bytes: int

    @staticmethod
    def of_size(table: str, size_bytes: int, field_bytes: int) -> Data:
        return Data(table, math.ceil(size_bytes / FIELDS / field_bytes), field_bytes)


class Client:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def phase(self, data: Data, **more: float) -> dict[str, float]:
        assert self.process.stdin and self.process.stdout
        properties = {"table": data.table, "recordcount": data.records, "fieldcount": FIELDS, "operationcount": 0,
                      "fieldlength": data.field_bytes, "requestdistribution": "zipfian", **more}
        print(*(f"{name}={value}" for name, value in properties.items()), file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        if not line:
            raise Trouble(f"the YCSB client exited with code {self.process.wait()}; see its error above")
        return json.loads(line)

    def load(self, data: Data) -> None:
        loaded = self.phase(data)["succeeded"]
        if loaded != data.records:
            raise Trouble(f"only {loaded:,} of {data.records:,} records were loaded; see the error above")

    def run(self, data: Data, workload: str, seconds: float) -> dict[str, float]:
        reads, updates, both = WORKLOADS[workload]
        counts = self.phase(data, seconds=seconds, readproportion=reads, updateproportion=updates,
                            readmodifywriteproportion=both)
        if not counts["succeeded"]:
            raise Trouble(f"no operation of workload {workload} succeeded in {seconds:g} s")
        return counts


def install() -> str:
    """Returns the class path."""
    return maven.compile_sources(sorted(Path(__file__).parent.glob("*.java")), maven.provide_jars("ycsb", ARTIFACTS))


@contextlib.contextmanager
def connect(binding: str, addresses: list[str]) -> Iterator[Client]:
    # The optimising compiler would compete with the servers for most of a run.
    command = ["java", "-Xms256m", "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "Phases", binding,
               str(THREADS), *addresses]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
                          env={**os.environ, "CLASSPATH": install()}) as process:
        try:
            yield Client(process)
        finally:
            process.kill()
