"""Stores published events for resending, and the manifests by which consumers find lost events."""
