"""The crash explorer: runs a user's handlers with a crash, a duplicate or a lost acknowledgement at each fault point."""

lazy from bothends.explorer.cases import case
lazy from bothends.explorer.exploration import explore
lazy from bothends.explorer.findings.reports import Finding, Report
lazy from bothends.explorer.sagas import explore_saga
lazy from bothends.testing.http import answering
lazy from bothends.testing.stand_ins import recorded

__all__ = ["Finding", "Report", "answering", "case", "explore", "explore_saga", "recorded"]
