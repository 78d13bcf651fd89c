"""Parks messages without using a retry while another system is unavailable."""
