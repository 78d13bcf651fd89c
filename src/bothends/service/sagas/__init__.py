"""Implements ``Service.saga``: a consumer whose handlers advance saga instances. The parts that run above the engine are in
``bothends.features.sagas``: deadlines, the search, and the operators' commands."""
