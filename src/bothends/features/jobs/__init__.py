"""Plans the runs of scheduled jobs, and reports jobs that are late."""
