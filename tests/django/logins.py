"""Settings that give a project Django's login, and its usual middleware."""

LOGIN = """
INSTALLED_APPS += ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"]
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware", "django.middleware.common.CommonMiddleware",
              "django.middleware.csrf.CsrfViewMiddleware", "django.contrib.auth.middleware.AuthenticationMiddleware"]
ROOT_URLCONF, LOGIN_URL, ALLOWED_HOSTS = "urls", "/sign-in/", ["testserver", "127.0.0.1"]
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "OPTIONS": {"loaders": [(
    "django.template.loaders.locmem.Loader", {
        "made.html": "made {{ make }}",
        "registration/login.html": "<form method=post>{% csrf_token %}{{ form }}<button>Sign in</button></form>"})]}}]
"""
MIGRATE = """
from django.core.management import call_command
call_command("migrate", run_syncdb=True, verbosity=0)
"""
