"""Tables of what was measured, in Markdown, which reads well on a terminal too."""


def table(heading, rows):
    widths = [max(len(str(row[at])) for row in [heading, *rows]) for at in range(len(heading))]
    def line(cells):
        padded = [str(cell).ljust(width) if at == 0 else str(cell).rjust(width)
                  for at, (cell, width) in enumerate(zip(cells, widths))]
        return "| " + " | ".join(padded) + " |"
    rule = "|" + "|".join("-" * (width + 2) if at == 0 else "-" * (width + 1) + ":"
                          for at, width in enumerate(widths)) + "|"
    return "\n".join([line(heading), rule, *map(line, rows)]) + "\n"


def number(value, digits=1):
    return "–" if value is None else f"{value:,.{digits}f}"


def ratio(upper: str, lower: str) -> str:
    """Divides two cells as `number` has printed them, so that a reader gets the same result."""
    if number(None) in (upper, lower):
        return number(None)
    above, below = (float(cell.replace(",", "")) for cell in (upper, lower))
    return number(above / below if below else None, 2)


def facts(by_name: dict[str, str]) -> str:
    return "".join(f"- {name}: {value}\n" for name, value in by_name.items())
