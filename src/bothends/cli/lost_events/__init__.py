"""The commands for lost events: ``missing`` lists them, and ``outbox`` resends them."""
