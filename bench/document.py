"""Writes results between the markers of a page."""
import textwrap

from processes import Trouble


def write_section(path: str, markers: tuple[str, str], content: str) -> None:
    """Replaces the text between the two markers in a page."""
    with open(path) as old:
        written = replaced(old.read(), markers, content)
    with open(path, "w") as new:
        new.write(written)


def replaced(text: str, markers: tuple[str, str], content: str) -> str:
    """Returns the page with new content between the two markers."""
    before, begin, rest = text.partition(markers[0])
    _, end, after = rest.partition(markers[1])
    if not begin or not end:
        raise Trouble(f"the page lacks the markers {markers[0]} and {markers[1]}")
    return f"{before}{begin}\n\n{content}\n{end}{after}"


def method(command: str, facts: dict[str, str]) -> str:
    """Returns the paragraph that says how a table was measured. The checkout's commit appears only in the terminal."""
    listed = " ".join(f"{name.capitalize()}: {value}." for name, value in facts.items() if name != "commit")
    return f"Measured with `{command}`.\n{textwrap.fill(listed, 140, break_on_hyphens=False)}\n"
