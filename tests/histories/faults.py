"""What the search reports."""

KINDS = {
    "doubled": "an effect has happened more than once",
    "hidden": "an effect is missing, and is neither a dead letter, nor named as missing, nor given up",
    "green": "`health` is green although an effect is missing",
    "unexplained": "committed work stays unfinished without a finding, a warning or a reason to wait",
    "falsely_verified": "an event from before *verified until* has no effect, and is not counted",
    "falsely_lost": "an event is named as lost although it has its effect",
    "false_lag": "`status` shows a lag of more records than were ever published",
    "no_cure": "a printed command succeeds again and again, and its finding stays",
    "early": "a delayed event or a timer is published before its time",
    "overtaken": "an event is published before one of its key that was committed earlier",
    "over_limit": "a handler has run more often than its limit allows",
    "starved": "a key that has had no run waits for a limit of which it has its own share",
    "stranded": "messages still wait for a system that has come back, or have become dead letters",
    "not_erased": "a table has a key that `erase` has called erased",
    "not_rejected": "a handler has made a dead letter, and its `on_dead` has no effect",
    "wrong_end": "an instance of a saga has ended twice, or in a way for which it had no cause",
    "half_done": "an instance of a saga has neither finished with all its effects, nor aborted and undone them",
    "silent_doubt": "a message has ended, and nothing has reported its call with an unknown outcome",
    "crash": "a command, a relay or a worker has met an error that it did not expect, or hangs",
}


class Fault(Exception):
    def __init__(self, kind, detail):
        super().__init__(f"{KINDS[kind]}: {detail}")
        self.kind = kind
