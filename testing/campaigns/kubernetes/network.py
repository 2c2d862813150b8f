"""A bridge with one network namespace per Pod. It has no route to anything else."""

import itertools
import os

from support import run

# run.py sets this variable for --ipv6. The bridge then has no IPv4 addresses.
IS_IPV6 = bool(os.environ.get("IPV6"))
GATEWAY, SERVICE_RANGE = ("fd00:244::1", "fd00:96::/112") if IS_IPV6 else ("10.244.0.1", "10.96.0.0/24")
SUBNET = "/64 nodad" if IS_IPV6 else "/16"
_numbers = itertools.count(2)


def with_port(ip: str, port: int) -> str:
    return f"[{ip}]:{port}" if IS_IPV6 else f"{ip}:{port}"


def create_bridge() -> None:
    # The campaign has its own mount namespace, so the names of its network namespaces disappear with it.
    run("mkdir", "-p", "/run/netns")
    run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
    commands = ["link set lo up", "link add pods address 02:00:00:00:00:01 type bridge", "link set pods up"]
    run("ip", "-batch", "-", stdin="\n".join([*commands, f"address add {GATEWAY}{SUBNET} dev pods"]))


class Sandbox:
    """A network namespace with an address that is never reused."""

    def __init__(self) -> None:
        number = next(_numbers)
        self.name = f"kube-{number}"
        self.ip = f"fd00:244::{number:x}" if IS_IPV6 else f"10.244.{number // 256}.{number % 256}"
        run("ip", "netns", "add", self.name)
        run("ip", "link", "add", self.name, "up", "master", "pods", "type", "veth", "peer", "eth0", "netns", self.name)
        commands = ["link set lo up", f"address add {self.ip}{SUBNET} dev eth0", "link set eth0 up"]
        run("ip", "-n", self.name, "-batch", "-", stdin="\n".join(commands))

    def remove(self) -> None:
        run("ip", "netns", "delete", self.name)
