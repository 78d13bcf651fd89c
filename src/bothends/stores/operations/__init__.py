"""Has the statements of operators and repairs, a file for each table or subject. Decisions and texts for people lie above."""
