"""``python -m bench.slow_link DEVICE DELAY_MS LOSS_PERCENT`` returns each packet to a TUN device late, or drops it.

It does what ``tc netem`` does, which not every kernel has. ``bench.network`` runs it on the router between its hosts.
"""

from __future__ import annotations

import fcntl
import os
import random
import select
import struct
import sys
import time
from collections import deque

_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
_PACKET_BYTES_MAX = 65_536
_PACKETS_MAX = 10_000


def main(device: str, delay_s: float, loss: float) -> None:
    tun = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tun, _TUNSETIFF, struct.pack("16sH22x", device.encode(), _IFF_TUN | _IFF_NO_PI))
    print("attached", flush=True)
    draw = random.Random(0)
    under_way: deque[tuple[float, bytes]] = deque()
    while True:
        wait_s = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        if select.select([tun], [], [], wait_s)[0]:
            packet = os.read(tun, _PACKET_BYTES_MAX)
            if draw.random() >= loss and len(under_way) < _PACKETS_MAX:
                under_way.append((time.monotonic() + delay_s, packet))
        while under_way and under_way[0][0] <= time.monotonic():
            os.write(tun, under_way.popleft()[1])


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]) / 1000, float(sys.argv[3]) / 100)
