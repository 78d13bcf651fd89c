"""Shop: the Django project of all contenders. The environment names the task queue and the database."""
