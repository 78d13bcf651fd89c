"""The explorer's second guard, on Linux: the kernel blocks side effects that the Python guard has not seen and allowed.

``seccomp.py`` makes the kernel suspend system calls, the ``supervisor.py`` process allows or refuses each of them, and
``guard.py`` is the part that runs in the guarded process.
"""
