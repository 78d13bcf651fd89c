"""Fires timers, and lets operators list, cancel and run timers and delayed events."""
