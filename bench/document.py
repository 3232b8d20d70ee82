"""Writes results between the markers of a page, and the plots beside it. The tables of each stage are printed only."""
import os, re, textwrap

import alternatives, plot
from processes import Trouble

BEGIN, END = "<!-- figures: begin -->", "<!-- figures: end -->"
ALTERNATIVES = "<!-- alternatives: begin -->", "<!-- alternatives: end -->"
# The page gets these sections only when their benchmark is run with `--document`.
OPTIONAL_SECTIONS = {
    BEGIN: "As data and clusters grow",
    ALTERNATIVES[0]: "Values of 2 KB",
    "<!-- data-types: begin -->": "Hashes and large collections",
    "<!-- consistent: begin -->": "Consistent namespaces beside etcd",
}
# Sweeps whose stages are points of one line, and those whose tests are.
BY_STAGE = {"keys-": "keys", "nodes-": "nodes", "size-": "bytes of a value"}
BY_TEST = {"connections": r"(\w+) C(\d+)", "pipeline": r"(\w+) P(\d+)"}


def write(results, command, directory):
    path = os.path.join(directory, "performance.md")
    with open(path) as page:
        text = page.read()
    if alternatives.STAGE in results.stages():
        table = f"{alternatives.table(results)}\n{method(command, results.machine()['facts'])}"
        text = replaced(text, ALTERNATIVES, table)
    plots = draw(results)
    if plots:
        text = replaced(text, (BEGIN, END), generated(results, command, plots))
    for name, svg in plots.items():
        with open(os.path.join(directory, name), "w") as out:
            out.write(svg)
    with open(path, "w") as out:
        out.write(text)
    return [path, *(os.path.join(directory, name) for name in plots)]


def write_section(path: str, markers: tuple[str, str], content: str) -> None:
    """Replaces the text between the two markers in a page."""
    with open(path) as old:
        written = replaced(old.read(), markers, content)
    with open(path, "w") as new:
        new.write(written)


def replaced(text: str, markers: tuple[str, str], content: str) -> str:
    """Returns the page with new content between the two markers. A missing optional section is appended."""
    if markers[0] in OPTIONAL_SECTIONS and markers[0] not in text:
        text += f"\n## {OPTIONAL_SECTIONS[markers[0]]}\n\n{markers[0]}\n{markers[1]}\n"
    before, begin, rest = text.partition(markers[0])
    _, end, after = rest.partition(markers[1])
    if not begin or not end:
        raise Trouble(f"the page lacks the markers {markers[0]} and {markers[1]}")
    return f"{before}{begin}\n\n{content}\n{end}{after}"


def method(command: str, facts: dict[str, str]) -> str:
    """Returns the paragraph that says how a table was measured. The checkout's commit appears only in the terminal."""
    listed = " ".join(f"{name.capitalize()}: {value}." for name, value in facts.items() if name != "commit")
    return f"Measured with `{command}`.\n{textwrap.fill(listed, 140, break_on_hyphens=False)}\n"


def generated(results, command, plots):
    parts = [method(command, results.machine()["facts"])]
    for name in plots:
        parts += [f"![{name.removesuffix('.svg').replace('-', ' ')}]({name})", ""]
    return "\n".join(parts)


def draw(results):
    plots = {}
    for prefix, what in BY_STAGE.items():
        stages = sorted((int(name.removeprefix(prefix)), name) for name in results.stages() if name.startswith(prefix))
        if len(stages) > 1:
            series = [(f"{test.split()[0]} {subject}",
                       [results.median(name, test, subject, "cpu_us") for _, name in stages])
                      for test in ("GET P1", "SET P1") for subject in results.subjects(stages[0][1], test)]
            plots[f"performance-{prefix}cpu.svg"] = plot.lines(
                f"Server CPU per operation, by {what}", [f"{at:,}" for at, _ in stages], series, "µs")
    for name, pattern in BY_TEST.items():
        if name in results.stages():
            plots[f"performance-{name}-cpu.svg"] = by_test(results, name, pattern)
    return plots


def by_test(results, name, pattern):
    found = [re.fullmatch(pattern, test) for test in results.tests(name)]
    points = sorted({int(test[2]) for test in found})
    tests = {(test[1], int(test[2])): test[0] for test in found}
    series = [(f"{kind} {subject}", [results.median(name, tests.get((kind, at)), subject, "cpu_us") for at in points])
              for kind in dict.fromkeys(test[1] for test in found)
              for subject in results.subjects(name, found[0][0])]
    return plot.lines(f"Server CPU per operation, by {name}", [str(at) for at in points], series, "µs")
