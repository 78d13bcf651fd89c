"""The explorer's second guard, on Linux: the kernel refuses what Python's guard has not seen and allowed.

``seccomp.py`` makes the kernel hold system calls, the process of ``supervisor.py`` decides about them, and ``guard.py`` is the
side of the guarded process.
"""
