"""One listing of the small database, with KEYS or with the pages of a SCAN."""
import dataclasses
from typing import Any

from .history import Command, Request

PAGE_KEYS = 40
# A scan with more pages than this does not end.
PAGES_MAX = 1000


@dataclasses.dataclass
class Listing:
    request: Request
    uses_scan: bool
    cursor: str = "0"
    pages: int = 0
    keys: set[str] = dataclasses.field(default_factory=set)

    def command(self) -> Command:
        return ["SCAN", self.cursor, "COUNT", str(PAGE_KEYS)] if self.uses_scan else ["KEYS", "*"]

    def add_page(self, reply: Any) -> None:
        cursor, keys = reply if self.uses_scan else (0, reply)
        self.cursor = str(cursor)
        self.pages += 1
        self.keys.update(keys)

    def is_complete(self) -> bool:
        return self.pages > 0 and self.cursor == "0"
