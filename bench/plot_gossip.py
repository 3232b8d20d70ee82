"""Turns the table that `moim-sim gossip` prints into an SVG plot.

moim-sim gossip --nodes 30,100,300,600,1000 | python3 bench/plot_gossip.py > docs/internals/gossip.svg
"""

import sys

import plot


def main() -> None:
    table = [[cell.strip() for cell in line.strip().strip("|").split("|")] for line in sys.stdin if line.startswith("|")]
    rows = [dict(zip(table[0], cells, strict=True)) for cells in table[2:]]
    if not rows:
        sys.exit("expected the output of `moim-sim gossip` on standard input")

    def column(name: str) -> list[tuple[str, float]]:
        return [(f"{row['nodes']} nodes", float(row[name].split()[0])) for row in rows]

    groups = [
        ("Mean number of rounds until all nodes have a heartbeat", column("rounds, mean")),
        ("KB/s that one node sends", column("sent by a node")),
    ]
    sys.stdout.write(plot.bars("Gossip by cluster size", groups))


if __name__ == "__main__":
    main()
