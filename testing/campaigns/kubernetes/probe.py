"""A container's HTTP probe, with its period, timeout and thresholds."""

import time

from network import with_port
from support import Json, request


class Probe:
    def __init__(self, container: Json, kind: str, ip: str) -> None:
        self._spec: Json = container.get(kind, {})
        self._ip = ip
        self._ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        self._due = time.monotonic() + self._spec.get("initialDelaySeconds", 0)
        self._successes = self._failures = 0
        # None until a threshold is first reached. A probe that the container does not have always passes.
        self.passes: bool | None = None if self._spec else True

    def poll(self) -> bool | None:
        """Runs the probe if it is due, and returns its state."""
        if not self._spec or time.monotonic() < self._due:
            return self.passes
        self._due = time.monotonic() + self._spec["periodSeconds"]
        get = self._spec["httpGet"]
        address = with_port(self._ip, self._ports.get(get["port"], get["port"]))
        status, _ = request(address, get["path"], timeout=self._spec["timeoutSeconds"])
        self._successes, self._failures = (self._successes + 1, 0) if 200 <= status < 400 else (0, self._failures + 1)
        if self._successes >= self._spec["successThreshold"]:
            self.passes = True
        elif self._failures >= self._spec["failureThreshold"]:
            self.passes = False
        return self.passes
