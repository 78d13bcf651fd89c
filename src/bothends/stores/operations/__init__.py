"""Has the statements of operators and repairs, a file for each table or subject. Callers decide, and write the texts for people."""
