"""A check that takes long says so on stderr, and on a busy machine any check may take long."""

import re


def without_progress(output):
    return re.sub(r"^checking \S+: (run \d|preparing the first run|most of the time).*\n", "", output, flags=re.MULTILINE)
