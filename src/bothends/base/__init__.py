"""What every layer uses: the declaration of events, handler contexts, codecs, settings and the operating system."""
