"""Checks of one running container."""

import json
import socket
from pathlib import Path

from container import Container
from control_plane import NAMESPACE
from support import request, require

RECONNECTS_MAX = 3


def require_confined(container: Container) -> None:
    """The kernel must report a user other than root, no capabilities, and a read-only root file system."""
    process = Path(f"/proc/{container.pid()}")
    status = dict(line.split(":", 1) for line in (process / "status").read_text().splitlines())
    require("0" not in status["Uid"].split(), "the container runs as root")
    require(int(status["CapEff"], 16) == 0, "the container has capabilities")
    mounts = {fields[1]: fields[3] for fields in map(str.split, (process / "mounts").read_text().splitlines())}
    require("ro" in mounts["/"].split(","), "the root file system is writable")


def require_tokens(address: str) -> None:
    status, _ = request(address, "/keys")
    require(status == 401, f"a request without a token got status {status}")


def require_redis(ip: str, port: int, token: str) -> None:
    with socket.create_connection((ip, port), timeout=15) as connection, connection.makefile("rb") as replies:
        for command in [["AUTH", token], ["SET", "redis", "works"]]:
            words = "".join(f"${len(word)}\r\n{word}\r\n" for word in command)
            connection.sendall(f"*{len(command)}\r\n{words}".encode())
            reply = replies.readline()
            require(reply == b"+OK\r\n", f"Redis {command[0]} at {ip} returned {reply!r}")


def ask_redis(ip: str, port: int, token: str, command: str) -> str:
    """Returns the words of a reply, or an error. A change of primary closes connections, so the client reconnects."""
    for _ in range(RECONNECTS_MAX):
        try:
            with socket.create_connection((ip, port), timeout=15) as connection, connection.makefile() as replies:
                connection.sendall(f"AUTH {token}\r\n{command}\r\nQUIT\r\n".encode())
                words = replies.read().split()
        except OSError as error:
            return str(error)
        if words not in ([], ["+OK"]):
            return " ".join(words).removeprefix("+OK ").removesuffix(" +OK")
    return "the connection was closed"


def require_one_primary(ips: list[str], token: str) -> None:
    grants = [ask_redis(ip, 6379, token, "SET lock held NX") for ip in ips]
    require(grants == ["+OK", "$-1", "$-1"], f"three Pods answered SET NX with {grants}")
    found = {ask_redis(ip, 26379, token, f"SENTINEL GET-MASTER-ADDR-BY-NAME {NAMESPACE}") for ip in ips}
    require(len(found) == 1 and set(min(found).split()) & set(ips), f"the Sentinel ports name {found}")


def membership_problem(address: str, token: str, names: list[str]) -> str | None:
    """Reports if a node's members are not exactly `names`, all reachable."""
    status, body = request(address, "/members", token=token)
    if status != 200:
        return f"/members at {address}: {status} {body}"
    reply = json.loads(body)
    # The service returns an object with the names as keys, and the library a list.
    members = reply["members"] if isinstance(reply, dict) else {member["name"]: member for member in reply}
    found = {name: member["reachable"] for name, member in members.items()}
    return None if found == dict.fromkeys(names, True) else f"{address} has the members {found}, expected {names}"
