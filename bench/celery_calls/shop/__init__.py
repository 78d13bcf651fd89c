"""The Django project whose Celery calls are measured. ``BENCH_CONTENDER`` says what stands between them and the broker."""
