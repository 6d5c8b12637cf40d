"""Containers under runc, on one bridge. `bundles/TAG` has the unpacked image `epochd:TAG`.

This module changes the network, so use it only inside the package test's own namespaces.
"""

from __future__ import annotations

import json
import subprocess
from dataclasses import dataclass
from pathlib import Path

# The bridge `pods` and the file `hosts` come from image.sh.
NETWORK = "10.76.0"
GATEWAY = f"{NETWORK}.1"
HOSTS = Path("hosts")
HOSTS_BYTES = 4096


def ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


def connect(number: int) -> str:
    """Makes a network namespace, and returns its address, which is also its name."""
    address = f"{NETWORK}.{number}"
    ip(f"netns add {address}")
    ip(f"link add veth{number} master pods up type veth peer name eth0 netns {address}")
    ip(f"-n {address} address add {address}/24 dev eth0")
    ip(f"-n {address} link set eth0 up")
    ip(f"-n {address} link set lo up")
    ip(f"-n {address} route add default via {GATEWAY}")
    return address


def publish_names(addresses: dict[str, str]) -> None:
    """Overwrites the containers' /etc/hosts in place, so that no container reads it as empty."""
    lines = [f"{address} {name}\n" for name, address in addresses.items()]
    with HOSTS.open("r+") as hosts:
        hosts.write("".join(["127.0.0.1 localhost\n", *lines]).ljust(HOSTS_BYTES, "\n"))


def image_folder(image: str) -> Path:
    return Path("bundles", image.removeprefix("epochd:")).resolve()


@dataclass
class Mount:
    source: Path
    target: str
    is_read_only: bool


@dataclass
class Container:
    """A container that runs as the image's user, without capabilities, on a read-only root."""

    name: str
    image: str
    command: list[str]
    environment: dict[str, str]
    mounts: list[Mount]
    address: str

    def start(self) -> subprocess.Popen[bytes]:
        """Starts the container. Its output goes to `logs/NAME.log`."""
        image = image_folder(self.image)
        config = json.loads((image / "config.json").read_text())
        config["root"] = {"path": str(image / "rootfs"), "readonly": True}
        process = config["process"]
        process.update(terminal=False, capabilities={}, noNewPrivileges=True, args=self.command)
        process["env"] += [f"{name}={value}" for name, value in self.environment.items()]
        config["mounts"] += [
            {
                "type": "bind",
                "source": str(mount.source.resolve()),
                "destination": mount.target,
                "options": ["bind", "ro" if mount.is_read_only else "rw"],
            }
            for mount in [Mount(HOSTS, "/etc/hosts", True), *self.mounts]
        ]
        for namespace in config["linux"]["namespaces"]:
            if namespace["type"] == "network":
                namespace["path"] = f"/run/netns/{self.address}"
        bundle = Path("containers", self.name)
        bundle.mkdir(parents=True, exist_ok=True)
        (bundle / "config.json").write_text(json.dumps(config))
        with log_file(self.name).open("ab") as log:
            command = ["runc", "run", "--bundle", str(bundle), self.name]
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def log_file(container: str) -> Path:
    return Path("logs", f"{container}.log")


def send_signal(container: str, signal: str) -> bool:
    """Sends a signal to a container. Returns False if the container is not running."""
    sent = subprocess.run(["runc", "kill", container, signal], capture_output=True, check=False)
    return sent.returncode == 0
