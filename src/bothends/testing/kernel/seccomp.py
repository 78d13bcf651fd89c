"""Installs a seccomp filter that suspends every system call with an effect outside the process until a supervisor decides on
it.

The filter applies to all threads and future children, and cannot be removed. It needs Linux 5.7, and no privileges.
"""

import ctypes
import errno
import os
import struct
import sys
from collections.abc import Iterator, Sequence
from typing import Literal, NamedTuple


class SeccompUnavailable(Exception):
    """The seccomp sandbox cannot be used in this process. The message says why."""


class _SyscallSpec(NamedTuple):
    """A system call that the filter intercepts: its number on each architecture, its kind, and where its path arguments are."""

    x86_64: int
    aarch64: int | None
    kind: Literal["connect", "send", "message", "write", "run", "open", "mkdir", "change", "hidden"]
    paths: tuple[tuple[int | None, int], ...] = ()
    """For each path, the argument positions of its directory descriptor and of the path. The flags of ``open`` follow its
    path."""


_PATH = ((None, 0),)
_PATH_AT = ((0, 1),)
_CALLS = {
    "connect": _SyscallSpec(42, 203, "connect"),
    "sendto": _SyscallSpec(44, 206, "send"),
    "sendmsg": _SyscallSpec(46, 211, "message"),
    "sendmmsg": _SyscallSpec(307, 269, "message"),
    "write": _SyscallSpec(1, 64, "write"),
    "writev": _SyscallSpec(20, 66, "write"),
    "pwrite64": _SyscallSpec(18, 68, "write"),
    "pwritev": _SyscallSpec(296, 70, "write"),
    "pwritev2": _SyscallSpec(328, 287, "write"),
    "sendfile": _SyscallSpec(40, 71, "write"),
    "ftruncate": _SyscallSpec(77, 46, "write"),
    "fallocate": _SyscallSpec(285, 47, "write"),
    "shutdown": _SyscallSpec(48, 210, "write"),
    "execve": _SyscallSpec(59, 221, "run", _PATH),
    "execveat": _SyscallSpec(322, 281, "run", _PATH_AT),
    "open": _SyscallSpec(2, None, "open", _PATH),
    "openat": _SyscallSpec(257, 56, "open", _PATH_AT),
    "mkdir": _SyscallSpec(83, None, "mkdir", _PATH),
    "mkdirat": _SyscallSpec(258, 34, "mkdir", _PATH_AT),
    "creat": _SyscallSpec(85, None, "change", _PATH),
    "truncate": _SyscallSpec(76, 45, "change", _PATH),
    "unlink": _SyscallSpec(87, None, "change", _PATH),
    "unlinkat": _SyscallSpec(263, 35, "change", _PATH_AT),
    "rmdir": _SyscallSpec(84, None, "change", _PATH),
    "rename": _SyscallSpec(82, None, "change", ((None, 0), (None, 1))),
    "renameat": _SyscallSpec(264, 38, "change", ((0, 1), (2, 3))),
    "renameat2": _SyscallSpec(316, 276, "change", ((0, 1), (2, 3))),
    "link": _SyscallSpec(86, None, "change", ((None, 1),)),
    "linkat": _SyscallSpec(265, 37, "change", ((2, 3),)),
    "symlink": _SyscallSpec(88, None, "change", ((None, 1),)),
    "symlinkat": _SyscallSpec(266, 36, "change", ((1, 2),)),
    "mknod": _SyscallSpec(133, None, "change", _PATH),
    "mknodat": _SyscallSpec(259, 33, "change", _PATH_AT),
    "chmod": _SyscallSpec(90, None, "change", _PATH),
    "fchmodat": _SyscallSpec(268, 53, "change", _PATH_AT),
    "fchmodat2": _SyscallSpec(452, 452, "change", _PATH_AT),
    "chown": _SyscallSpec(92, None, "change", _PATH),
    "lchown": _SyscallSpec(94, None, "change", _PATH),
    "fchownat": _SyscallSpec(260, 54, "change", _PATH_AT),
    "utimensat": _SyscallSpec(280, 88, "change", _PATH_AT),
    "setxattr": _SyscallSpec(188, 5, "change", _PATH),
    "removexattr": _SyscallSpec(197, 14, "change", _PATH),
    # A filter cannot inspect what these calls do. They fail with ENOSYS, as on older kernels, so libraries fall back to the
    # calls above.
    "io_uring_setup": _SyscallSpec(425, 425, "hidden"),
    "io_uring_enter": _SyscallSpec(426, 426, "hidden"),
    "openat2": _SyscallSpec(437, 437, "hidden"),
}


class _CpuArchitecture(NamedTuple):
    """The architecture-specific constants that the filter needs: the audit architecture id and two system call numbers."""

    audit_arch: int
    seccomp: int
    tgkill: int


_MACHINES = {"x86_64": _CpuArchitecture(0xC000003E, 317, 234), "aarch64": _CpuArchitecture(0xC00000B7, 277, 131)}

# <linux/prctl.h> and <linux/seccomp.h>
_PR_SET_NO_NEW_PRIVS = 38
_PR_SET_PTRACER = 0x59616D61
_SET_MODE_FILTER = 1
_TSYNC = 1 << 0
_NEW_LISTENER = 1 << 3
_TSYNC_ESRCH = 1 << 4
_WAIT_KILLABLE_RECV = 1 << 5
_ALLOW = 0x7FFF0000
_NOTIFY = 0x7FC00000
_ERRNO = 0x00050000

