"""The real etcd, API server, controller manager and scheduler. Only etcd and the API server listen, on loopback."""

import json
import secrets
import subprocess
from pathlib import Path

from api import HOST, PORT, Api
from network import GATEWAY, SERVICE_RANGE
from support import run, wait_until

NAMESPACE = "shop"
CONTROLLERS = """
deployment replicaset statefulset endpointslice disruption garbagecollector serviceaccount persistentvolume-binder
pvc-protection pv-protection
""".split()
ETCD, ETCD_PEERS = "http://127.0.0.1:2379", "http://127.0.0.1:2380"


class ControlPlane:
    def __init__(self, work: Path) -> None:
        self._work, self._config = work, work / "kubeconfig"
        token, certificate = secrets.token_hex(), work / "certificates/apiserver.crt"
        self._write_config(token, certificate)
        self._start_api_server(token)
        wait_until(self._api_server_problem)
        self.api = Api(certificate, token)
        options = [f"--kubeconfig={self._config}", "--leader-elect=false", "--secure-port=0"]
        plugins = f"--flex-volume-plugin-dir={work}/plugins"
        self._start("kube-controller-manager", *options, plugins, f"--controllers={','.join(CONTROLLERS)}")
        self._start("kube-scheduler", *options)
        self.kubectl("create", "namespace", NAMESPACE)
        levels = [f"pod-security.kubernetes.io/{mode}=restricted" for mode in ["enforce", "warn"]]
        self.kubectl("label", "namespace", NAMESPACE, *levels)

    def kubectl(self, *arguments: object, stdin: str = "") -> str:
        """Fails on a warning too, which is how Pod Security reports a violation in a Pod template."""
        options = [f"--kubeconfig={self._config}", f"--cache-dir={self._work}/cache", "--warnings-as-errors"]
        return run("kubectl", *options, *arguments, stdin=stdin)

    def _write_config(self, token: str, certificate: Path) -> None:
        cluster = {"server": f"https://{HOST}:{PORT}", "certificate-authority": str(certificate)}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        self._config.write_text(json.dumps(config))

    def _start_api_server(self, token: str) -> None:
        # On a tmpfs, etcd does not compete with the nodes for the disk.
        run("mount", "--mkdir", "-t", "tmpfs", "-o", "mode=700", "tmpfs", self._work / "etcd")
        self._start(
            "etcd",
            f"--data-dir={self._work}/etcd",
            f"--listen-client-urls={ETCD}",
            f"--advertise-client-urls={ETCD}",
            f"--listen-peer-urls={ETCD_PEERS}",
            f"--initial-advertise-peer-urls={ETCD_PEERS}",
            f"--initial-cluster=default={ETCD_PEERS}",
        )
        users, key = self._work / "users.csv", self._work / "service-accounts.key"
        users.write_text(f"{token},test,test,system:masters\n")
        run("openssl", "genrsa", "-out", key, 2048)
        self._start(
            "kube-apiserver",
            f"--etcd-servers={ETCD}",
            f"--bind-address={HOST}",
            f"--secure-port={PORT}",
            f"--advertise-address={GATEWAY}",
            f"--cert-dir={self._work}/certificates",
            f"--token-auth-file={users}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
            "--service-account-issuer=test",
            f"--service-cluster-ip-range={SERVICE_RANGE}",
            # This plugin taints new Nodes, and no controller runs here that would remove the taint.
            "--disable-admission-plugins=TaintNodesByCondition",
        )

    def _api_server_problem(self) -> str | None:
        command = ["kubectl", f"--kubeconfig={self._config}", "get", "--raw=/readyz"]
        done = subprocess.run(command, capture_output=True, text=True)
        return f"the API server is not ready: {done.stderr}" if done.returncode else None

    def _start(self, *command: str) -> None:
        with (self._work / "logs" / f"{command[0]}.log").open("w") as log:
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
