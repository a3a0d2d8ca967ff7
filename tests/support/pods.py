"""Simulates the pods of `packaging/kubernetes.yaml` in Linux namespaces, inside a test marked `@apart`.

Each pod has its own network, host name, process IDs and root file system. A shared hosts file replaces cluster DNS.
"""

import itertools
import os
import re
import shutil
import signal
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

import strandline as sl

from . import ROOT
from .apart import Network, run
from .brokers import Missing, strandline_binary, tail
from .peers import NOT_PERMITTED
from .probes import probe
from .waiting import until

NAMESPACE = "streaming"
ETC = Path("/run/etc")


def manifest() -> dict[str, Any]:
    """Return the manifest's objects by kind."""
    objects = yaml.safe_load_all((ROOT / "packaging/kubernetes.yaml").read_text())
    return {item["kind"]: item for item in objects}


def _bind(source: Path, root: Path, target: Path | str, mode: str = "ro") -> None:
    mount_point = root / Path(target).relative_to("/")
    mount_point.mkdir(parents=True, exist_ok=True)
    run("mount", "--rbind", "-o", mode, str(source), str(mount_point))


@dataclass
class Pod:
    """A running pod."""

    ip: str
    link: str
    process: subprocess.Popen[bytes]


class StatefulSet:
    """The manifest's pods, by ordinal."""

    def __init__(self, directory: Path) -> None:
        """Create the network, volumes and root file systems, without starting any pod."""
        if Path("/proc/self/setgroups").read_text().strip() == "deny":
            raise Missing(f"{NOT_PERMITTED} to run a pod as another user: run this test as root")

        objects = manifest()
        self.directory = directory
        self.name = objects["StatefulSet"]["metadata"]["name"]
        self.domain = f"{objects['Service']['metadata']['name']}.{NAMESPACE}.svc.cluster.local"
        self.ordinals = range(objects["StatefulSet"]["spec"]["replicas"])
        self.pod_spec = objects["StatefulSet"]["spec"]["template"]["spec"]
        [self.container] = self.pod_spec["containers"]
        self.ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        self.bootstrap = f"{self.domain}:{self.ports['kafka']}"
        self.pods: dict[int, Pod] = {}
        self._network = Network(0)
        self._network_numbers = itertools.count()

        os.umask(0o022)
        ETC.mkdir()
        (ETC / "nsswitch.conf").write_text("hosts: files\n")
        (ETC / "host.conf").write_text("multi on\n")
        self._publish_names()
        for file in ETC.iterdir():
            run("mount", "--bind", str(file), f"/etc/{file.name}")
        shutil.copy("/etc/ld.so.cache", ETC)
        for ordinal in self.ordinals:
            self.format_volume(ordinal)
            self._create_root(ordinal)

    def format_volume(self, ordinal: int) -> None:
        """Make a volume look like a new ext4 file system, after the kubelet has applied `fsGroup`."""
        volume = self._volume(ordinal)
        volume.mkdir(exist_ok=True)
        run("find", str(volume), "-mindepth", "1", "-delete")
        (volume / "lost+found").mkdir(mode=0o700)
        os.chown(volume, 0, self.pod_spec["securityContext"]["fsGroup"])
        volume.chmod(0o2775)

    def start(self, ordinal: int) -> None:
        """Start a pod with a new IP address that no earlier pod has used."""
        number = next(self._network_numbers)
        place = self._network.add(number)
        root = self._root(ordinal)
        security = self.pod_spec["securityContext"]
        user = f"{security['runAsUser']}:{security['runAsGroup']}"
        command = [
            *place.enter,
            *("unshare", "--uts", "--pid", "--fork", f"--mount-proc={root}/proc"),
            *("sh", "-c", 'hostname "$HOSTNAME" && exec "$@"', "sh"),
            *("chroot", f"--userspec={user}", f"--groups={security['fsGroup']}", str(root)),
            *self.container["command"],
        ]
        with self.log(ordinal).open("ab") as log:
            process = subprocess.Popen(command, env=self._environment(ordinal), stdout=log, stderr=log)
        self.pods[ordinal] = Pod(place.host, f"v{number}", process)
        self._publish_names()

    def stop(self, *ordinals: int) -> None:
        """Send SIGTERM to PID 1 of each pod, and remove its address after a clean exit."""
        for ordinal in ordinals:
            os.kill(self._init_pid(ordinal), signal.SIGTERM)
        for ordinal in ordinals:
            pod = self.pods.pop(ordinal)
            assert pod.process.wait(self.pod_spec["terminationGracePeriodSeconds"]) == 0, tail(self.log(ordinal))
            run("ip", "link", "delete", pod.link)
            self._publish_names()

    def passes(self, ordinal: int, probe_name: str) -> bool:
        """Run one of the manifest's probes."""
        pod = self.pods[ordinal]
        assert pod.process.poll() is None, tail(self.log(ordinal))
        request = self.container[probe_name]["httpGet"]
        status, _ = probe(pod.ip, self.ports[request["port"]], request["path"])
        return 200 <= status < 400

    def wait_ready(self, ordinal: int) -> None:
        """Wait for a pod's startup and readiness probes. Its liveness probe must pass throughout."""

        def is_ready() -> bool:
            assert self.passes(ordinal, "livenessProbe")
            return self.passes(ordinal, "readinessProbe")

        until(f"pod {ordinal} has started", lambda: self.passes(ordinal, "startupProbe"))
        until(f"pod {ordinal} is ready", is_ready, 120)

    def log(self, ordinal: int) -> Path:
        """Return the path of a pod's log, which accumulates across restarts."""
        return self.directory / f"pod-{ordinal}.log"

    def _volume(self, ordinal: int) -> Path:
        return self.directory / f"volume-{ordinal}"

    def _root(self, ordinal: int) -> Path:
        return Path(f"/run/root-{ordinal}")

    def _init_pid(self, ordinal: int) -> int:
        return int(subprocess.check_output(["pgrep", "--parent", str(self.pods[ordinal].process.pid)]))

    def _create_root(self, ordinal: int) -> None:
        root = self._root(ordinal)
        root.mkdir()
        run("mount", "-t", "tmpfs", "-o", "mode=755", "none", str(root))
        (root / "proc").mkdir()

        # In place of the image, mount the `strandline` command and the Python installation that it may need.
        system = map(Path, ("/usr", "/bin", "/lib", "/lib64", "/dev", sys.base_prefix, sys.prefix))
        for path in sorted({*system, strandline_binary().parent, Path(sl.__file__).parents[1]}):
            if path.exists():
                _bind(path, root, path)
        _bind(ETC, root, "/etc")

        [mount] = self.container["volumeMounts"]
        _bind(self._volume(ordinal), root, mount["mountPath"], "rw")
        if self.container["securityContext"]["readOnlyRootFilesystem"]:
            run("mount", "-o", "remount,ro", str(root))

    def _environment(self, ordinal: int) -> dict[str, str]:
        name = f"{self.name}-{ordinal}"
        fields = {
            "metadata.name": name,
            "metadata.namespace": NAMESPACE,
            "metadata.labels['apps.kubernetes.io/pod-index']": str(ordinal),
            "metadata.labels['topology.kubernetes.io/zone']": f"zone-{ordinal}",
        }
        variables: dict[str, str] = {}
        for variable in self.container["env"]:
            if "valueFrom" in variable:
                value = fields[variable["valueFrom"]["fieldRef"]["fieldPath"]]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda reference: variables[reference[1]], variable["value"])
            variables[variable["name"]] = value

        image_variables = dict(re.findall(r"(?m)^ENV (\w+)=(.*)", (ROOT / "packaging/Dockerfile").read_text()))
        path = f"{strandline_binary().parent}:/usr/sbin:/usr/bin:/sbin:/bin"
        return {"PATH": path, "HOSTNAME": name, **image_variables, **variables}

    def _publish_names(self) -> None:
        lines = ["127.0.0.1 localhost\n"]
        for ordinal, pod in self.pods.items():
            lines.append(f"{pod.ip} {self.name}-{ordinal}.{self.domain} {self.domain}\n")
        (ETC / "hosts").write_text("".join(lines))
