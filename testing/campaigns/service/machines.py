"""Machines for tests: network namespaces, and between them a switch that delays what it carries.

The switch is a process of its own, because the kernel may lack `netem`. Cuts are rules of nftables on the machines.
"""
import heapq
import os
import random
import select
import socket
import subprocess
import time

# Packets of all protocols, and the kind of those that this machine sent itself.
ALL, OUTGOING = 0x0003, 4
# Switches off checksums by the device: nobody would compute them on the way. With them, the device cuts no long packets.
PLAIN = """
import array, fcntl, socket, struct
value = array.array("B", struct.pack("II", 0x17, 0))
fcntl.ioctl(socket.socket(), 0x8946, struct.pack("16sP", b"eth0", value.buffer_info()[0]))
"""


def run(*command, **options):
    return subprocess.run([str(part) for part in command], check=True, text=True, **options)


class Machine:
    """A network namespace with one address."""

    def __init__(self, at):
        self.at, self.name, self.address = at, f"n{at}", f"10.0.0.{at + 1}"
        # The namespace lives as long as this process.
        self.holder = subprocess.Popen(["unshare", "--net", "sleep", "3600"])
        while os.readlink(f"/proc/{self.holder.pid}/ns/net") == os.readlink("/proc/self/ns/net"):
            time.sleep(0.01)
        self.port = f"port{at}"
        run("ip", "link", "add", self.port, "type", "veth", "peer", "name", "eth0", "netns", self.holder.pid)
        run("ip", "link", "set", self.port, "up")
        self.inside("ip", "link", "set", "lo", "up")
        self.inside("ip", "addr", "add", f"{self.address}/24", "dev", "eth0")
        self.inside("ip", "link", "set", "eth0", "up")
        self.inside("python3", "-c", PLAIN)

    def entered(self, *command):
        """A command that runs on this machine."""
        return ["nsenter", "-t", str(self.holder.pid), "-n", *map(str, command)]

    def inside(self, *command, **options):
        return run(*self.entered(*command), **options)

    def drop(self, *rules):
        """Drops packets of other nodes that come in and fit a rule. Without rules it takes all again."""
        lines = "\n".join(f"        udp dport 7117 {rule} drop" for rule in rules)
        self.inside("nft", "-f", "-", input=f"""
table inet faults
delete table inet faults
table inet faults {{
    chain input {{
        type filter hook input priority 0
{lines}
    }}
}}
""")

    def end(self):
        self.holder.terminate()
        self.holder.wait()


class Switch:
    """Connects machines. Each packet takes between `least` and `most` milliseconds, so packets overtake each other."""

    def __init__(self, machines, least, most):
        self.process = os.fork()
        if self.process == 0:
            try:
                carry([machine.port for machine in machines], least / 1000, most / 1000)
            finally:
                os._exit(1)

    def end(self):
        os.kill(self.process, 9)
        os.waitpid(self.process, 0)


def carry(names, least, most):
    """Carries packets between the ports for ever."""
    ports = []
    for name in names:
        port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL))
        port.bind((name, ALL))
        port.setblocking(False)
        ports.append(port)
    known, waiting, count = {}, [], 0
    while True:
        patience = max(0, waiting[0][0] - time.monotonic()) if waiting else None
        for port in select.select(ports, [], [], patience)[0]:
            packet, source = port.recvfrom(65536)
            if source[2] == OUTGOING:
                continue
            known[packet[6:12]] = port
            count += 1
            heapq.heappush(waiting, (time.monotonic() + random.uniform(least, most), count, port, packet))
        while waiting and waiting[0][0] <= time.monotonic():
            _, _, source, packet = heapq.heappop(waiting)
            to = known.get(packet[:6])
            for port in [to] if to else [port for port in ports if port is not source]:
                try:
                    port.send(packet)
                except OSError:
                    # The queue is full, or the machine has gone. A network loses packets.
                    pass
