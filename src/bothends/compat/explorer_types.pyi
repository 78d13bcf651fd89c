"""Gives type checkers the explorer's names in ``bothends.testing``. As a stub it imports nothing when a program runs."""

from bothends.explorer import Finding as Finding
from bothends.explorer import Report as Report
from bothends.explorer import answering as answering
from bothends.explorer import case as case
from bothends.explorer import explore as explore
from bothends.explorer import recorded as recorded
