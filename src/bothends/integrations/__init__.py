"""Integrations with other libraries. Each library has its own module, which is imported only by code that uses the library."""
