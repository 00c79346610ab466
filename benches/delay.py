"""A network namespace behind a link with a fixed delay, for kernels without netem."""

import fcntl
import os
import select
import struct
import subprocess
import time
from collections import deque
from contextlib import ExitStack
from multiprocessing import Process

TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
MTU = 65_000
CLIENT = "10.77.1.1"


def tun(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TUN_NO_PI))
    return device


def forward(near: int, far: int, one_way: float) -> None:
    queue: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait = max(0, queue[0][0] - time.monotonic()) if queue else None
        for source in select.select([near, far], [], [], wait)[0]:
            target = far if source == near else near
            queue.append((time.monotonic() + one_way, target, os.read(source, MTU)))
        while queue and queue[0][0] <= time.monotonic():
            os.write(*queue.popleft()[1:])


def delayed_namespace(cleanup: ExitStack, round_trip: float) -> str:
    """Returns the prefix of a command that reaches this namespace over the link."""
    near, far = tun("near"), tun("far")
    holder = subprocess.Popen(
        ["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"],
        stdout=subprocess.PIPE,
    )
    cleanup.callback(holder.kill)
    assert holder.stdout is not None and holder.stdout.readline()
    enter = f"nsenter --net=/proc/{holder.pid}/ns/net"
    script = f"""
        ip link set far netns {holder.pid}
        ip link set near mtu {MTU} up
        ip route add {CLIENT} dev near
        {enter} ip link set lo up
        {enter} ip address add {CLIENT} dev far
        {enter} ip link set far mtu {MTU} up
        {enter} ip route add default dev far
    """
    subprocess.run(["sh", "-ec", script], check=True)
    link = Process(target=forward, args=(near, far, round_trip / 2), daemon=True)
    link.start()
    cleanup.callback(link.kill)
    return enter
