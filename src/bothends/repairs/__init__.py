"""Changes what workers and operators both change: redrives dead letters, purges old rows, and writes audit rows."""
