"""Collects scans, and decides whether two replies are equivalent."""

from commands import FAR_FUTURE_S, Command
from resp import Client, Reply

SCAN_PAGES_MAX = 1000
# Replies that Redis returns in no defined order, with the number of elements that belong together.
UNORDERED = b"KEYS HKEYS HVALS SMEMBERS SUNION SINTER SDIFF SPOP SRANDMEMBER HRANDFIELD ZRANDMEMBER"
ITEM_WIDTHS = dict.fromkeys(UNORDERED.split(), 1) | {b"HGETALL": 2}
# The position of the cursor in a scan, and the number of elements that belong together.
SCAN_FORMS = {b"SCAN": (1, 1), b"SSCAN": (2, 1), b"HSCAN": (2, 2), b"ZSCAN": (2, 2)}
# Replies that depend on the clock, with their units per second.
TIME_UNITS = {b"TTL": 1, b"EXPIRETIME": 1, b"PTTL": 1000, b"PEXPIRETIME": 1000}


def items(elements: list[Reply], width: int) -> list[tuple[Reply, ...]]:
    return sorted(tuple(elements[at : at + width]) for at in range(0, len(elements), width))


def without_negative_zero(reply: Reply) -> Reply:
    """A node has no score -0, as docs/reference/redis.md says."""
    if isinstance(reply.content, list):
        return Reply(reply.kind, [without_negative_zero(item) for item in reply.content])
    return Reply(reply.kind, b"0") if reply.content == b"-0" else reply


class Connection(Client):
    def scan(self, command: Command) -> Reply:
        """Returns a whole iteration as one sorted reply. A scan may repeat an item, so duplicates are dropped."""
        command, (cursor_at, width) = list(command), SCAN_FORMS[command[0]]
        found: set[tuple[Reply, ...]] = set()
        for _ in range(SCAN_PAGES_MAX):
            [reply] = self.pipeline([command])
            if reply.kind != "*":
                return reply
            cursor, page = reply.content
            found.update(items(page.content, width))
            if cursor.content == b"0":
                return Reply("*", sorted(found))
            command[cursor_at] = cursor.content
        raise ConnectionError(f"the scan has more than {SCAN_PAGES_MAX} pages")

    def run(self, commands: list[Command]) -> list[Reply]:
        return [self.scan(commands[0])] if commands[0][0] in SCAN_FORMS else self.pipeline(commands)


def is_equivalent(name: bytes, expected: Reply, actual: Reply, queued: list[bytes], elapsed_s: float) -> bool:
    """`queued` names the commands of the transaction. Times may differ by `elapsed_s`, the age of the oldest key."""
    if expected == actual:
        return True
    if expected.kind != actual.kind:
        return False
    if isinstance(expected.content, list) and isinstance(actual.content, list):
        if name == b"EXEC":
            replies = zip(queued, expected.content, actual.content, strict=True)
            is_complete = len(queued) == len(expected.content) == len(actual.content)
            return is_complete and all(is_equivalent(*each, [], elapsed_s) for each in replies)
        if name.startswith(b"Z") and without_negative_zero(expected) == actual:
            return True
        if width := ITEM_WIDTHS.get(name):
            return items(expected.content, width) == items(actual.content, width)
    if expected.kind == ":" and (units := TIME_UNITS.get(name)):
        one, other = int(expected.content), int(actual.content)
        was_absolute = name.endswith(b"EXPIRETIME") and one >= FAR_FUTURE_S * units
        # Each server rounds once.
        return min(one, other) >= 0 and not was_absolute and abs(one - other) <= elapsed_s * units + 2
    return False
