"""Two network namespaces, joined by a link that delays every packet. Needs root, iproute2, vde-switch and vde-wirefilter.

Unlike a TCP relay, such a link leaves slow start and the socket buffers of both ends in effect.
"""

import contextlib
import os
import pathlib
import subprocess
import sys
from collections.abc import Iterator

from cluster import run, until

NEAR = "10.109.0.1"
FAR = "10.109.0.2"


def enter_own_namespace() -> None:
    """Restarts this script in a new network namespace, which disappears with it."""
    if "IN_OWN_NAMESPACE" not in os.environ:
        os.execvpe("unshare", ["unshare", "--net", sys.executable, *sys.argv], os.environ | {"IN_OWN_NAMESPACE": "1"})


@contextlib.contextmanager
def background(*command: str | pathlib.Path) -> Iterator[subprocess.Popen[bytes]]:
    """A process that ends with the block."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


@contextlib.contextmanager
def delayed_link(folder: pathlib.Path, round_trip_ms: int) -> Iterator[list[str]]:
    """Gives this namespace the address NEAR, and a new one FAR. Yields the prefix that runs a command in the new one."""
    switch = folder / "switch"
    with contextlib.ExitStack() as stack:
        holder = stack.enter_context(background("unshare", "--net", "cat"))
        until("the far namespace", lambda: os.readlink(f"/proc/{holder.pid}/ns/net") != os.readlink("/proc/self/ns/net"))
        far = ["nsenter", "--target", str(holder.pid), "--net"]

        stack.enter_context(background("vde_switch", "--hub", "--tap", "near", "--sock", switch))
        until("the switch", (switch / "ctl").exists)
        stack.enter_context(background("wirefilter", "-v", f"{switch}:tap://far", "-d", str(round_trip_ms // 2)))
        until("the far device", lambda: "far:" in pathlib.Path("/proc/self/net/dev").read_text())
        run(["ip", "link", "set", "far", "netns", str(holder.pid)])

        for prefix, device, address in ([], "near", NEAR), (far, "far", FAR):
            run([*prefix, "ip", "address", "add", f"{address}/24", "dev", device])
            # The queue must hold a whole TCP window, or bursts are lost.
            run([*prefix, "ip", "link", "set", device, "txqueuelen", "20000", "up"])
            run([*prefix, "ip", "link", "set", "lo", "up"])
            # Otherwise a connection would start with what the previous one has learned.
            run([*prefix, "sysctl", "net.ipv4.tcp_no_metrics_save=1"])
        yield far
