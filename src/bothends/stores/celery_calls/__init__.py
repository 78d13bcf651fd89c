"""Reads and writes the table ``celery_calls``, in which a row follows one Celery call from the outbox to its end.

``waiting``
    A relay has taken the call from the outbox, and sends it at ``deadline``.
``held``
    The broker is down or has not accepted the call, and a relay tries again at ``deadline``.
``sent``
    The broker has the message. A message that a worker returns to the broker is in this state again.
``arrived``, ``started``
    A worker has the message, and renews its lease before ``deadline``.
``dead``
    The call has a dead letter. A redrive makes it wait again.
``ended``
    The row has no message, and is deleted at ``deadline``.

A worker can be faster than the relay that has sent the call, so every change names the states that it may leave. Statements
that select rows by id list the states that they exclude, so that the database does not search the index on ``state``.
"""
