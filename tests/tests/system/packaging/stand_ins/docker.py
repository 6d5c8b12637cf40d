"""Takes the place of `docker` for install.md's commands. The real Compose reads the file."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import time
from pathlib import Path

from containers import (
    NETWORK,
    Container,
    Mount,
    connect,
    image_folder,
    log_file,
    publish_names,
    send_signal,
)

CONFIG = json.loads(subprocess.check_output(["docker-compose", "config", "--format", "json"]))
SERVICES = CONFIG["services"]
NUMBERS = {name: number for number, name in enumerate(SERVICES, 10)}
ADDRESSES = {name: f"{NETWORK}.{number}" for name, number in NUMBERS.items()}


def mounts_of(name: str) -> list[Mount]:
    """Returns a service's mounts.

    As in Docker, a new volume copies the image's folder and owner.
    """
    mounts = []
    for volume in SERVICES[name]["volumes"]:
        folder = Path("volumes", CONFIG["volumes"][volume["source"]]["name"])
        if not folder.exists():
            original = f"{image_folder(SERVICES[name]['image'])}/rootfs{volume['target']}"
            subprocess.run(["cp", "--archive", original, folder], check=True)
        mounts.append(Mount(folder, volume["target"], volume.get("read_only", False)))
    return mounts


def is_running(name: str) -> bool:
    return Path("/run/runc", name).exists()


def start(name: str, arguments: list[str]) -> subprocess.Popen[bytes]:
    service = SERVICES[name]
    for needed, dependency in service.get("depends_on", {}).items():
        if dependency["condition"] == "service_completed_successfully":
            run(needed, [])
        elif not is_running(needed):
            start(needed, [])
    address = ADDRESSES[name]
    if not Path("/run/netns", address).exists():
        connect(NUMBERS[name])
        for port in service.get("ports", []):
            relay = [sys.executable, str(Path(__file__).with_name("relay.py"))]
            subprocess.Popen([*relay, port["published"], address, str(port["target"])])
    command = (service["entrypoint"] or ["epochd"]) + (arguments or service["command"] or [])
    return Container(name, service["image"], command, {}, mounts_of(name), address).start()


def run(name: str, arguments: list[str]) -> None:
    log_file(name).unlink(missing_ok=True)
    code = start(name, arguments).wait()
    print(log_file(name).read_text(), end="")
    if code:
        sys.exit(code)


def main(words: list[str]) -> None:
    publish_names(ADDRESSES)
    if words[:4] == ["compose", "run", "--rm", "--entrypoint"]:
        service = SERVICES[words[5]]
        service["entrypoint"], service["command"] = [words[4]], None
        run(words[5], words[6:])
    elif words[:3] == ["compose", "run", "--rm"]:
        run(words[3], words[4:])
    elif words[:2] == ["compose", "cp"]:
        name, path = words[2].split(":")
        (mount,) = [mount for mount in mounts_of(name) if mount.target == path]
        shutil.copytree(mount.source, words[3])
    elif words[:4] == ["compose", "rm", "--stop", "--force"]:
        send_signal(words[4], "TERM")
        while is_running(words[4]):
            time.sleep(0.1)
    elif words[:2] == ["volume", "rm"]:
        shutil.rmtree(Path("volumes", words[2]))
    else:
        sys.exit(f"the stand-in does not know: docker {' '.join(words)}")


if __name__ == "__main__":
    main(sys.argv[1:])
