"""Files of docs/operations do what their readers expect. tests/telemetry/test_families.py has alerts and dashboard."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from orbit_lite.security.signing.tools import can_sign

FOLDER = Path(__file__).parents[2] / "docs" / "operations"


def check(*command: str | Path, env: dict[str, str] | None = None) -> str:
    """Run a program, which must succeed, and return what it says."""
    found = subprocess.run(command, capture_output=True, text=True, env=env)
    assert found.returncode == 0, found.stdout + found.stderr
    return found.stdout + found.stderr


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
def test_systemd_accepts_the_unit_and_finds_it_safe(tmp_path: Path) -> None:
    unit = tmp_path / "orbit-lite.service"
    text = (FOLDER / unit.name).read_text(encoding="utf-8")
    unit.write_text(text.replace("/opt/orbit/bin/orbit-lite", "/bin/true"), encoding="utf-8")  # a program that exists
    assert check("systemd-analyze", "verify", unit) == ""
    check("systemd-analyze", "security", "--offline=true", "--threshold=20", unit)  # of 100; most services have 90


def test_hadolint_finds_nothing_wrong_with_the_dockerfile() -> None:
    hadolint = shutil.which("hadolint", path=os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()]))
    if hadolint is None:
        pytest.skip("hadolint is not installed")
    check(hadolint, FOLDER / "Dockerfile")


@pytest.fixture
def manifests() -> list[dict[str, Any]]:
    yaml = pytest.importorskip("yaml", reason="PyYAML is not installed")
    return list(yaml.safe_load_all((FOLDER / "kubernetes.yaml").read_text(encoding="utf-8")))


def test_kubernetes_accepts_the_manifests(manifests: list[dict[str, Any]]) -> None:
    kubernetes_validate = pytest.importorskip("kubernetes_validate", reason="kubernetes-validate is not installed")
    for manifest in manifests:
        kubernetes_validate.validate(manifest, kubernetes_validate.latest_version(), strict=True)


class Pods:
    """Processes that run the container's command with its variables. Each has a port and a folder of its own."""

    def __init__(self, container: dict[str, Any], folder: Path) -> None:
        self._command = "\0".join([*container["command"], *container["args"]])
        self._values = {each["name"]: each["value"] for each in container["env"] if "value" in each}
        self._folder = folder
        self.running = ExitStack()
        self.service = "127.0.0.1:1"

    def environment(self, name: str) -> dict[str, str]:
        home = self._folder / name
        image = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}", "HOME": str(home), "ORBIT_BIND": "0.0.0.0"}  # noqa: S104
        here = {"ORBIT_DATA_DIR": f"{home}/node", "ORBIT_ADVERTISE": "127.0.0.1", "ORBIT_HTTP_BIND": "127.0.0.1"}
        return {**self._values, **image, **here, "ORBIT_GRPC_PORT": "0", "ORBIT_HTTP_PORT": "0", "POD_NAME": name}

    def start(self, name: str, invitation: str = "") -> subprocess.Popen[str]:
        process = subprocess.Popen(
            self._command.replace("orbit:50051", self.service).split("\0"),
            env=self.environment(name) | {"INVITATION": invitation},
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.running.enter_context(process)
        self.running.callback(process.kill)
        return process

    def serve(self, name: str, invitation: str = "") -> subprocess.Popen[str]:
        """Start a pod, wait until it is a member, and let the others reach it as the service."""
        process = self.start(name, invitation)
        lines = []
        for line in process.stdout or ():
            lines.append(line)
            if line.startswith("node ("):
                self.service = line.split()[-1].removeprefix("https://")
            if "is a member of cluster" in line:
                return process
        pytest.fail("".join(lines))

    def run(self, *arguments: str) -> Any:
        command = ("orbit-lite", *arguments, "--json", "--endpoint", self.service)
        return json.loads(check(*command, env=self.environment("orbit-0")))


@pytest.fixture
def pods(manifests: list[dict[str, Any]], tmp_path: Path) -> Iterator[Pods]:
    (stateful,) = (each for each in manifests if each["kind"] == "StatefulSet")
    pods = Pods(stateful["spec"]["template"]["spec"]["containers"][0], tmp_path)
    with pods.running:
        yield pods


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.skipif(not can_sign(), reason="needs openssl or cryptography")
def test_the_first_pod_founds_the_cluster_and_the_others_wait_for_the_invitation(pods: Pods) -> None:
    first = pods.serve("orbit-0")
    too_early, _ = pods.start("orbit-1").communicate()
    assert "orbit-lite invite" in too_early

    invitation = pods.run("invite")["token"]
    pods.serve("orbit-1", invitation)
    first.terminate()
    first.wait()
    pods.serve("orbit-0", invitation)  # knows that it has a cluster
    members = pods.run("raft", "status")["members"]
    assert {member["node"] for member in members} == {"(default:orbit-0)", "(default:orbit-1)"}
