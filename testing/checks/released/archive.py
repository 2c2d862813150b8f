"""Faults in a cluster whose keys are in an archive, the row in which 0.1.1 merged the data of departed members."""

import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path

import data
from members import free_addresses
from nodes import Service

# Instance N has written N to the key of/iN. The directory also has a deletion and an overwrite.
STORED: dict[str, int | str | None] = {f"of/i{number}": number for number in range(data.INSTANCES)}
STORED |= {"of/i1": None, "of/i2": "overwritten"}


def wait_for(node: Service, keys: dict[str, int | str | None]) -> None:
    for key, value in keys.items():
        expected = {"code": data.KEY_NOT_FOUND} if value is None else {"value": value}
        data.wait_for(node, {"type": "kv_read", "key": key}, expected)
    data.wait_for(node, {"type": "counter_read", "counter": "starts"}, {"value": data.INSTANCES})


def check(folder: Path, programs: Path) -> None:
    """Both sides of a partition delete archived keys, and one crashes. No key may return, and no other may be lost."""
    with ExitStack() as stack:
        copy = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))) / "data"
        shutil.copytree(folder, copy)

        def start(name: str, seed: Service | None = None) -> Service:
            """Each start has a new address, so a node without a seed reaches no one, and no one reaches it."""
            join = [f"--join={seed.name}@{seed.address}"] if seed else []
            address = free_addresses([name])[name]
            return stack.enter_context(Service(programs / "rumormill-net", copy, name, address, join))

        data.moved(copy, ["n1"])
        one = start("n1")
        two = start("n2", one)
        wait_for(two, STORED)
        # An acknowledged write shows that everything before it is on the disk.
        data.do(two, type="write", key="joined", value=1)
        wait_for(one, {"joined": 1})

        one.kill()
        two.kill()
        one, two = start("n1"), start("n2")
        data.do(one, type="kv_delete", key="of/i3")
        data.do(two, type="kv_delete", key="of/i4")
        data.do(two, type="write", key="of/i5", value="replaced")
        wait_for(one, STORED | {"of/i3": None})
        wait_for(two, STORED | {"of/i4": None, "of/i5": "replaced"})

        two.kill()
        two = start("n2", one)
        merged = STORED | {"of/i3": None, "of/i4": None, "of/i5": "replaced"}
        for node in [one, two]:
            wait_for(node, merged)

        # The archive is read from the disk once more, and reaches a member that has never seen the deletions.
        one.kill()
        for node in [start("n1", two), start("n3", two), two]:
            wait_for(node, merged)
