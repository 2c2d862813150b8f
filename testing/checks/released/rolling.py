"""Rolling upgrades of a fleet, and of services and library nodes with default options. All running members write."""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from members import BOARDS, GATEWAY, Contents, FleetMember, LibraryMember, Member, ServiceMember, free_addresses

NAMES = ["n1", "n2", "n3"]
# The writes of each running member between two steps of an upgrade.
WRITES_PER_STEP = 3
Kind = type[ServiceMember] | type[LibraryMember]


class Cluster:
    """The running members, and what they must store."""

    def __init__(self, launch: Callable[[str, Path], Member]):
        self.launch = launch
        self.members: dict[str, Member] = {}
        self.contents = Contents()

    def start(self, name: str, programs: Path) -> None:
        self.members[name] = self.launch(name, programs)

    def kill(self, name: str) -> None:
        self.members.pop(name).kill()

    def write(self) -> None:
        for _ in range(WRITES_PER_STEP):
            for member in self.members.values():
                self.contents.write(member)

    def compare(self, when: str) -> None:
        self.contents.wait_for(self.members.values(), when)

    def replace(self, name: str, programs: Path, has_disk: bool) -> None:
        """Kills a member and starts it again. With a disk, it dies with writes that its peers are still missing."""
        self.write()
        if not has_disk:
            self.compare(f"before {name} is killed")
        self.kill(name)
        self.write()
        self.start(name, programs)
        self.write()
        self.compare(f"after {name} was replaced with {programs}")


def check_fleet(ours: Path, theirs: Path, is_gateway_first: bool) -> None:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-")))
        names = [GATEWAY, *BOARDS] if is_gateway_first else [*BOARDS, GATEWAY]
        addresses = free_addresses(names)
        fleet = Cluster(lambda name, programs: stack.enter_context(FleetMember(programs, folder, name, addresses)))
        for name in names:
            fleet.start(name, theirs)

        for name in names:
            fleet.replace(name, ours, has_disk=name != GATEWAY)
        fleet.replace("b1", theirs, has_disk=True)


@contextmanager
def cluster_of(kind: Kind, has_disks: bool) -> Iterator[Cluster]:
    """A cluster without members. The first one founds it, and each later one joins all that have ever started."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="released-"))) if has_disks else None
        addresses: dict[str, str] = {}

        def launch(name: str, programs: Path) -> Member:
            addresses.setdefault(name, free_addresses([name])[name])
            return stack.enter_context(kind(programs, folder, name, addresses))

        yield Cluster(launch)


def roll(kind: Kind, ours: Path, theirs: Path, has_disks: bool) -> None:
    """Each released member also restarts beside upgraded ones."""
    with cluster_of(kind, has_disks) as cluster:
        for name in NAMES:
            cluster.start(name, theirs)
        for name, programs in [("n1", ours), ("n2", theirs), ("n2", ours), ("n3", theirs), ("n3", ours)]:
            cluster.replace(name, programs, has_disks)


def check_with_disks(kind: Kind, ours: Path, theirs: Path) -> None:
    roll(kind, ours, theirs, has_disks=True)


def check_diskless(kind: Kind, ours: Path, theirs: Path) -> None:
    roll(kind, ours, theirs, has_disks=False)


def check_new(kind: Kind, ours: Path, theirs: Path) -> None:
    """Members of both versions start together."""
    for versions in [[theirs, ours, theirs], [ours, theirs, theirs], [theirs, theirs, ours]]:
        with cluster_of(kind, has_disks=False) as cluster:
            for name, programs in zip(NAMES, versions, strict=True):
                cluster.start(name, programs)
            cluster.write()
            cluster.compare("in a new cluster")


def check_all_restart(kind: Kind, ours: Path, theirs: Path) -> None:
    """In the middle of an upgrade, all members lose their memory at the same time."""
    with cluster_of(kind, has_disks=False) as cluster:
        for name in NAMES:
            cluster.start(name, theirs)
        cluster.replace("n2", ours, has_disk=False)

        for name in NAMES:
            cluster.kill(name)
        cluster.contents = Contents()
        for name, programs in zip(NAMES, [theirs, ours, theirs], strict=True):
            cluster.start(name, programs)
        cluster.replace("n1", ours, has_disk=False)


CLUSTER_CHECKS = {
    "with disks": check_with_disks,
    "diskless": check_diskless,
    "new": check_new,
    "all restart without disks": check_all_restart,
}