# Classic BPF, and the offsets in ``struct seccomp_data``
_LOAD = 0x20
_JUMP = 0x05
_IF_EQUAL = 0x15
_IF_ANY_BIT = 0x45
_RETURN = 0x06
_NUMBER = 0
_ARCH = 4
_ARGUMENTS = 16
_WRITING = os.O_WRONLY | os.O_RDWR | os.O_CREAT | os.O_TRUNC

_Instruction = tuple[int, int, int, int]
"""A BPF instruction: the operation, how many instructions to skip if its condition is true, how many if false, and its
operand."""


def check_platform() -> None:
    """Raises ``SeccompUnavailable`` unless this is a 64-bit Python on Linux with a supported architecture."""
    if sys.platform != "linux":
        raise SeccompUnavailable("the kernel sandbox needs Linux")
    if os.uname().machine not in _MACHINES or sys.maxsize < 2**32:
        raise SeccompUnavailable("the kernel sandbox needs a 64-bit Python on x86_64 or aarch64")


def calls() -> dict[int, tuple[str, tuple[tuple[int | None, int], ...]]]:
    """Returns the kind and the paths of each system call of the filter, by its number on this machine."""
    numbers = ((getattr(call, os.uname().machine), call) for call in _CALLS.values())
    return {number: (call.kind, call.paths) for number, call in numbers if number is not None}


def tgkill_number() -> int:
    return _MACHINES[os.uname().machine].tgkill


def let_read(supervisor: int) -> None:
    """Allows the supervisor, a child process, to read this process's memory, which Yama forbids by default. Without Yama the
    call fails, and is not needed."""
    ctypes.CDLL(None).prctl(_PR_SET_PTRACER, *map(ctypes.c_ulong, (supervisor, 0, 0, 0)))


def install(descriptors: Sequence[int], control: int) -> int:
    """Installs the seccomp filter, and returns the listener descriptor on which suspended system calls arrive. Raises
    ``SeccompUnavailable`` if the kernel refuses.

    Writes are only intercepted on ``descriptors``. Messages on the socket ``control`` are not intercepted, so that the listener
    can be sent to the supervisor.
    """
    instructions = [struct.pack("HBBI", *instruction) for instruction in _program(descriptors, control)]
    code = ctypes.create_string_buffer(b"".join(instructions))
    program = struct.pack("HP", len(instructions), ctypes.addressof(code))
    # PyDLL keeps the GIL. Otherwise another thread could take it, be suspended by the filter, and block the handover of the
    # listener.
    libc = ctypes.PyDLL(None, use_errno=True)
    libc.prctl(_PR_SET_NO_NEW_PRIVS, *map(ctypes.c_ulong, (1, 0, 0, 0)))
    number = _MACHINES[os.uname().machine].seccomp
    for newer in (_WAIT_KILLABLE_RECV, 0):  # since Linux 5.19: signals do not interrupt a call that is being decided
        flags = _TSYNC | _TSYNC_ESRCH | _NEW_LISTENER | newer
        listener: int = libc.syscall(*map(ctypes.c_long, (number, _SET_MODE_FILTER, flags)), program)
        if listener >= 0:
            return listener
    error = ctypes.get_errno()
    reasons = {errno.EINVAL: "needs Linux 5.7 with seccomp", errno.EBUSY: "cannot run within a sandbox of the same kind"}
    raise SeccompUnavailable(
        f"the kernel sandbox {reasons.get(error, f'was rejected: seccomp reports {os.strerror(error)!r}')}"
    )


def _program(descriptors: Sequence[int], control: int) -> list[_Instruction]:
    program = [(_LOAD, 0, 0, _ARCH), (_IF_EQUAL, 1, 0, _MACHINES[os.uname().machine].audit_arch), _return(_ALLOW)]
    program.append((_LOAD, 0, 0, _NUMBER))
    for number, (kind, paths) in calls().items():
        body = _body(kind, paths, control)
        program += [(_IF_EQUAL, 0, len(body), number), *body]
    program.append(_return(_ALLOW))
    end = len(program)
    program = [
        (_JUMP, 0, 0, end - at - 1) if instruction[0] == _JUMP else instruction for at, instruction in enumerate(program)
    ]
    return [*program, *_hold_descriptors(descriptors)]


def _body(kind: str, paths: tuple[tuple[int | None, int], ...], control: int) -> list[_Instruction]:
    """Returns the BPF instructions for one system call. A jump instruction leads to those of ``_hold_descriptors``."""
    to_descriptors = (_JUMP, 0, 0, 0)
    match kind:
        case "hidden":
            return [_return(_ERRNO | errno.ENOSYS)]
        case "open":
            return [_load_argument(paths[0][1] + 1), (_IF_ANY_BIT, 0, 1, _WRITING), _return(_NOTIFY), _return(_ALLOW)]
        case "message":
            return [_load_argument(0), (_IF_EQUAL, 0, 1, control), _return(_ALLOW), _return(_NOTIFY)]
        case "send":  # a nonzero address length means that the call names a destination
            return [_load_argument(5), (_IF_EQUAL, 1, 0, 0), _return(_NOTIFY), to_descriptors]
        case "write":
            return [to_descriptors]
    return [_return(_NOTIFY)]


def _hold_descriptors(descriptors: Sequence[int]) -> Iterator[_Instruction]:
    yield _load_argument(0)
    for descriptor in descriptors:
        yield _IF_EQUAL, 0, 1, descriptor
        yield _return(_NOTIFY)
    yield _return(_ALLOW)


def _load_argument(position: int) -> _Instruction:
    """Returns the BPF instruction that loads the lower 32 bits of a system call's argument."""
    return _LOAD, 0, 0, _ARGUMENTS + 8 * position


def _return(action: int) -> _Instruction:
    return _RETURN, 0, 0, action
