"""A pod's life: its init containers in turn, and then its one container.

The file `exits` gets a line for each container that ends, with its name and exit code.
"""

from __future__ import annotations

import itertools
import ssl
import subprocess
import time
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from pathlib import Path

import volumes
from api_server import PORT, Object, call
from containers import GATEWAY, Container, Mount, connect, ip, send_signal

# As in most clusters, each pod gets a new address, and the old address stops answering.
ADDRESS_NUMBERS = itertools.count(10)
# The pause before a container that has ended starts again. The kubelet's first pause is as long.
BACK_OFF_SECONDS = 10
PROBES = ("startupProbe", "livenessProbe", "readinessProbe")
# The kubelet's probes verify no certificate.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname = False
PROBE_TLS.verify_mode = ssl.CERT_NONE


def path_of(pod: Object) -> str:
    return "namespaces/{namespace}/pods/{name}".format(**pod["metadata"])


class Pod:
    def __init__(self, pod: Object) -> None:
        self.pod = pod
        spec = pod["spec"]
        self.folders = {volume["name"]: volumes.prepare(pod, volume) for volume in spec["volumes"]}
        self.address = connect(next(ADDRESS_NUMBERS))
        # The containers that have not finished. The first in the list is the running one.
        self.containers: list[Object] = spec.get("initContainers", []) + spec["containers"]
        self.process = self.start()
        self.has_ended = False
        self.start_at: float | None = None
        self.kill_at: float | None = None
        self.reported: tuple[str, bool] | None = None

    @property
    def container_name(self) -> str:
        return f"{self.pod['metadata']['name']}-{self.containers[0]['name']}"

    @property
    def is_initialising(self) -> bool:
        return len(self.containers) > 1

    def start(self) -> subprocess.Popen[bytes]:
        spec = self.containers[0]
        command = [word.replace("$$", "$") for word in spec["command"] + spec.get("args", [])]
        environment = {"KUBERNETES_SERVICE_HOST": GATEWAY, "KUBERNETES_SERVICE_PORT": str(PORT)}
        environment.update({entry["name"]: entry["value"] for entry in spec.get("env", [])})
        mounts = [
            Mount(self.folders[mount["name"]], mount["mountPath"], mount.get("readOnly", False))
            for mount in spec["volumeMounts"]
        ]
        name = self.container_name
        return Container(name, spec["image"], command, environment, mounts, self.address).start()

    def advance(self, is_deleted: bool) -> None:
        if self.has_ended:
            return
        if self.start_at is not None and not is_deleted:
            if time.monotonic() >= self.start_at:
                self.start_at = None
                self.process = self.start()
        elif (code := self.process.poll()) is not None:
            self.handle_exit(code, is_deleted)
        elif is_deleted:
            self.stop()
        elif self.is_initialising:
            self.report("Pending", False, {"running": {}})
        else:
            self.report("Running", all(map(self.passes, PROBES)), {"running": {}})

    def handle_exit(self, code: int, is_deleted: bool) -> None:
        with Path("exits").open("a") as exits:
            print(self.container_name, code, file=exits)
        has_next = code == 0 and self.is_initialising
        if not is_deleted and (has_next or self.pod["spec"]["restartPolicy"] == "Always"):
            if has_next:
                del self.containers[0]
            else:
                self.report("Running", False, {"waiting": {"reason": "CrashLoopBackOff"}})
            self.start_at = time.monotonic() + (0 if has_next else BACK_OFF_SECONDS)
            return
        self.has_ended = True
        ip(f"netns delete {self.address}")
        self.report("Failed" if code else "Succeeded", False, {"terminated": {"exitCode": code}})

    def stop(self) -> None:
        if self.kill_at is None:
            send_signal(self.container_name, "TERM")
            self.kill_at = time.monotonic() + self.pod["spec"]["terminationGracePeriodSeconds"]
        elif time.monotonic() > self.kill_at:
            send_signal(self.container_name, "KILL")

    def passes(self, probe: str) -> bool:
        spec = self.containers[0]
        if probe not in spec:
            return True
        request = spec[probe]["httpGet"]
        assert request["scheme"] == "HTTPS"
        ports = {port["name"]: port["containerPort"] for port in spec["ports"]}
        port = ports[request["port"]]
        with closing(HTTPSConnection(self.address, port, timeout=2, context=PROBE_TLS)) as node:
            try:
                node.request("GET", request["path"])
                return node.getresponse().status == HTTPStatus.OK
            except (OSError, HTTPException):
                return False

    def report(self, phase: str, is_ready: bool, state: Object) -> None:
        if self.reported == (phase, is_ready):
            return
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        statuses = "initContainerStatuses" if self.is_initialising else "containerStatuses"
        status = {
            "phase": phase,
            "podIP": self.address,
            "podIPs": [{"ip": self.address}],
            "conditions": [{"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}],
            "initContainerStatuses": None,
            statuses: [{"name": self.containers[0]["name"], "ready": is_ready, "state": state}],
        }
        call("PATCH", f"{path_of(self.pod)}/status", {"status": status})
        self.reported = (phase, is_ready)
