#!/usr/bin/env python3
"""Tests the files in deploy/ with a real Kubernetes control plane, while clients write and wait for a majority.

    cargo build -p rumormill-net -p rumormill-cluster --bin rumormill-net --example graceful
    testing/campaigns/kubernetes/run.py [compose] [statefulset] [deployment]

Needs root, and these programs in PATH:

    apt-get install buildah iproute2 openssl procps
    micromamba create -p DIR -c conda-forge kubernetes-server kubernetes-client etcd docker-compose

Everything runs in private network, mount and process namespaces, and ends with the campaign.
README.md in this folder lists what is real and what is imitated.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import traceback
from pathlib import Path

import compose
import image
import scenarios
from control_plane import ControlPlane
from dns import Dns
from endpoints import Endpoints
from kubelet import Kubelet
from network import create_bridge
from pod_spec import translate
from support import ROOT, Failure
from workload import Cluster

PARTS = ["compose", "statefulset", "deployment"]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("parts", nargs="*", default=PARTS, help="all by default")
    parser.add_argument("--programs", type=Path, default=ROOT / "target/debug", help="default: target/debug")
    parser.add_argument("--deploy", type=Path, default=ROOT / "deploy", help="an edited copy of deploy/ to test")
    parser.add_argument("--dns-cache", type=int, default=30, metavar="SECONDS", help="default: 30, as in CoreDNS")
    parser.add_argument("--ipv6", action="store_true", help="an IPv6-only cluster; skips compose")
    parser.add_argument(
        "--redis-primary", action="store_true", help="the StatefulSet with its overlay, and Redis writers"
    )
    parser.add_argument("--logs", type=Path, help="where to keep the logs; default: a temporary directory")
    options = parser.parse_args()
    if unknown := set(options.parts) - set(PARTS):
        parser.error(f"unknown parts {sorted(unknown)}. Allowed: {', '.join(PARTS)}")
    return options


def campaign(options: argparse.Namespace, work: Path) -> None:
    deploy = work / "deploy"
    shutil.copytree(options.deploy, deploy, ignore=shutil.ignore_patterns("secrets"))
    # The only change to the manifests, so that the campaign sees evictions without waiting for five minutes each.
    for manifest in deploy.glob("*/*.yaml"):
        manifest.write_text(re.sub(r"(RUMORMILL_FORGET_AFTER\s+value:) \S+", r"\1 60s", manifest.read_text()))
    create_bridge()
    dns = Dns(options.dns_cache)
    service = image.build(deploy / "Containerfile", options.programs / "rumormill-net", work)
    if "compose" in options.parts and not options.ipv6:
        compose.check(deploy, service, dns, work)
    if options.parts == ["compose"]:
        return
    example = image.build(deploy / "embedded/Containerfile", options.programs / "examples/graceful", work)
    images = {"localhost/rumormill:dev": service, "localhost/notes:dev": example}
    control_plane = ControlPlane(work)
    api = control_plane.api
    print(f"Kubernetes {api.call('GET', '/version')['gitVersion']}; DNS answers are cached for {options.dns_cache} s")
    cluster = Cluster(control_plane, Kubelet(api, lambda pod: translate(api, pod, images, work), work), Endpoints(api))
    dns.lookup = cluster.endpoints.lookup
    if "statefulset" in options.parts:
        scenarios.statefulset(cluster, deploy, options.redis_primary)
    if "deployment" in options.parts:
        scenarios.deployment(cluster, deploy)


def abort(failure: threading.ExceptHookArgs) -> None:
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def isolate(options: argparse.Namespace) -> int:
    """Runs this script again as process 1 of new namespaces, and removes its files afterwards."""
    logs = (options.logs or Path(tempfile.mkdtemp(prefix="rumormill-kubernetes-logs-"))).resolve()
    logs.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="rumormill-kubernetes-") as work:
        Path(work, "logs").symlink_to(logs)
        # No program may pick up the user's Kubernetes, Docker or proxy settings.
        env = {"PATH": os.environ["PATH"], "HOME": work, "DOCKER_HOST": f"unix://{work}/no-engine", "WORK": work}
        env["IPV6"] = "1" if options.ipv6 else ""
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        code = subprocess.run([*unshare, sys.executable, "-uB", *sys.argv], env=env).returncode
    print(f"{'FAILED' if code else 'passed'}; the logs are in {logs}")
    return code


def main() -> int:
    options = parse_options()
    if os.getpid() != 1 or "WORK" not in os.environ:
        return isolate(options)
    threading.excepthook = abort
    os.umask(0o022)
    try:
        campaign(options, Path(os.environ["WORK"]))
    except Failure as failure:
        print(failure, file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
