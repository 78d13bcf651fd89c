"""Works on sagas from above the engine: fires their deadlines, searches their states, and serves operators."""
