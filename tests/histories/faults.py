"""What the search reports."""

KINDS = {
    "doubled": "an effect has happened more than once",
    "hidden": "an effect is missing, and is neither a dead letter, nor named as missing, nor given up",
    "green": "`health` is green although an effect is missing",
    "falsely_verified": "an event from before *verified until* has no effect, and is not counted",
    "falsely_lost": "an event is named as lost although it has its effect",
    "false_lag": "`status` shows a lag of more records than were ever published",
    "no_cure": "a printed command succeeds again and again, and its finding stays",
    "crash": "a command, a relay or a worker has met an error that it did not expect, or hangs",
}


class Fault(Exception):
    def __init__(self, kind, detail):
        super().__init__(f"{KINDS[kind]}: {detail}")
        self.kind = kind
