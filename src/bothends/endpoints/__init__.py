"""Makes HTTP routes, gRPC methods and incoming webhooks idempotent by using the inbox (ADR 35)."""
