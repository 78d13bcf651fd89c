"""The child's end of its link to the supervisor."""

import socket

import pytest

from bothends.runtime.child_link import SupervisorConnection


def test_a_child_whose_parent_still_imports_the_application_ends_without_a_traceback(monkeypatch):
    """Children are started before that import. The supervisor replaces those that have ended meanwhile."""
    monkeypatch.setattr("bothends.runtime.child_link._TASK_S", 0.01)
    parent, child = socket.socketpair()
    link = SupervisorConnection(child.detach())
    with parent, link._socket, pytest.raises(SystemExit) as ended:
        link.task()
    assert ended.value.code == 0
