"""The operating system: processes, the runtime directory, and sockets that wake relays."""
