"""The other side of ``warm.py``: imports modules once, and forks a process for each command that needs them.

Servers form a tree. Each has imported one module more than its parent, so commands share what they have in common.
"""

import faulthandler
import gc
import importlib
import json
import os
import runpy
import signal
import sys


def serve():
    """Returns only in the process of a command, with that command."""
    requests, answers, servers = open(os.dup(0)), open(os.dup(1), "w"), {}  # noqa: SIM115
    with open(os.devnull, "r+") as nothing:
        os.dup2(nothing.fileno(), 0)
        os.dup2(nothing.fileno(), 1)

    def close():
        for pipe in (requests, answers, *(pipe for pair in servers.values() for pipe in pair)):
            pipe.close()
        servers.clear()

    while line := requests.readline():
        command = json.loads(line)
        if not command["modules"]:
            if not (pid := os.fork()):
                close()
                return command
            print(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), file=answers, flush=True)
            continue
        module = command["modules"].pop(0)
        if module not in servers:
            down, up = os.pipe(), os.pipe()
            if not os.fork():
                close()
                os.close(down[1])
                os.close(up[0])
                requests, answers = open(down[0]), open(up[1], "w")  # noqa: SIM115
                gc.disable()
                importlib.import_module(module)
                gc.freeze()  # else each collection of a command would copy these pages
                gc.enable()
                continue
            os.close(down[0])
            os.close(up[1])
            servers[module] = open(down[1], "w"), open(up[0])  # noqa: SIM115
        print(json.dumps(command), file=servers[module][0], flush=True)
        print(int(servers[module][1].readline()), file=answers, flush=True)
    children = len(servers)
    close()
    for _ in range(children):
        os.wait()
    os._exit(0)


def run(command):
    """Does what ``python ARGUMENTS`` does. The process then ends as any other, with its threads and ``atexit``."""
    signal.alarm(command["timeout_s"])
    for fd, path in enumerate(command["outputs"], 1):
        with open(path, "w") as file:
            os.dup2(file.fileno(), fd)
    faulthandler.register(signal.SIGALRM, 2, chain=True)  # so that a command which hangs shows where
    os.chdir(command["folder"])
    os.environ.clear()
    os.environ.update(command["environment"])
    sys.path.insert(0, os.getcwd())
    if command["arguments"][0] == "-m":
        sys.argv[:] = command["arguments"][1:]
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
    else:
        sys.argv[:] = command["arguments"]
        runpy.run_path(os.path.abspath(sys.argv[0]), run_name="__main__")


if __name__ == "__main__":
    run(serve())
