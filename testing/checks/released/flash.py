"""Flash images of releases. Each folder of `VERSION/flash` has those of one fleet, and `contents` with their data."""

import json
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import count
from pathlib import Path

from members import BOARDS, GATEWAY, Contents, FleetMember, free_addresses

# Enough writes for each board to switch banks several times.
ROUNDS = 40
STARTS = 3
# Boards write the keys of their peers within this time, and `write` verifies that they have.
SAVE_S = 1


@contextmanager
def started(programs: Path, folder: Path, names: list[str]) -> Iterator[list[FleetMember]]:
    """Starts some members of a fleet, and cuts their power at the end."""
    addresses = free_addresses([*BOARDS, GATEWAY])
    with ExitStack() as stack:
        yield [stack.enter_context(FleetMember(programs, folder, name, addresses)) for name in names]


def use(contents: Contents, fleet: list[FleetMember]) -> None:
    for _ in range(ROUNDS):
        for node in fleet:
            contents.write(node)
        contents.wait_for(fleet, "during the writes")


def fill(contents: Contents, fleet: list[FleetMember]) -> None:
    """Creates keys until the flash has no space for more, and then lengthens values, which uses its margin."""
    for number in count():
        key = f"b1/valve{number:012}"
        if fleet[0].ask({"type": "write", "key": key, "value": "open"}):
            break
        contents.data["map"][key] = "open"
    for key in contents.keys_of(fleet[0]):
        if not fleet[0].ask({"type": "write", "key": key, "value": "closed for repairs"}):
            contents.data["map"][key] = "closed for repairs"


def write(folder: Path, programs: Path) -> None:
    for name, load, starts in [("used", use, STARTS), ("full", fill, 1)]:
        images, contents = folder / name, Contents()
        images.mkdir(parents=True)
        for _ in range(starts):
            with started(programs, images, [*BOARDS, GATEWAY]) as fleet:
                load(contents, fleet)
                contents.wait_for(fleet, "after the writes")
                incarnation = max(board.ask({"type": "show"})["incarnation"] for board in fleet[:-1])
                time.sleep(SAVE_S)
        recorded = {"incarnation": incarnation, "data": contents.data}
        (images / "contents").write_text(json.dumps(recorded, indent=1, ensure_ascii=False) + "\n")
        check(images, programs)


def check(folder: Path, programs: Path) -> None:
    """Each board must have all data by itself. The fleet must then fill a new gateway, and delete and create keys."""
    recorded = json.loads((folder / "contents").read_text())
    contents = Contents(recorded["data"])
    with tempfile.TemporaryDirectory(prefix="released-") as name:
        copy = Path(shutil.copytree(folder, name, dirs_exist_ok=True))
        for board in BOARDS:
            with started(programs, copy, [board]) as [node]:
                contents.wait_for([node], "without its peers")
                if node.ask({"type": "show"})["incarnation"] <= recorded["incarnation"]:
                    raise node.failed("repeats an incarnation, so its peers would drop its datagrams")

        with started(programs, copy, [*BOARDS, GATEWAY]) as fleet:
            contents.wait_for(fleet, "after the fleet has started")
            for key in contents.keys_of(fleet[0])[::2]:
                contents.delete(fleet[0], key)
            contents.wait_for(fleet, "after the deletions")

        with started(programs, copy, [*BOARDS, GATEWAY]) as fleet:
            for node in fleet:
                contents.write(node)
            contents.wait_for(fleet, "after a power cut and new writes")
