"""Planted faults: small patches of the product, each with the one test that it must turn red. ``make planted`` runs them."""
