"""The SQL behind operators' commands and repairs, with a file for each table or subject. Decisions and user-facing texts belong
to the layers above."""
